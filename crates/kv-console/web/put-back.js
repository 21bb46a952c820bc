// Shows what putting a prefix back to a revision would do, and does it.

import { Status, call, hasStatus } from "./api.js";
import { renderKeyChange } from "./change.js";
import { h, redraw } from "./dom.js";
import { counted, list, sentence } from "./format.js";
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
 * @typedef {{ seen: string, keys: import("./change.js").KeyChange[], transactions: number,
 *   leased: string[] }} Plan
 */

const PAGE_KEYS = 50;
const NAMED_KEYS = 10;

const LABELS = { created: "bring back", changed: "restore", deleted: "delete" };

/** A preview never changes by itself, so the button does what the user has read. */
export class PutBack {
  /** @type {Plan | null} */
  #plan = null;
  /** @type {unknown} */
  #error = null;
  /** Why the last attempt has stopped. */
  #outcome = "";
  #isBusy = false;
  /** @type {Pager<number>} */
  #pager = new Pager();

  /**
   * @param {Bytes} prefix @param {string} to The revision.
   * @param {string} moment Its time, for people. @param {() => void} close
   */
  constructor(prefix, to, moment, close) {
    this.prefix = prefix;
    this.to = to;
    this.moment = moment;
    this.close = close;
    void this.#preview();
  }

  async #preview() {
    [this.#plan, this.#error, this.#outcome, this.#pager] = [null, null, "", new Pager()];
    redraw();
    try {
      this.#plan = await call("plan", { prefix: btoa(this.prefix), to: this.to });
    } catch (error) {
      this.#error = error;
    }
    redraw();
  }

  /** @param {Plan} plan */
  async #execute({ seen, keys }) {
    this.#isBusy = true;
    redraw();
    try {
      const request = { prefix: btoa(this.prefix), to: this.to, seen };
      /** @type {{ done: number, error?: string }} */
      const { done, error } = await call("put-back", request, 300_000);
      if (error === undefined) {
        this.close();
        return notify(`Put back ${counted(done, "key")}.`);
      }
      const part = `${done} of ${counted(keys.length, "key")} were put back`;
      this.#outcome = sentence(`${part}, and then it stopped: ${error}`);
    } catch (error) {
      if (hasStatus(error, Status.conflict)) {
        this.#outcome =
          "Nothing was changed: another client has written one of these keys since the preview. " +
          "If it keeps doing that, stop it first, or choose a longer prefix.";
      } else if (hasStatus(error, Status.lost)) {
        this.#outcome = "The node has not responded, so some or all keys may have been put back.";
      } else this.#error = error;
    }
    [this.#plan, this.#isBusy] = [null, false];
    redraw();
  }

  /** @param {Plan} plan */
  #renderPlan(plan) {
    const { keys, seen, transactions, leased } = plan;
    const parts = Object.entries(LABELS).flatMap(([kind, label]) => {
      const number = keys.filter((it) => it.kind === kind).length;
      return number > 0 ? [`${label} ${counted(number, "key")}`] : [];
    });
    const first = this.#pager.current ?? 0;
    const next = first + PAGE_KEYS < keys.length ? first + PAGE_KEYS : null;
    return [
      h(
        "p",
        {},
        keys.length === 0 ? "There is nothing to put back." : `This will ${list(parts)}`,
        transactions === 1 && ", in one transaction.",
        transactions > 1 && ".",
      ),
      leased.length > 0 &&
        h(
          "p.notice.plain",
          {},
          `It leaves out ${counted(leased.length, "key")} whose lease has changed, as a lock's does: `,
          leased.slice(0, NAMED_KEYS).map((key, at) => [at > 0 && ", ", keyLink(atob(key))]),
          leased.length > NAMED_KEYS ? " and others." : ".",
        ),
      transactions > 1 &&
        h(
          "p.notice.warn",
          {},
          `This is not atomic: it takes ${transactions} transactions, and clients see each of them.`,
        ),
      keys
        .slice(first, first + PAGE_KEYS)
        .map((it) => renderKeyChange(it, { from: seen, to: this.to }, LABELS[it.kind])),
      this.#pager.render(next, () => Promise.resolve()),
      keys.length > 0 &&
        h(
          "div.actions",
          {},
          button(`Put back ${counted(keys.length, "key")}`, () => this.#confirm(plan), {
            class: "danger",
            disabled: this.#isBusy,
          }),
        ),
    ];
  }

  /** @param {Plan} plan */
  async #confirm(plan) {
    const question = [`Put ${counted(plan.keys.length, "key")} back to ${this.moment}?`];
    if (await confirm(question, "Put back")) await this.#execute(plan);
  }

  render() {
    const hasEnded = this.#outcome !== "" || this.#error !== null;
    return h(
      "section.card.put-back",
      { "data-id": "put-back", "aria-label": "Put back" },
      h(
        "div.bar",
        {},
        h(
          "h1",
          { tabindex: -1 },
          "Put ",
          h("code", {}, visibleBytes(this.prefix), "…"),
          ` back to ${this.moment}`,
        ),
        button("Close", this.close, { disabled: this.#isBusy }),
      ),
      problem(this.#error),
      this.#outcome && h("p.notice.bad", { role: "alert" }, visible(this.#outcome)),
      hasEnded &&
        h(
          "div.actions",
          {},
          button("Preview again", () => this.#preview()),
        ),
      this.#plan ? this.#renderPlan(this.#plan) : !hasEnded && empty("Comparing…"),
    );
  }
}
