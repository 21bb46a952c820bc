// The parts that several pages share.

import { Status, hasStatus } from "./api.js";
import { hex, toPath, toText } from "./bytes.js";
import { h, redraw } from "./dom.js";
import { sentence } from "./format.js";

/**
 * @typedef {import("./dom.js").Child} Child
 * @typedef {import("./bytes.js").Bytes} Bytes
 */

// Controls, and characters that are invisible, look like a space, or reorder their neighbours.
const INVISIBLE = String.raw`(?! )[\p{Cc}\p{Cf}\p{Z}\p{Default_Ignorable_Code_Point}\u2800]`;

/** Matches runs of any of the patterns. @param {string[]} patterns */
const runsOf = (...patterns) => new RegExp(`((?:${patterns.join("|")})+)`, "u");

// A space is marked where the eye cannot count it. The lookbehind keeps the search linear.
const LAST_SPACES = String.raw`(?<! ) +(?=\r?\n|$)`;
const HIDDEN = runsOf(INVISIBLE, "(?<=^|[ /]) ", " (?=[ /]|$)");
const HIDDEN_IN_LINES = runsOf(String.raw`(?![\n\t])${INVISIBLE}`, LAST_SPACES, "[\n\t]$");
const HIDDEN_IN_PART = runsOf(String.raw`(?!\t)${INVISIBLE}`);
const HIDDEN_IN_LAST_PART = runsOf(String.raw`(?!\t)${INVISIBLE}`, LAST_SPACES, "\t$");

/** @param {string} character */
function escape(character) {
  const code = character.codePointAt(0) ?? 0;
  const named = { "\n": "\\n", "\r": "\\r", "\t": "\\t", " ": "␣" }[character];
  return named ?? (code < 0x100 ? `\\x${hex(character)}` : `\\u{${code.toString(16)}}`);
}

/** @param {string} text @param {RegExp} hidden */
function marked(text, hidden) {
  const parts = text.split(hidden);
  const escaped = (/** @type {string} */ part) => Array.from(part, escape).join("");
  // So many elements would freeze the page.
  if (parts.length > 4000) return parts.map((it, at) => (at % 2 ? escaped(it) : it)).join("");
  return parts.map((it, at) => (at % 2 ? h("span.escape", {}, escaped(it)) : it));
}

/** Shows a user's text on one line, with nothing hidden. @param {string} text */
export function visible(text) {
  return h("bdi", {}, marked(text, HIDDEN));
}

/** As `visible`, but keeps indentation, and all line feeds but a final one. @param {string} text */
export function visibleLines(text) {
  return marked(text, HIDDEN_IN_LINES);
}

/**
 * As `visible`, for a part of a line. Its last spaces are marked only if it `isLast`.
 * @param {string} text @param {boolean} isLast
 */
export function visiblePart(text, isLast) {
  return marked(text, isLast ? HIDDEN_IN_LAST_PART : HIDDEN_IN_PART);
}

/** As `visible`, for bytes that may not be text. @param {Bytes} bytes */
export function visibleBytes(bytes) {
  const text = toText(bytes);
  return text === null ? h("bdi", {}, marked(bytes, /([^!-~]+)/)) : visible(text);
}

/** Shows the path of a field, with the stress on its last step. @param {string} path */
export function visiblePath(path) {
  const at = path.endsWith('"]') ? path.lastIndexOf('["') : path.lastIndexOf(".") + 1;
  // A long path breaks between its steps.
  const steps = path.slice(0, Math.max(at, 0)).split(/(?<=\.)/);
  const parent =
    steps.length > 32
      ? visible(steps.join(""))
      : steps.map((it) => [visiblePart(it, false), h("wbr", {})]);
  return h("span.path", {}, h("span.muted", {}, parent), visible(path.slice(Math.max(at, 0))));
}

/** @param {Bytes} prefix */
export function folderUrl(prefix) {
  return `#keys/${toPath(prefix)}`;
}

/** A final slash is escaped, because it would name the folder. @param {Bytes} key */
export function keyUrl(key) {
  return `#keys/${toPath(key).replace(/\/$/, "%2f")}`;
}

/** @param {Bytes} key */
export function keyLink(key) {
  return h("a.mono", { href: keyUrl(key) }, visibleBytes(key));
}

/** @param {Child} text @param {string} tone */
export function badge(text, tone = "plain") {
  return h("span.badge", { class: tone }, text);
}

/** @param {string} label @param {() => unknown} onclick @param {import("./dom.js").Attributes} more */
export function button(label, onclick, more = {}) {
  return h("button", { type: "button", "data-id": label, onclick, ...more }, label);
}

/**
 * A choice between views. Those that are not `possible` stay in their places.
 * @template {string} T
 * @param {string} label @param {T[]} all @param {T[]} possible @param {T | undefined} chosen
 * @param {(choice: T) => unknown} choose
 */
export function segments(label, all, possible, chosen, choose) {
  const segment = (/** @type {T} */ choice) => {
    const onclick = () => {
      choose(choice);
      redraw();
    };
    const disabled = !possible.includes(choice);
    return button(choice, onclick, { "aria-pressed": choice === chosen, disabled });
  };
  return h("div.segments", { role: "group", "aria-label": label }, all.map(segment));
}

/** @param {Child[]} content */
export function empty(...content) {
  return h("p.empty", {}, content);
}

/** @param {unknown} error */
export function explain(error) {
  if (hasStatus(error, Status.denied)) return "Permission denied: your roles do not allow this.";
  return sentence(error instanceof Error ? error.message : String(error));
}

/** @param {unknown} error */
export function problem(error) {
  // The whole page says so already.
  if (error === null || hasStatus(error, Status.lost)) return null;
  return h("p.notice.bad", { role: "alert" }, visible(explain(error)));
}

/**
 * Shows the latest value of a resource, and why it is not newer.
 * @template T
 * @param {import("./api.js").Resource<T>} resource
 * @param {(value: T) => Child} render
 */
export function loaded({ value, error }, render) {
  if (value === null || hasStatus(error, Status.denied)) return problem(error) ?? empty("Loading…");
  return [problem(error), render(value)];
}

/**
 * On a phone, each row becomes a list of labelled values.
 * @param {string[]} columns
 * @param {{ id: string, cells: Child[] }[]} rows
 */
export function table(columns, rows) {
  const cell = (/** @type {Child} */ it, /** @type {number} */ at) =>
    h("td", { "data-label": columns[at] }, h("div", {}, it));
  return h(
    "table",
    {},
    h(
      "thead",
      {},
      h(
        "tr",
        {},
        columns.map((name) => h("th", { scope: "col" }, name)),
      ),
    ),
    h(
      "tbody",
      {},
      rows.map(({ id, cells }) => h("tr", { "data-id": id }, cells.map(cell))),
    ),
  );
}

/**
 * Pages through a list that the server can only continue.
 * @template C
 */
export class Pager {
  /** @type {C[]} */
  cursors = [];

  get current() {
    return this.cursors.at(-1);
  }

  /** @param {C | null | undefined} next @param {() => Promise<unknown>} load */
  render(next, load) {
    const turn = (/** @type {C[]} */ cursors) => {
      this.cursors = cursors;
      return load().then(redraw);
    };
    const { cursors } = this;
    return (
      (cursors.length > 0 || next != null) &&
      h(
        "div.pager",
        {},
        button("Previous", () => turn(cursors.slice(0, -1)), { disabled: cursors.length === 0 }),
        h("span.muted", {}, `Page ${cursors.length + 1}`),
        button("Next", () => next != null && turn([...cursors, next]), { disabled: next == null }),
      )
    );
  }
}

/** A question may open under the pointer. A click within this time was meant for something else. */
const ARMING_MILLIS = 500;

/**
 * Asks before something that is hard to take back. The question never changes while it is open.
 * @param {Child} question
 * @param {string} action
 * @param {(close: () => void) => Child} renderDetails
 * @returns {Promise<boolean>}
 */
export function confirm(question, action, renderDetails = () => null) {
  const close = () => dialog.close();
  const yes = button(action, () => dialog.close("yes"), { class: "danger", disabled: true });
  const dialog = /** @type {HTMLDialogElement} */ (
    h(
      "dialog",
      { "aria-label": action },
      h("p", {}, question),
      renderDetails(close),
      h("div.actions", {}, button("Cancel", close, { autofocus: true }), yes),
    )
  );
  setTimeout(() => yes.removeAttribute("disabled"), ARMING_MILLIS);
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => {
      dialog.remove();
      resolve(dialog.returnValue === "yes");
    };
  });
}

/** @type {{ text: string, isError: boolean } | null} */
let toast = null;

/** Reports the result of an action for a few seconds. @param {string} text */
export function notify(text, isError = false) {
  const own = (toast = { text, isError });
  redraw();
  setTimeout(
    () => {
      if (toast === own) toast = null;
      redraw();
    },
    isError ? 10_000 : 4000,
  );
}

export function renderToast() {
  const content = toast && h("p", { class: toast.isError && "bad" }, visible(toast.text));
  return h("div.toast", { role: "status", "data-id": "toast" }, content);
}

/** Runs an action, and reports its result. @param {() => Promise<string>} action */
export async function act(action) {
  try {
    notify(await action());
  } catch (error) {
    notify(explain(error), true);
  }
}
