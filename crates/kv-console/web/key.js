// One key: its value, an editor that cannot lose another client's update, and its history.

import { Resource, Status, call, hasStatus } from "./api.js";
import { fromHex, fromText, hexDump, indentJson, isJson, toHex, toText } from "./bytes.js";
import { renderDiff } from "./diff.js";
import { focus, h, redraw } from "./dom.js";
import { duration, size, time } from "./format.js";
import {
  Pager,
  badge,
  button,
  confirm,
  empty,
  explain,
  loaded,
  notify,
  problem,
  visible,
  visibleBytes,
  visibleLines,
} from "./widgets.js";

/**
 * @typedef {import("./bytes.js").Bytes} Bytes
 * @typedef {{ value: string, created: string, revision: string, version: number,
 *   lease: string | null }} Pair
 * @typedef {{ revision: string, kind: string, bytes: number | null, user: string | null,
 *   time: string | null, ageMillis: number | null, diff: import("./diff.js").Diff }} Change
 * @typedef {"Text" | "JSON" | "Hex"} Format
 * @typedef {object} Draft
 * @property {string} text
 * @property {string} original
 * @property {"lf" | "crlf" | "hex"} encoding A text area turns every line ending into a line feed.
 * @property {boolean} wasJson
 * @property {string} expected The revision that it is based on.
 */

/** Longer values are shown in part, until the user asks for all. */
const SHOWN_BYTES = 64 << 10;

const [MAX_DIFF_BYTES, HISTORY_MILLIS_PER_BYTE] = [256 << 10, 0.1];

/** Unsaved edits, which survive navigation and a new login. @type {Map<Bytes, Draft>} */
const drafts = new Map();

class OpenKey {
  /** Undefined until it is loaded, and null if there is no such key. @type {Pair | null | undefined} */
  pair;
  /** @type {Bytes} */
  value = "";
  /** @type {string | null} */
  text = null;
  isJson = false;
  /** @type {Format | null} */
  format = null;
  showsAll = false;
  isBusy = false;
  /** The state of the store for which it was loaded. */
  stamp = "";
  isHistoryOutdated = true;
  /** @type {Resource<{ isUnchanged?: boolean, pair: Pair | null }>} */
  latest = new Resource("get");
  /** @type {Resource<{ changes: Change[], hasMore: boolean, compacted: string | null }>} */
  history = new Resource("history");
  historyAt = 0;
  /** @type {Pager<string>} */
  pager = new Pager();

  /** @param {Bytes} key */
  constructor(key) {
    this.key = key;
  }

  /** The guard for a write. A key that does not exist has revision 0. */
  get expected() {
    return this.pair?.revision ?? "0";
  }

  async load() {
    const known = this.pair === undefined ? null : this.expected;
    if (!(await this.latest.load({ key: btoa(this.key), known })) || !this.latest.value) {
      // To ask again would only fill the audit log.
      return hasStatus(this.latest.error, Status.denied);
    }
    const { isUnchanged, pair } = this.latest.value;
    if (!isUnchanged) {
      [this.pair, this.value] = [pair, atob(pair?.value ?? "")];
      this.text = toText(this.value);
      this.isJson = this.text !== null && /^\s*[{[]/.test(this.text) && isJson(this.text);
      redraw();
    }
    // A key that is absent may have come and gone. The later pages are the past, which stays.
    if ((!isUnchanged || this.pair === null) && !this.pager.current) this.isHistoryOutdated = true;
    return true;
  }

  loadHistory = async () => {
    if (await this.history.load({ key: btoa(this.key), before: this.pager.current })) {
      [this.historyAt, this.isHistoryOutdated] = [Date.now(), false];
    }
  };

  /** @returns {Format} */
  get shownFormat() {
    if (this.text === null) return "Hex";
    const chosen = this.format === "JSON" && !this.isJson ? null : this.format;
    return chosen ?? (this.isJson ? "JSON" : "Text");
  }
}

let current = new OpenKey("");

/** @param {Bytes} key */
function select(key) {
  if (current.key !== key) current = new OpenKey(key);
  return current;
}

/** The key for which "New key" was pressed, until it is loaded. @type {Bytes | null} */
let started = null;

/** Opens the editor as soon as the key is loaded. @param {Bytes} key */
export function startKey(key) {
  started = key;
}

function hasUnsavedText() {
  return [...drafts.values()].some((it) => it.text !== it.original);
}

/** Returns false if the user wants to keep them. */
export async function discardDrafts() {
  if (hasUnsavedText() && !(await confirm("There are unsaved edits.", "Discard them")))
    return false;
  drafts.clear();
  return true;
}

/** @param {Bytes} key @param {string} stamp */
export async function refreshKey(key, stamp) {
  const open = select(key);
  if (open.stamp !== stamp && (await open.load())) open.stamp = stamp;
  // Comparing large values costs the node much, so their history follows more slowly.
  const pause = Math.min(open.value.length, MAX_DIFF_BYTES) * HISTORY_MILLIS_PER_BYTE;
  const isDue = open.isHistoryOutdated && Date.now() - open.historyAt >= pause;
  if (isDue && open.latest.error === null) await open.loadHistory();
  if (started === key && open.pair !== undefined) {
    started = null;
    if (!drafts.has(key)) edit(open);
  }
}

/** @param {OpenKey} open */
function edit(open) {
  const { text } = open;
  const isCrLf = text !== null && text.includes("\r\n") && !/\r(?!\n)|(?<!\r)\n/.test(text);
  // Mixed line endings would not survive a text area.
  const isHex = text === null || open.shownFormat === "Hex" || (text.includes("\r") && !isCrLf);
  const original = isHex ? toHex(open.value) : text.replaceAll("\r\n", "\n");
  const encoding = isHex ? "hex" : isCrLf ? "crlf" : "lf";
  drafts.set(open.key, {
    text: original,
    original,
    encoding,
    wasJson: open.isJson,
    expected: open.expected,
  });
  focus("#editor");
}

/**
 * Sends a guarded write, and shows the key as it is afterwards. Returns null if it has failed.
 * @param {OpenKey} open @param {string} name @param {object} request
 */
async function write(open, name, request) {
  if (open.isBusy) return null;
  open.isBusy = true;
  redraw();
  try {
    return /** @type {{ hasLeaseEnded?: boolean }} */ (
      await call(name, { key: btoa(open.key), ...request })
    );
  } catch (error) {
    const isUnknown = hasStatus(error, Status.lost);
    notify(
      isUnknown
        ? "The node did not respond. The change may have been applied."
        : hasStatus(error, Status.conflict)
          ? "Nothing was written: somebody else has changed this key."
          : explain(error),
      true,
    );
    return null;
  } finally {
    open.pager.cursors = [];
    await open.load();
    await open.loadHistory();
    open.isBusy = false;
    redraw();
  }
}

/** @param {OpenKey} open @param {Draft} draft @param {string} expected */
async function save(open, draft, expected) {
  const typed = draft.text;
  const text = draft.encoding === "crlf" ? typed.replaceAll("\n", "\r\n") : typed;
  const value = draft.encoding === "hex" ? fromHex(text) : fromText(text);
  if (value === null)
    return notify("The value must be pairs of hexadecimal digits, such as 0a ff.", true);
  const isBroken = draft.wasJson && !isJson(toText(value) ?? "");
  if (isBroken && !(await confirm("The value was valid JSON, and this is not.", "Save anyway")))
    return;
  const isSaved = await write(open, "save", { value: btoa(value), expected });
  // The response to a write that has succeeded may get lost.
  if (!isSaved && (open.expected === expected || !open.pair || open.value !== value)) return;
  drafts.delete(open.key);
  notify("Saved.");
  focus("[data-id=Edit]");
}

/** @param {OpenKey} open */
async function remove(open) {
  // What the user has seen, not what it may become while the question is open.
  const { expected } = open;
  const question = ["Delete ", h("code", {}, visibleBytes(open.key)), "?"];
  if (
    (await confirm(question, "Delete")) &&
    (await write(open, "save", { value: null, expected }))
  ) {
    notify("Deleted. Undo is in the history.");
  }
}

/**
 * Asks first, because a new change may have moved another button under the pointer.
 * @param {OpenKey} open @param {string} question @param {bigint} revision
 */
async function restore(open, question, revision) {
  // The guard is what the history shows, which may be older than the value above it.
  const newest = open.pager.current ? undefined : open.history.value?.changes[0];
  const expected = !newest ? open.expected : newest.kind === "deleted" ? "0" : newest.revision;
  const request = { revision: String(revision), expected, latest: newest?.revision };
  let result = (await confirm(visible(question), "Yes")) && (await write(open, "restore", request));
  if (result && result.hasLeaseEnded) {
    const warning =
      "The key's lease has ended. Without it, the key stays until it is deleted: a lock would " +
      "be held for ever.";
    result =
      (await confirm(warning, "Restore without a lease")) &&
      (await write(open, "restore", { ...request, mayLoseLease: true }));
  }
  if (result) notify(`The key has the value of revision ${revision} again.`);
}

/** @param {OpenKey} open @param {Draft} draft */
function editor(open, draft) {
  const hasConflict = draft.expected !== open.expected && !open.isBusy;
  const { expected } = open;
  const discard = () => {
    drafts.delete(open.key);
    focus("[data-id=Edit]");
  };
  const onkeydown = (/** @type {KeyboardEvent} */ event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey))
      void save(open, draft, draft.expected);
    if (event.key === "Escape" && draft.text === draft.original) discard();
  };
  const oninput = (/** @type {InputEvent} */ { target }) => {
    draft.text = /** @type {HTMLTextAreaElement} */ (target).value;
  };
  const hint = { lf: "", crlf: "Lines end with CR LF. ", hex: "In hexadecimal. " }[draft.encoding];
  return h(
    "div",
    { "data-id": "editor" },
    hasConflict &&
      h(
        "p.notice.warn",
        { role: "alert" },
        `Somebody else has ${open.pair ? "changed" : "deleted"} this key since you began to edit it. `,
        "The history below shows how. Your text is not saved.",
      ),
    h("textarea", {
      id: "editor",
      "aria-label": "Value",
      spellcheck: "false",
      autocapitalize: "none",
      value: draft.text,
      readonly: open.isBusy,
      oninput,
      onkeydown,
    }),
    h(
      "div.actions",
      {},
      hasConflict
        ? button("Overwrite their change", () => save(open, draft, expected), { class: "danger" })
        : button("Save", () => save(open, draft, draft.expected), {
            class: "primary",
            disabled: open.isBusy,
          }),
      button("Discard", discard),
      h("span.muted", {}, `${hint}Ctrl+Enter saves.`),
    ),
  );
}

/** @param {string} token @param {number} at @param {string[]} tokens */
function jsonToken(token, at, tokens) {
  const kind =
    tokens[at + 1] === ": "
      ? "name"
      : token.startsWith('"')
        ? "string"
        : /^[\w-]/.test(token) && "number";
  return kind ? h("span", { class: `json-${kind}` }, visibleLines(token)) : token;
}

/** @param {OpenKey} open */
function content({ value, text, shownFormat, showsAll }) {
  const limit = showsAll ? Infinity : SHOWN_BYTES;
  if (text === null || shownFormat === "Hex") return hexDump(value.slice(0, limit));
  if (shownFormat === "Text") return visibleLines(text.slice(0, limit));
  const tokens = indentJson(text.slice(0, limit));
  return tokens.length > 5000 ? visibleLines(tokens.join("")) : tokens.map(jsonToken);
}

/** The element that shows a value, by what it shows: building it again would take long. */
let shownValue = "";

/** @param {OpenKey} open @param {Pair} pair */
function viewer(open, pair) {
  const choose = (/** @type {Format} */ format, /** @type {boolean} */ isPossible) =>
    button(
      format,
      () => {
        open.format = format;
        redraw();
      },
      { "aria-pressed": open.shownFormat === format, disabled: !isPossible },
    );
  const id = `${pair.revision} ${open.shownFormat} ${open.showsAll}`;
  const isShown =
    shownValue === `${id} ${open.key}` && document.querySelector("pre.content") !== null;
  shownValue = `${id} ${open.key}`;
  return h(
    "div",
    { "data-id": "viewer" },
    h(
      "div.bar",
      {},
      h(
        "div.segments",
        { role: "group", "aria-label": "Format" },
        choose("Text", open.text !== null),
        choose("JSON", open.isJson),
        choose("Hex", true),
      ),
      h(
        "div.actions",
        {},
        button("Edit", () => edit(open), { class: "primary" }),
        button("Delete", () => remove(open), { disabled: open.isBusy }),
      ),
    ),
    h(
      "pre.content",
      { "data-id": id, "data-own": true, class: open.shownFormat.toLowerCase(), tabindex: 0 },
      !isShown && content(open),
    ),
    !open.showsAll &&
      open.value.length > SHOWN_BYTES &&
      button(`Show all ${size(open.value.length)}`, () => {
        open.showsAll = true;
        redraw();
      }),
  );
}

/** @param {OpenKey} open @param {Change} change @param {boolean} isLatest */
function renderChange(open, { revision, kind, user, time: at, ageMillis, diff }, isLatest) {
  const when = at
    ? time(Date.parse(at))
    : ageMillis !== null &&
      `about ${duration(Math.max(1000, ageMillis + Date.now() - open.historyAt))} ago`;
  const what = `revision ${revision}${user === null ? "" : ` by ${user}`}`;
  const undo = () => restore(open, `Undo ${what}?`, BigInt(revision) - 1n);
  return h(
    "li",
    { "data-id": revision },
    h(
      "div.bar",
      {},
      h(
        "div.facts",
        {},
        badge(kind, { created: "good", deleted: "bad" }[kind] ?? "accent"),
        h("span", {}, `revision ${revision}`),
        user !== null && h("span", {}, "by ", h("b", {}, visible(user))),
        when && h("span.muted", {}, when),
      ),
      isLatest
        ? button("Undo", undo, { disabled: open.isBusy })
        : kind !== "deleted" &&
            button(
              "Restore",
              () => restore(open, `Restore the value of ${what}?`, BigInt(revision)),
              {
                disabled: open.isBusy,
              },
            ),
    ),
    renderDiff(diff, open.loadHistory),
  );
}

/** @param {OpenKey} open */
function history(open) {
  return h(
    "div",
    { "data-id": "history" },
    h("h2", {}, "History"),
    loaded(open.history, ({ changes, hasMore, compacted }) => [
      h(
        "ol.history",
        {},
        changes.map((it, at) => renderChange(open, it, at === 0 && !open.pager.current)),
      ),
      !hasMore &&
        (compacted
          ? empty(`Changes up to revision ${compacted} have been compacted.`)
          : changes.length === 0 && empty("No changes.")),
      open.pager.render(hasMore ? changes.at(-1)?.revision : null, open.loadHistory),
    ]),
  );
}

/** @param {Bytes} key */
export function renderKey(key) {
  const open = select(key);
  const [{ pair }, draft] = [open, drafts.get(key)];
  const isShown = pair !== undefined && !hasStatus(open.latest.error, Status.denied);
  return h(
    "section.card.value",
    { "data-id": btoa(key), "aria-label": "Key" },
    h("a.back", { href: "#keys" }, "‹ All keys"),
    h("h1.mono", {}, visibleBytes(key)),
    problem(open.latest.error),
    isShown && [
      pair &&
        h(
          "div.facts.muted",
          {},
          [
            size(open.value.length),
            `version ${pair.version}`,
            `revision ${pair.revision}`,
            `created at revision ${pair.created}`,
            pair.lease && `lease ${pair.lease}`,
          ].map((fact) => fact && h("span", {}, fact)),
        ),
      draft
        ? editor(open, draft)
        : pair
          ? viewer(open, pair)
          : empty(
              "This key does not exist. ",
              button("Create it", () => edit(open), { "data-id": "Edit" }),
            ),
      history(open),
    ],
  );
}

addEventListener("beforeunload", (event) => {
  if (hasUnsavedText()) event.preventDefault();
});
