// The changes page: one timeline of the whole store, or of the prefix in the address.

import { call } from "./api.js";
import { fromPath } from "./bytes.js";
import { renderKeyChange } from "./change.js";
import { focus, h, redraw } from "./dom.js";
import { count, counted, time } from "./format.js";
import { prefixFilter, prefixUrl } from "./prefix.js";
import { PutBack } from "./put-back.js";
import { button, empty, problem, visible } from "./widgets.js";

/**
 * @typedef {import("./bytes.js").Bytes} Bytes
 * @typedef {object} Author
 * @property {string | null} user
 * @property {string | null} address
 * @property {string | null} cause
 * @property {string | null} time
 * @property {number | null} ageMillis
 * @property {boolean} mayBeOlder
 * @typedef {object} Entry
 * @property {string} revision
 * @property {number} puts
 * @property {number} deletions
 * @property {string} common In base64, the prefix of all its keys.
 * @property {import("./change.js").KeyChange[]} keys
 * @property {Author} author
 * @property {number} receivedAt
 * @property {boolean} [isExpanded]
 * @typedef {{ entries: Entry[], newest: string, next: string | null,
 *   compacted: string | null }} Found
 */

/** The revisions that a page tries to show, and the keys of each until it is expanded. */
const [PAGE_REVISIONS, SHOWN_KEYS] = [20, 3];

/** Each call searches for a moment. After this many, the user decides whether to go on. */
const MAX_SEARCHES = 10;

/** What is shown for one prefix and one end. */
class Timeline {
  /** @type {Found | null} */
  found = null;
  /** @type {unknown} */
  error = null;
  isLoading = false;
  #wanted = PAGE_REVISIONS;

  /**
   * @param {Bytes} prefix @param {number} authChanges
   * @param {number | null} until A time, or null to follow new changes.
   */
  constructor(prefix, authChanges, until) {
    this.prefix = prefix;
    this.authChanges = authChanges;
    this.until = until;
  }

  /** @param {{ until?: string, after?: string }} range @returns {Promise<Found>} */
  async #ask(range) {
    /** @type {Found} */
    const found = await call("changes", { prefix: btoa(this.prefix), ...range });
    for (const entry of found.entries) entry.receivedAt = Date.now();
    return found;
  }

  /** @param {() => Promise<void>} work */
  async #load(work) {
    if (this.isLoading) return;
    this.isLoading = true;
    try {
      await work();
      this.error = null;
    } catch (error) {
      this.error = error;
    }
    this.isLoading = false;
    redraw();
  }

  async #fill() {
    for (let searches = 0; searches < MAX_SEARCHES && timeline === this; searches++) {
      const { found } = this;
      if (!found?.next || found.entries.length >= this.#wanted) return;
      redraw();
      const older = await this.#ask({ until: found.next });
      this.found = {
        ...older,
        newest: found.newest,
        entries: [...found.entries, ...older.entries],
      };
    }
  }

  async #begin() {
    const millis = this.until === null ? null : Math.max(0, Date.now() - this.until);
    /** @type {{ revision?: string }} */
    const { revision } = millis === null ? {} : await call("moment", { millis });
    this.found = await this.#ask({ until: revision });
    await this.#fill();
  }

  /** @param {Found} found */
  async #follow(found) {
    const newer = await this.#ask({ after: found.newest });
    if (isHeld() || BigInt(newer.newest) <= BigInt(found.newest)) return;
    // Otherwise, so much is new that the two lists would have a gap between them.
    const isJoined = newer.next === null && BigInt(newer.compacted ?? 0) <= BigInt(found.newest);
    const all = isJoined ? [...newer.entries, ...found.entries] : newer.entries;
    const entries = all.slice(0, this.#wanted);
    const last = all.length > entries.length ? entries.at(-1) : undefined;
    const next = last ? before(last.revision) : (isJoined ? found : newer).next;
    this.found = { ...newer, entries, next };
  }

  /** @param {string} revision That of the node. */
  refresh(revision) {
    const { found } = this;
    // To ask again would move the time on, or repeat its error.
    if (this.until !== null && (found || this.error)) return;
    if (!found) return this.#load(() => this.#begin());
    if (revision !== found.newest && !isHeld()) return this.#load(() => this.#follow(found));
  }

  older() {
    this.#wanted = (this.found?.entries.length ?? 0) + PAGE_REVISIONS;
    return this.#load(() => this.#fill());
  }
}

/** @type {Timeline | null} */
let timeline = null;
/** @type {PutBack | null} */
let putBack = null;
/** @type {number | null} */
let until = null;
let isPaused = false;

/** The list must not move while somebody reads it, or points at a button in it. */
function isHeld() {
  const isPointedAt = document.querySelector(".timeline:hover, .timeline :focus-visible");
  return isPaused || putBack !== null || scrollY > 120 || isPointedAt !== null;
}

/** @param {string} revision */
function before(revision) {
  return String(BigInt(revision) - 1n);
}

/** @param {Bytes} prefix @param {string} to @param {string} moment */
function preview(prefix, to, moment) {
  putBack = new PutBack(prefix, to, moment, () => {
    putBack = null;
    redraw();
  });
  focus(".put-back h1");
}

/** @param {Entry} entry */
function when({ author, receivedAt }) {
  if (author.time) return time(Date.parse(author.time));
  if (author.ageMillis === null) return null;
  return `${author.mayBeOlder ? "by " : ""}${time(receivedAt - author.ageMillis)}`;
}

/** @param {Entry} entry @param {Bytes} prefix */
function renderEntry(entry, prefix) {
  const { revision, puts, deletions, keys, author } = entry;
  const shown = entry.isExpanded ? keys : keys.slice(0, SHOWN_KEYS);
  const [rest, scope] = [puts + deletions - shown.length, prefix || atob(entry.common)];
  const expand = () => {
    entry.isExpanded = true;
    redraw();
  };
  const facts = [
    `revision ${revision}`,
    author.user && ["by ", visible(author.user)],
    author.address && `from ${author.address}`,
    author.cause,
    puts + deletions > 1 && puts > 0 && `${counted(puts, "key")} written`,
    puts + deletions > 1 && deletions > 0 && `${counted(deletions, "key")} deleted`,
  ];
  return h(
    "li",
    { "data-id": revision },
    h(
      "div.bar",
      {},
      h(
        "div.facts",
        {},
        h("b", {}, when(entry) ?? "Time unknown"),
        facts.map((it) => it && h("span.muted", {}, it)),
      ),
      scope &&
        button(
          "Put back to before this…",
          () => preview(scope, before(revision), `before revision ${revision}`),
          { class: "quiet" },
        ),
    ),
    shown.map((it) => renderKeyChange(it, { from: before(revision), to: revision })),
    rest > 0 &&
      h(
        "div.facts",
        {},
        h("span.muted", {}, `and ${count(rest)} more`),
        entry.isExpanded
          ? h("span.muted", {}, "To see them, choose a longer prefix.")
          : button("Show", expand, { class: "quiet" }),
      ),
  );
}

/** @param {Timeline} shown @param {Found} found */
function renderEnd(shown, { entries, next, compacted }) {
  if (next === null) {
    const none = entries.length === 0 && "No changes. ";
    return (
      (none || compacted) &&
      empty(none, compacted && `Changes up to revision ${compacted} have been compacted.`)
    );
  }
  return h(
    "div.pager",
    {},
    h("span.muted", {}, `Searched back to revision ${BigInt(next) + 1n}.`),
    button("Older", () => shown.older()),
  );
}

/** @param {Event} event */
function chooseEnd(event) {
  const chosen = Date.parse(/** @type {HTMLInputElement} */ (event.target).value);
  until = Number.isNaN(chosen) ? null : chosen;
  dispatchEvent(new HashChangeEvent("hashchange"));
}

/** Returns a time as the input takes it: in the browser's zone. @param {number} millis */
function localText(millis) {
  return new Date(millis - 60_000 * new Date(millis).getTimezoneOffset())
    .toISOString()
    .slice(0, 19);
}

/** @param {Bytes} prefix @param {Found | null | undefined} found */
function controls(prefix, found) {
  const toggle = () => {
    isPaused = !isPaused;
    redraw();
  };
  const input = h("input", {
    type: "datetime-local",
    step: 1,
    oninput: chooseEnd,
    value: until === null ? "" : localText(until),
  });
  return h(
    "div.bar",
    {},
    prefixFilter("changes", prefix),
    h(
      "div.actions",
      {},
      h("label.muted", {}, "Up to ", input),
      until === null
        ? button(isPaused ? "Resume" : "Pause", toggle, { "data-id": "pause" })
        : button(
            "Put back to this moment…",
            () =>
              found &&
              preview(prefix, found.newest, `${time(until ?? 0)} (revision ${found.newest})`),
            { disabled: !found || !prefix, title: prefix ? null : "Choose a prefix first" },
          ),
    ),
  );
}

/** @type {import("./main.js").Page} */
export const changesPage = {
  title: "Changes",

  async refresh({ revision, authChanges }, path) {
    const prefix = fromPath(path);
    if (timeline?.prefix !== prefix) putBack = null;
    if (
      timeline?.prefix !== prefix ||
      timeline.authChanges !== authChanges ||
      timeline.until !== until
    ) {
      timeline = new Timeline(prefix, authChanges, until);
    }
    // Not awaited: a long search must not hold up the next choice of a time.
    void timeline.refresh(revision);
  },

  render(session, path) {
    const prefix = fromPath(path);
    const shown = timeline?.prefix === prefix ? timeline : null;
    if (shown && putBack) return putBack.render();
    const found = shown?.found;
    const isBehind =
      found && until === null && isHeld() && BigInt(session.revision) > BigInt(found.newest);
    return h(
      "section.card",
      { "data-id": "changes" },
      h(
        "div.headline",
        {},
        h("h1", {}, "Changes"),
        h("a", { href: prefixUrl("top", prefix) }, "Who is doing this?"),
        isBehind &&
          h("span.muted.held", { role: "status" }, "Paused: the store has newer changes."),
      ),
      controls(prefix, found),
      problem(shown?.error ?? null),
      found
        ? [
            h(
              "ol.history.timeline",
              {},
              found.entries.map((it) => renderEntry(it, prefix)),
            ),
            renderEnd(shown, found),
          ]
        : !shown?.error && empty("Loading…"),
    );
  },
};
