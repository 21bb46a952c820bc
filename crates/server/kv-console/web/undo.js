// Previews the undo of one revision or the rollback of a prefix, and executes it.

import { Status, call, hasStatus } from "./api.js";
import { renderKeyChange } from "./change.js";
import { h, redraw } from "./dom.js";
import { counted, list, sentence } from "./format.js";
import { kubernetesNotice } from "./kubernetes.js";
import {
  Pager,
  button,
  confirm,
  empty,
  keyLink,
  notify,
  problem,
  visible,
  visibleBytes,
} from "./widgets.js";

/**
 * @typedef {import("./bytes.js").Bytes} Bytes
 * @typedef {import("./change.js").KeyChange} KeyChange
 * @typedef {object} Action
 * @property {"Undo" | "Roll back"} verb
 * @property {() => import("./dom.js").Child} title
 * @property {string} scope What the action covers, as a sentence.
 * @property {string} to The revision whose values return.
 * @property {object} request
 * @typedef {{ revision: string, from: string, to: string }} Move The keys are in base64.
 * @typedef {object} Plan All keys are in base64.
 * @property {string} seen
 * @property {KeyChange[]} keys
 * @property {number} transactions
 * @property {string[]} [otherParts] Revisions that may belong to the same command.
 * @property {string[]} leased
 * @property {string[]} overwritten
 * @property {string[]} excluded
 * @property {string[]} kubernetes
 * @property {string[]} readOnly
 * @property {string[]} regainingLeases
 * @property {Move | null} lostMove
 */

const PAGE_KEYS = 50;
const NAMED_KEYS = 10;

const LABELS = { created: "recreate", changed: "restore", deleted: "delete" };

/** The revisions that undos and rollbacks have written in this tab. @type {string[]} */
export const reverts = [];

/** @param {string} revision @returns {Action} */
export function undo(revision) {
  return {
    verb: "Undo",
    title: () => `Undo revision ${revision}`,
    scope: "An undo reverts only this revision, under every prefix that you may read.",
    to: String(BigInt(revision) - 1n),
    request: { revision },
  };
}

/**
 * @param {Bytes} prefix @param {string} to The revision. @param {string} moment Its description.
 * @returns {Action}
 */
export function rollback(prefix, to, moment) {
  return {
    verb: "Roll back",
    title: () => ["Roll back ", h("code", {}, visibleBytes(prefix), "…"), ` to ${moment}`],
    scope: "A rollback reverts all later changes of every key that begins with this prefix.",
    to,
    request: { prefix: btoa(prefix), to },
  };
}

/** @param {Move} move */
export function describeLostMove({ revision, from, to }) {
  return [
    `Revision ${revision} has moved a value from `,
    h("code", {}, visibleBytes(atob(from))),
    " to ",
    h("code", {}, visibleBytes(atob(to))),
    ". The old key would not be restored, so only the history would have the value.",
  ];
}

/** @param {KeyChange[]} keys */
function summary(keys) {
  const parts = Object.entries(LABELS).flatMap(([kind, label]) => {
    const number = keys.filter((it) => it.kind === kind).length;
    return number > 0 ? [`${label} ${counted(number, "key")}`] : [];
  });
  return `This will ${list(parts)}.`;
}

/** @param {string} label @param {string[]} keys In base64. */
function renderKeys(label, keys, tone = "plain") {
  if (keys.length === 0) return null;
  return h(
    "p.notice",
    { class: tone },
    `${label}: `,
    keys.slice(0, NAMED_KEYS).map((key, at) => [at > 0 && ", ", keyLink(atob(key))]),
    keys.length > NAMED_KEYS && ` and ${keys.length - NAMED_KEYS} more`,
  );
}

/** Says why the result may be a mixture of two versions, if it may. @param {Plan} plan */
function describePart({ otherParts = [], overwritten, leased, excluded, kubernetes }) {
  if (otherParts.length > 0) {
    const others = list(otherParts.map((it) => `revision ${it}`));
    return (
      `This may revert only a part of a change: ${others} may belong to the same command. ` +
      "To revert all of it, run the undo that the command has printed, or roll back the prefix."
    );
  }

  const skipped = overwritten.length + leased.length + excluded.length + kubernetes.length;
  return (
    skipped > 0 && `This reverts only a part of the change, and skips ${counted(skipped, "key")}.`
  );
}

/** @param {Plan} plan */
function renderNotices(plan) {
  return [
    renderKeys("Skipped at your request", plan.excluded),
    renderKeys("Skipped, because a later revision has changed the key", plan.overwritten, "warn"),
    renderKeys(
      "Skipped, because the key may be a lock, has another user's lease, or its lease has expired",
      plan.leased,
    ),
    plan.overwritten.length + plan.leased.length > 0 &&
      h("p.muted", {}, "To revert such a key anyway, use Restore in its history."),
    renderKeys("Skipped, because the key belongs to Kubernetes", plan.kubernetes),
    plan.kubernetes.length > 0 && kubernetesNotice(),
    renderKeys(
      "Regains its lease, so a lock would return to its holder",
      plan.regainingLeases,
      "warn",
    ),
    plan.transactions > 1 &&
      h(
        "p.notice.warn",
        {},
        `This is not atomic: clients see each of its ${plan.transactions} transactions.`,
      ),
  ];
}

/** A preview never changes by itself, so the button does what the user has read. */
export class UndoPreview {
  #action;
  #close;
  /** @type {Plan | null} */
  #plan = null;
  /** @type {unknown} */
  #error = null;
  /** Why the last attempt has stopped. */
  #outcome = "";
  /** The keys that other clients have written since the preview. @type {string[]} */
  #changed = [];
  /** @type {string[]} */
  #skipped = [];
  #isBusy = false;
  /** @type {Pager<number>} */
  #pager = new Pager();

  /** @param {Action} action @param {(isDone: boolean) => void} close */
  constructor(action, close) {
    this.#action = action;
    this.#close = close;
    void this.#preview(action, []);
  }

  get #request() {
    return { ...this.#action.request, skip: this.#skipped };
  }

  /** @param {Action} action @param {string[]} skipped */
  async #preview(action, skipped) {
    this.#action = action;
    this.#skipped = skipped;
    this.#plan = null;
    this.#error = null;
    this.#outcome = "";
    this.#changed = [];
    this.#pager = new Pager();
    redraw();

    try {
      this.#plan = await call("plan", this.#request);
    } catch (error) {
      this.#error = error;
    }
    redraw();
  }

  /** @param {Plan} plan */
  async #execute(plan) {
    const { seen, keys } = plan;
    const { title, verb } = this.#action;
    const question = [title(), "? ", h("b", {}, summary(keys)), " ", describePart(plan)];
    if (!(await confirm(question, verb))) return;

    this.#isBusy = true;
    redraw();
    try {
      /** @type {{ done: number, error?: string, changed?: string[], revisions?: string[] }} */
      const {
        done,
        error,
        changed,
        revisions = [],
      } = await call("undo", { ...this.#request, seen }, 300_000);
      if (error === undefined) {
        reverts.push(...revisions);
        this.#close(true);
        return notify(`Reverted ${counted(done, "key")}.`);
      }

      const progress =
        done === 0
          ? "Nothing was changed"
          : `Stopped after ${done} of ${counted(keys.length, "key")}`;
      this.#outcome = sentence(`${progress}: ${changed ? "another client was faster" : error}`);
      this.#changed = changed ?? [];
    } catch (error) {
      if (hasStatus(error, Status.lost)) {
        this.#outcome = "The node has not responded, so some or all keys may have been reverted.";
      } else this.#error = error;
    }

    this.#plan = null;
    this.#isBusy = false;
    redraw();
  }

  /** @param {Move} move */
  #renderLostMove(move) {
    const undoMove = () => this.#preview(undo(move.revision), []);
    return [
      h(
        "p.notice.bad",
        { role: "alert" },
        describeLostMove(move),
        " To accept that, use kv-cli undo with --force.",
      ),
      this.#action.verb === "Roll back" &&
        h("div.actions", {}, button(`Undo revision ${move.revision} instead…`, undoMove)),
    ];
  }

  /** @param {string[]} keys In base64. */
  #renderSkip(keys) {
    const skip = () => this.#preview(this.#action, [...this.#skipped, ...keys]);
    return keys.length > 0 && button(`Skip ${counted(keys.length, "key")}`, skip);
  }

  /** @param {Plan} plan */
  #renderPlan(plan) {
    const { keys, seen, lostMove, readOnly } = plan;
    if (lostMove) return [renderNotices(plan), this.#renderLostMove(lostMove)];
    if (keys.length === 0) return [h("p", {}, "There is nothing to revert."), renderNotices(plan)];

    if (readOnly.length > 0) {
      return [
        renderKeys("You have no permission to write", readOnly, "bad"),
        renderNotices(plan),
        h("div.actions", {}, this.#renderSkip(readOnly)),
      ];
    }

    const { verb, to } = this.#action;
    const first = this.#pager.current ?? 0;
    const next = first + PAGE_KEYS < keys.length ? first + PAGE_KEYS : null;
    const part = describePart(plan);
    return [
      h("p", {}, summary(keys)),
      part && h("p.notice.warn", {}, part),
      renderNotices(plan),
      keys
        .slice(first, first + PAGE_KEYS)
        .map((it) => renderKeyChange(it, { from: seen, to }, LABELS[it.kind])),
      this.#pager.render(next, () => Promise.resolve()),
      h(
        "div.actions",
        {},
        button(verb, () => this.#execute(plan), { class: "danger", disabled: this.#isBusy }),
      ),
    ];
  }

  #renderFailure() {
    return [
      problem(this.#error),
      this.#outcome && h("p.notice.bad", { role: "alert" }, visible(this.#outcome)),
      renderKeys("Changed since the preview", this.#changed, "warn"),
      h(
        "div.actions",
        {},
        this.#renderSkip(this.#changed),
        button("Preview again", () => this.#preview(this.#action, this.#skipped)),
      ),
    ];
  }

  #renderBody() {
    if (this.#outcome !== "" || this.#error !== null) return this.#renderFailure();
    return this.#plan ? this.#renderPlan(this.#plan) : empty("Comparing…");
  }

  render() {
    const { verb, title, scope } = this.#action;
    return h(
      "section.card.undo",
      { "data-id": "undo", "aria-label": verb },
      h(
        "div.bar",
        {},
        h("h1", { tabindex: -1 }, title()),
        button("Close", () => this.#close(false), { disabled: this.#isBusy }),
      ),
      h("p.muted", {}, scope),
      this.#renderBody(),
    );
  }
}
