// The changes page: one timeline of the whole store, or of the prefix in the address.

import { call } from "./api.js";
import { fromPath } from "./bytes.js";
import { renderKeyChange } from "./change.js";
import { focus, h, redraw } from "./dom.js";
import { exclusions, renderExclusions } from "./exclusions.js";
import { count, counted, time } from "./format.js";
import { runbookLink } from "./kubernetes.js";
import { prefixFilter, prefixUrl } from "./prefix.js";
import { UndoPreview, reverts, rollback, undo } from "./undo.js";
import { badge, button, empty, keyLink, problem, visible } from "./widgets.js";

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
 * @property {string | null} run Equal for the updates of one key that are folded into one row.
 * @property {number} revisions The number of revisions in this row. `revision` is the newest.
 * @property {string} oldest
 * @property {number} puts
 * @property {number} deletions
 * @property {import("./change.js").KeyChange[]} keys
 * @property {Author} author
 * @property {number} receivedAt
 * @property {boolean} [isExpanded]
 * @typedef {{ excluded: string[], fold: boolean }} Filter The prefixes are in base64.
 * @typedef {{ entries: Entry[], newest: string, next: string | null,
 *   compacted: string | null }} Found
 */

/** The revisions that a page tries to show, and the keys of each until it is expanded. */
const [PAGE_REVISIONS, SHOWN_KEYS] = [20, 3];

/** Each call searches for a moment. After this many, the user decides whether to go on. */
const MAX_SEARCHES = 10;

/** A key with this many folded updates is routine, and shows its diff only on request. */
const ROUTINE_REVISIONS = 3;

/**
 * Joins two lists, and folds each run into its newest row.
 * @param {Entry[]} newer @param {Entry[]} older
 */
function join(newer, older) {
  /** @type {Map<string, Entry>} */
  const rows = new Map();
  for (const entry of [...newer, ...older]) {
    const id = entry.run ?? entry.revision;
    const row = rows.get(id);
    if (row) {
      row.revisions += entry.revisions;
      row.oldest = entry.oldest;
      row.isExpanded ||= entry.isExpanded;
    } else {
      rows.set(id, entry);
    }
  }
  return [...rows.values()];
}

/**
 * Returns the revision at the end of a second, because a row shows the whole second of its change.
 * @param {number} second Its start, in milliseconds since 1970.
 * @returns {Promise<string>}
 */
async function revisionAt(second) {
  const end = second + 999;
  const request = { millis: Math.max(0, Date.now() - end), time: new Date(end).toISOString() };
  /** @type {{ revision: string }} */
  const { revision } = await call("moment", request);
  return revision;
}

/** What is shown for one prefix, one filter and one end. */
class Timeline {
  /** @type {Found | null} */
  found = null;
  /** @type {unknown} */
  error = null;
  isLoading = false;
  #wantsOlder = false;
  #wanted = PAGE_REVISIONS;

  /**
   * @param {Bytes} prefix @param {Filter} filter @param {number} authChanges
   * @param {number | null} until A time, or null to follow new changes.
   */
  constructor(prefix, filter, authChanges, until) {
    this.prefix = prefix;
    this.filter = filter;
    this.authChanges = authChanges;
    this.until = until;
  }

  /** @param {{ until?: string, after?: string, shown?: object }} range @returns {Promise<Found>} */
  async #ask(range) {
    const selection = { prefix: btoa(this.prefix), ...this.filter, unfolded: reverts };
    /** @type {Found} */
    const found = await call("changes", { ...selection, ...range });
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
    if (this.#wantsOlder) this.older();
  }

  async #fill() {
    for (let searches = 0; searches < MAX_SEARCHES && timeline === this; searches++) {
      const { found } = this;
      if (!found?.next || found.entries.length >= this.#wanted) return;
      redraw();
      const runs = found.entries.filter((it) => it.run);
      const shown = Object.fromEntries(runs.map((it) => [it.run, it.oldest]));
      const older = await this.#ask({ until: found.next, shown });
      this.found = {
        ...older,
        newest: found.newest,
        entries: join(found.entries, older.entries),
      };
    }
  }

  async #begin() {
    const revision = this.until === null ? undefined : await revisionAt(this.until);
    this.found = await this.#ask({ until: revision });
    await this.#fill();
  }

  /** @param {Found} found @param {() => boolean} mustStay Asked when the changes have arrived. */
  async #follow(found, mustStay) {
    const newer = await this.#ask({ after: found.newest });
    if (mustStay() || BigInt(newer.newest) <= BigInt(found.newest)) return;
    // Otherwise, so much is new that the two lists would have a gap between them.
    const isJoined = newer.next === null && BigInt(newer.compacted ?? 0) <= BigInt(found.newest);
    const all = isJoined ? join(newer.entries, found.entries) : newer.entries;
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
    if (revision === found.newest || isHeld()) return;
    return this.#load(() => this.#follow(found, isHeld));
  }

  /** Loads the newest changes once, wherever the pointer is. */
  catchUp() {
    const { found } = this;
    if (!found || this.until !== null) return;
    void this.#load(() => this.#follow(found, () => isPaused));
  }

  older() {
    // On a busy cluster, the click often comes while new changes are being loaded.
    this.#wantsOlder = this.isLoading;
    this.#wanted = (this.found?.entries.length ?? 0) + PAGE_REVISIONS;
    void this.#load(() => this.#fill());
  }
}

/** @type {Timeline | null} */
let timeline = null;
/** @type {UndoPreview | null} */
let undoPreview = null;
/** @type {number | null} */
let until = null;
let isPaused = false;
let isFolding = true;

/** The list must not move while somebody reads it, or points at a button in it. */
function isHeld() {
  const isPointedAt = document.querySelector(".timeline:hover, .timeline :focus-visible");
  return isPaused || undoPreview !== null || scrollY > 120 || isPointedAt !== null;
}

/** @param {string} revision */
function before(revision) {
  return String(BigInt(revision) - 1n);
}

/** @param {import("./undo.js").Action} action */
function preview(action) {
  undoPreview = new UndoPreview(action, () => {
    undoPreview = null;
    // The list reappears under the pointer, which would hold back the user's own undo.
    timeline?.catchUp();
    redraw();
  });
  focus(".undo h1");
}

/** @param {Entry} entry @param {Bytes} prefix */
function renderActions(entry, prefix) {
  const { revision, keys, deletions } = entry;
  if (keys.every((it) => it.isKubernetes)) return deletions > 0 && runbookLink();

  const rollBack = () => preview(rollback(prefix, before(revision), `before revision ${revision}`));
  return h(
    "div.facts",
    {},
    button("Undo…", () => preview(undo(revision)), { class: "quiet" }),
    prefix && button("Roll back prefix…", rollBack, { class: "quiet" }),
  );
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
  const rest = puts + deletions - shown.length;
  const expand = () => {
    entry.isExpanded = true;
    redraw();
  };
  if (entry.revisions >= ROUTINE_REVISIONS && !entry.isExpanded) {
    return renderRoutine(entry, expand);
  }

  const facts = [
    `revision ${revision}`,
    author.user && ["by ", visible(author.user)],
    author.address && `from ${author.address}`,
    author.cause,
    entry.revisions > 1 && ["the last of ", foldedLink(entry)],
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
      renderActions(entry, prefix),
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

/** Links to the separate changes of a folded row. @param {Entry} entry */
function foldedLink({ keys, revisions, oldest }) {
  const href = prefixUrl("changes", atob(keys[0].key));
  return h("a", { href }, `${count(revisions)} updates since revision ${oldest}`);
}

/** @param {Entry} entry @param {() => void} expand */
function renderRoutine(entry, expand) {
  return h(
    "li",
    { "data-id": entry.revision },
    h(
      "div.bar",
      {},
      h(
        "div.facts",
        {},
        h("b", {}, when(entry) ?? "Time unknown"),
        badge("repeated"),
        keyLink(atob(entry.keys[0].key)),
        foldedLink(entry),
      ),
      button("Show the last", expand, { class: "quiet" }),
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
            "Roll back to this moment…",
            () =>
              found &&
              preview(
                rollback(prefix, found.newest, `${time(until ?? 0)} (revision ${found.newest})`),
              ),
            { disabled: !found || !prefix, title: prefix ? null : "Choose a prefix first" },
          ),
    ),
  );
}

/** @param {Bytes} prefix @param {Entry[]} entries */
function renderFilter(prefix, entries) {
  const keys = entries.flatMap((entry) => entry.keys.map((it) => atob(it.key)));
  const toggle = () => {
    isFolding = !isFolding;
    dispatchEvent(new HashChangeEvent("hashchange"));
  };
  const checkbox = h("input", { type: "checkbox", checked: isFolding, oninput: toggle });
  return h(
    "div.bar",
    {},
    renderExclusions(prefix, keys),
    h("label.muted.actions", {}, checkbox, "Fold repeated changes"),
  );
}

/** @type {import("./main.js").Page} */
export const changesPage = {
  title: "Changes",

  async refresh({ revision, authChanges }, path) {
    const prefix = fromPath(path);
    if (timeline?.prefix !== prefix) undoPreview = null;
    const filter = { excluded: exclusions(prefix).map((it) => btoa(it)), fold: isFolding };
    if (
      timeline?.prefix !== prefix ||
      JSON.stringify(timeline.filter) !== JSON.stringify(filter) ||
      timeline.authChanges !== authChanges ||
      timeline.until !== until
    ) {
      timeline = new Timeline(prefix, filter, authChanges, until);
    }
    // Not awaited: a long search must not hold up the next choice of a time.
    void timeline.refresh(revision);
  },

  render(session, path) {
    const prefix = fromPath(path);
    const shown = timeline?.prefix === prefix ? timeline : null;
    if (shown && undoPreview) return undoPreview.render();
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
      renderFilter(prefix, found?.entries ?? []),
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
