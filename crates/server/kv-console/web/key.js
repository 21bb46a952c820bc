// One key: its value, its history, and the writes that change it.
//
// Only Save writes with one click, and only over the revision that the edit began with. Every other
// write first shows what it would do, and is guarded by the revision that this preview has read.

import { Resource, Status, call, hasStatus } from "./api.js";
import { isJson, toText } from "./bytes.js";
import { renderDiff } from "./diff.js";
import { focus, h, redraw } from "./dom.js";
import { Draft } from "./editor.js";
import { duration, size, time } from "./format.js";
import { kubernetesNotice } from "./kubernetes.js";
import { UndoPreview, describeLostMove, undo } from "./undo.js";
import { Value, Viewer } from "./viewer.js";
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
} from "./widgets.js";

/**
 * @typedef {import("./bytes.js").Bytes} Bytes
 * @typedef {import("./diff.js").Diff} Diff
 * @typedef {import("./viewer.js").Pair} Pair
 * @typedef {{ revision: string, kind: string, bytes: number | null, user: string | null,
 *   time: string | null, ageMillis: number | null, isKubernetes: boolean, diff: Diff }} Change
 * @typedef {{ isUnchanged: boolean, pair: Pair | null, mayWrite: boolean, compacted: string,
 *   isKubernetes: boolean,
 *   ttl: { grantedMillis: number, remainingMillis: number } | null }} Latest
 * @typedef {{ diff: Diff, deletes: boolean, expected: string, seen: string,
 *   lease: keyof typeof LEASE_NOTES | null, lostMove: import("./undo.js").Move | null }} Preview
 */

/** Comparing large values costs the node much, so their history follows more slowly. */
const [HISTORY_MILLIS_PER_BYTE, MAX_HISTORY_MILLIS] = [0.1, 30_000];

const LEASE_NOTES = {
  loses: "The key loses its lease, and stays until it is deleted.",
  regains: "The key regains its lease, and expires with it.",
  differs: "The key does not regain the lease that this value had. Do not do this to a lock.",
};

const NO_LEASE =
  "The key has lost its lease. Without one, it stays until it is deleted: a service would be " +
  "registered, or a lock held for ever.";

/** Unsaved edits, which survive navigation and a new login. @type {Map<Bytes, Draft>} */
const drafts = new Map();

class OpenKey {
  /** Undefined until it is loaded, and null if there is no such key. @type {Pair | null | undefined} */
  pair;
  value = new Value(null);
  viewer = new Viewer();
  /** Whether the user has asked for secrets. That ends when the user leaves the key. */
  reveal = false;
  isBusy = false;
  /** The state of the store in which the user was denied. */
  deniedAt = "";
  isHistoryOutdated = true;
  /** @type {Resource<Latest>} */
  latest = new Resource("get");
  /** @type {Resource<{ changes: Change[], hasMore: boolean, compacted: string | null }>} */
  history = new Resource("history");
  historyAt = 0;
  /** @type {Pager<string>} */
  pager = new Pager();
  /** @type {UndoPreview | null} */
  undoPreview = null;
  #wasRevealed = false;

  /** @param {Bytes} key */
  constructor(key) {
    this.key = key;
  }

  /** The guard for a write. A key that does not exist has revision 0. */
  get expected() {
    return this.pair?.revision ?? "0";
  }

  /** Only the history may show that a deleted key was an object of Kubernetes. */
  get isKubernetes() {
    const sources = [this.latest.value, this.pair, ...(this.history.value?.changes ?? [])];
    return sources.some((it) => it?.isKubernetes);
  }

  get isReadOnly() {
    return this.isKubernetes || this.latest.value?.mayWrite === false;
  }

  async load() {
    const { reveal } = this;
    const known = this.pair === undefined || reveal !== this.#wasRevealed ? null : this.expected;
    const before = this.latest.value;
    if (!(await this.latest.load({ key: btoa(this.key), known, reveal })) || !this.latest.value)
      return;
    const { isUnchanged, pair, compacted } = this.latest.value;
    if (!isUnchanged) {
      const draft = drafts.get(this.key);
      if (draft && pair) draft.wasLeased = pair.lease !== null;
      [this.pair, this.value, this.#wasRevealed] = [pair, new Value(pair), reveal];
      redraw();
    }
    // The later pages are the past, which only a compaction changes. What it drops must not be offered.
    if ((!isUnchanged && !this.pager.current) || compacted !== before?.compacted)
      this.isHistoryOutdated = true;
  }

  loadHistory = async () => {
    const request = { key: btoa(this.key), before: this.pager.current, reveal: this.reveal };
    if (await this.history.load(request)) {
      [this.historyAt, this.isHistoryOutdated] = [Date.now(), false];
    }
  };

  /** @param {boolean} reveal */
  async setReveal(reveal) {
    this.reveal = reveal;
    await Promise.all([this.load(), this.loadHistory()]);
    redraw();
  }
}

let current = new OpenKey("");

/** The state of the store at the last refresh. */
let lastStamp = "";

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
  return [...drafts.values()].some((it) => it.isChanged);
}

/** Returns false if the user wants to keep them. */
export async function discardDrafts() {
  if (hasUnsavedText() && !(await confirm("There are unsaved edits.", "Discard them")))
    return false;
  drafts.clear();
  return true;
}

/** While the user aims at one of its buttons, the history stands still. */
function isAimingAtHistory() {
  return matchMedia("(hover: hover)").matches && document.querySelector(".history button:hover");
}

/** @param {Bytes} key @param {string} stamp */
export async function refreshKey(key, stamp) {
  const open = select(key);
  // A write reads the key to learn its own outcome. A later request would replace that read.
  if (open.isBusy) return;

  // To ask again would only fill the audit log.
  if (open.deniedAt !== stamp) await open.load();
  if (hasStatus(open.latest.error, Status.denied)) open.deniedAt = stamp;
  // A key that is absent may have come and gone.
  if (open.pair === null && stamp !== lastStamp && !open.pager.current)
    open.isHistoryOutdated = true;
  lastStamp = stamp;
  const pause = Math.min((open.pair?.bytes ?? 0) * HISTORY_MILLIS_PER_BYTE, MAX_HISTORY_MILLIS);
  const isDue = open.isHistoryOutdated && !open.isBusy && Date.now() - open.historyAt >= pause;
  if (isDue && open.latest.error === null && !isAimingAtHistory()) await open.loadHistory();
  if (started === key && open.pair !== undefined) {
    started = null;
    if (!drafts.has(key) && !open.value.isHidden && !open.isReadOnly) edit(open);
  }
}

/** @param {OpenKey} open */
function edit(open) {
  const draft = new Draft(open.value, open.viewer.format(open.value), open.expected);
  draft.wasLeased = Boolean(open.pair?.lease);
  drafts.set(open.key, draft);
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

/**
 * Shows what a change would do to the key as it is now. Returns the preview if the user agrees.
 * @param {OpenKey} open
 * @param {{ value?: string, revision?: string }} change
 * @param {(preview: Preview) => import("./dom.js").Child} ask
 * @param {string} action
 * @returns {Promise<Preview | null>}
 */
async function review(open, change, ask, action, reveal = open.reveal) {
  if (open.isBusy) return null;
  open.isBusy = true;
  /** @type {Preview} */
  let preview;
  try {
    preview = await call("preview", { key: btoa(open.key), ...change, reveal });
  } catch (error) {
    notify(explain(error), true);
    await open.loadHistory();
    return null;
  } finally {
    open.isBusy = false;
  }
  if (open !== current) return null;
  let wantsSecrets = false;
  const renderDetails = (/** @type {() => void} */ close) =>
    renderDiff(preview.diff, () => {
      wantsSecrets = true;
      close();
    });
  if (await confirm(ask(preview), action, renderDetails)) return preview;
  return wantsSecrets ? review(open, change, ask, action, true) : null;
}

/** @param {OpenKey} open @param {Draft} draft */
async function save(open, draft) {
  // The edit may have begun before Kubernetes created the key.
  if (open.isKubernetes) return;

  let value;
  try {
    value = draft.toBytes();
  } catch (error) {
    return notify(explain(error), true);
  }
  const isBroken = draft.wasJson && !isJson(toText(value) ?? "");
  if (isBroken && !(await confirm("The value was valid JSON, and this is not.", "Save anyway")))
    return;
  const change = { value: btoa(value) };
  let { expected } = draft;
  if (expected !== open.expected) {
    const ask = () => "Somebody else has changed this key. Saving would do this to their version:";
    const preview = await review(open, change, ask, "Overwrite their change");
    if (!preview) return;
    ({ expected } = preview);
  }
  // An existing key keeps its lease, but a new one has none.
  if (draft.wasLeased && expected === "0" && !(await confirm(NO_LEASE, "Save without a lease")))
    return;
  const isSaved = await write(open, "save", { ...change, expected });
  // The response to a write that has succeeded may get lost.
  const isThere = open.pair && !open.value.isHidden && open.value.bytes === value;
  if (!isSaved && (open.expected === expected || !isThere)) return;
  drafts.delete(open.key);
  notify("Saved.");
  focus("[data-id=Edit]");
}

/** @param {OpenKey} open */
async function remove(open) {
  const ask = () => ["Delete ", h("code", {}, visibleBytes(open.key)), "?"];
  const preview = await review(open, {}, ask, "Delete");
  if (preview && (await write(open, "save", { value: null, expected: preview.expected }))) {
    notify("Deleted. Undo is in the history.");
  }
}

/** @param {OpenKey} open @param {string} revision */
function previewUndo(open, revision) {
  open.undoPreview = new UndoPreview(undo(revision), async () => {
    open.undoPreview = null;
    redraw();

    await open.load();
    await open.loadHistory();
    redraw();
  });
  focus(".undo h1");
}

/** @param {OpenKey} open @param {string} question @param {bigint} revision */
async function restore(open, question, revision) {
  const change = { revision: String(revision) };
  const ask = (/** @type {Preview} */ { deletes, lease, lostMove }) => [
    visible(question),
    deletes && " The key will be deleted.",
    lease && ` ${LEASE_NOTES[lease]}`,
    lostMove &&
      h("b", {}, " ", describeLostMove(lostMove), " The Changes page can undo the whole move."),
  ];
  const preview = await review(open, change, ask, "Yes");
  if (!preview) return;
  const request = { ...change, expected: preview.expected, seen: preview.seen };
  let result = await write(open, "restore", request);
  if (result?.hasLeaseEnded) {
    if (!(await confirm(NO_LEASE, "Restore without a lease"))) return;
    result = await write(open, "restore", { ...request, mayLoseLease: true });
  }
  if (!result) return;
  notify(preview.deletes ? "Deleted." : `The key has the value of revision ${revision} again.`);
}

/** @param {OpenKey} open @param {Draft} draft */
function editor(open, draft) {
  const discard = async () => {
    if (draft.isChanged && !(await confirm("Your edit is not saved.", "Discard it"))) return;
    drafts.delete(open.key);
    focus("[data-id=Edit]");
  };
  const onkeydown = (/** @type {KeyboardEvent} */ event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) void save(open, draft);
    if (event.key === "Escape" && !draft.isChanged) void discard();
  };
  return h(
    "div",
    { "data-id": "editor", onkeydown },
    draft.render(open.isBusy),
    h(
      "div.actions",
      {},
      button("Save", () => save(open, draft), {
        class: "primary",
        disabled: open.isBusy || open.isKubernetes,
      }),
      button("Discard", discard),
      h("span.muted", {}, `${draft.hint} Ctrl+Enter saves.`),
    ),
    // Below the buttons, so that they stay where they are.
    draft.expected !== open.expected &&
      !open.isBusy &&
      h(
        "p.notice.warn",
        { role: "alert" },
        `Somebody else has ${open.pair ? "changed" : "deleted"} this key since you began to edit it. `,
        "Your text is not saved. Save first shows what it would overwrite.",
      ),
  );
}

/** @param {OpenKey} open @param {Pair} pair */
function viewer(open, { isSecret, encryption }) {
  const { value, isReadOnly } = open;
  return h(
    "div",
    { "data-id": "viewer" },
    h(
      "div.bar",
      {},
      open.viewer.renderFormats(value),
      h(
        "div.actions",
        {},
        isSecret &&
          button("Show secrets", () => open.setReveal(!open.reveal), {
            "aria-pressed": !value.isHidden,
          }),
        button("Edit", () => edit(open), {
          class: "primary",
          disabled: isReadOnly || value.isHidden,
        }),
        button("Delete", () => remove(open), { disabled: isReadOnly || open.isBusy }),
      ),
    ),
    encryption !== null &&
      h(
        "p.notice.plain",
        {},
        visible(
          `Encrypted by Kubernetes (${encryption}). Only its API server can read this value.`,
        ),
      ),
    open.viewer.render(value),
  );
}

/** @param {OpenKey} open @param {Change} change @param {boolean} isLatest */
function renderChange(open, { revision, kind, user, time: at, ageMillis, diff }, isLatest) {
  const when = at
    ? time(Date.parse(at))
    : ageMillis !== null &&
      `about ${duration(Math.max(1000, ageMillis + Date.now() - open.historyAt))} ago`;
  const what = `revision ${revision}${user === null ? "" : ` by ${user}`}`;
  const back = () => restore(open, `Restore the value of ${what}?`, BigInt(revision));
  const disabled = open.isBusy || open.isReadOnly;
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
        ? button("Undo…", () => previewUndo(open, revision), { disabled })
        : kind !== "deleted" && button("Restore", back, { disabled }),
    ),
    renderDiff(diff, () => open.setReveal(true)),
  );
}

/** The value that the oldest change has replaced is still there. @param {OpenKey} open @param {Change} oldest */
function renderOrigin(open, { revision }) {
  const question = `Restore the value before revision ${revision}?`;
  return h(
    "li",
    { "data-id": "origin" },
    h(
      "div.bar",
      {},
      h("div.facts", {}, badge("earlier"), h("span", {}, `the value before revision ${revision}`)),
      button("Restore", () => restore(open, question, BigInt(revision) - 1n), {
        disabled: open.isBusy || open.isReadOnly,
      }),
    ),
  );
}

/** @param {OpenKey} open */
function history(open) {
  return h(
    "div",
    { "data-id": "history" },
    h(
      "h2",
      {},
      "History",
      open.isHistoryOutdated &&
        open.history.value &&
        isAimingAtHistory() &&
        h("span.muted", {}, " · paused"),
    ),
    loaded(open.history, ({ changes, hasMore, compacted }) => [
      h(
        "ol.history",
        {},
        changes.map((it, at) => renderChange(open, it, at === 0 && !open.pager.current)),
        !hasMore && changes.slice(-1).map((it) => it.kind !== "created" && renderOrigin(open, it)),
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
  const ttl = open.latest.value?.ttl;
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
            size(pair.bytes),
            `version ${pair.version}`,
            `revision ${pair.revision}`,
            `created at revision ${pair.created}`,
            pair.lease && `lease ${pair.lease}`,
            ttl &&
              `expires in ${duration(ttl.remainingMillis)} (TTL ${duration(ttl.grantedMillis)})`,
            open.isReadOnly && "read-only",
          ].map((fact) => fact && h("span", {}, fact)),
        ),
      open.isKubernetes && kubernetesNotice(),
      // An edit of a secret waits until the user asks for the secrets again.
      draft && !open.value.isHidden
        ? editor(open, draft)
        : pair
          ? viewer(open, pair)
          : empty(
              "This key does not exist. ",
              button("Create it", () => edit(open), {
                "data-id": "Edit",
                disabled: open.isReadOnly,
              }),
            ),
      open.undoPreview?.render(),
      history(open),
    ],
  );
}

// Secrets are hidden again when the user comes back from another page.
addEventListener("hashchange", () => {
  if (current.reveal) current = new OpenKey("");
});

addEventListener("beforeunload", (event) => {
  if (hasUnsavedText()) event.preventDefault();
});
