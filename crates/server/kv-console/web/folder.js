// A folder: its keys, their export, and their deletion.
//
// The preview of a deletion lists every key at one revision, and never changes by itself. The
// deletion is one transaction, which does nothing if the folder has changed after that revision.

import { Resource, Status, call, hasStatus, nameCluster } from "./api.js";
import { toShell } from "./bytes.js";
import { focus, h, redraw } from "./dom.js";
import { count, counted, size } from "./format.js";
import { kubernetesNotice } from "./kubernetes.js";
import { Level, foldersOf, renderCells, rowUrl } from "./level.js";
import { exportFolder, readPages } from "./pairs.js";
import { prefixUrl } from "./prefix.js";
import { UndoPreview, undo } from "./undo.js";
import { Values } from "./values.js";
import {
  Pager,
  button,
  confirm,
  empty,
  explain,
  folderUrl,
  loaded,
  notify,
  problem,
  visible,
  visibleBytes,
} from "./widgets.js";

/**
 * @typedef {import("./api.js").Session} Session
 * @typedef {import("./bytes.js").Bytes} Bytes
 * @typedef {import("./level.js").Row} Row
 * @typedef {import("./pairs.js").Progress} Progress
 * @typedef {{ mayRead: boolean, mayDelete: boolean, isKubernetes: boolean,
 *   maxUndoKeys: number, quota: Quota | null }} Rights
 * @typedef {{ prefix: string, bytes: number, maxBytes: number | null, keys: number,
 *   maxKeys: number | null, isFull: boolean, limitsChildren: boolean }} Quota
 * @typedef {{ seen: string, rows: Row[], leased: number, pager: Pager<number> }} Preview
 */

const PAGE_KEYS = 100;

/**
 * The deletions that can be undone, which survive navigation.
 * @type {Map<Bytes, { revision: string, keys: number }>}
 */
const deletions = new Map();

class OpenFolder {
  /** @type {Resource<Rights>} */
  rights = new Resource("folder");
  /** The progress of an export or a preview. @type {{ keys: number } | null} */
  reading = null;
  /** @type {Preview | null} */
  preview = null;
  /** @type {UndoPreview | null} */
  undoPreview = null;
  /** Whether a preview has found an object that the folder's name does not reveal. */
  hasKubernetesObject = false;
  values = new Values();
  isDeleting = false;
  /** Why the last action has failed. */
  failure = "";

  /** @param {Bytes} prefix */
  constructor(prefix) {
    this.prefix = prefix;
    this.level = new Level("children", { prefix: btoa(prefix) });
  }

  loadValues() {
    void this.values.load(this.level.rows.value?.rows ?? []);
  }

  /** Loads the current page of keys, and their values if those are shown. */
  loadKeys = async () => {
    const isLoaded = await this.level.load();
    this.loadValues();
    return isLoaded;
  };

  /** @param {number} keys */
  canUndo(keys) {
    return keys <= (this.rights.value?.maxUndoKeys ?? 0);
  }
}

let current = new OpenFolder("");
addEventListener("hashchange", () => current.values.hide());

/** @param {Bytes} prefix */
function select(prefix) {
  if (current.prefix !== prefix) current = new OpenFolder(prefix);
  return current;
}

/** @param {Bytes} prefix @param {string} stamp */
export async function refreshFolder(prefix, stamp) {
  const { level, rights, loadKeys } = select(prefix);
  if (level.stamp === stamp) return;

  const results = await Promise.all([loadKeys(), rights.load(level.request)]);
  if (results.every(Boolean)) level.stamp = stamp;
}

/**
 * Runs an action that reads the whole folder, until the user cancels it.
 * @param {OpenFolder} open @param {(open: OpenFolder, report: Progress) => Promise<void>} action
 */
async function read(open, action) {
  const pressed = document.activeElement;
  const reading = { keys: 0 };
  open.reading = reading;
  open.failure = "";
  redraw();

  try {
    await action(open, (keys) => {
      if (open.reading !== reading) throw new Error("cancelled");
      reading.keys = keys;
      redraw();
    });
  } catch (error) {
    if (open.reading === reading) notify(explain(error), true);
  }

  if (open.reading === reading) open.reading = null;
  redraw();

  // The button has lost the focus while it was disabled.
  if (pressed instanceof HTMLElement && document.activeElement === document.body) pressed.focus();
}

/** @param {OpenFolder} open @param {Progress} report */
async function download(open, report) {
  const name = await exportFolder(open.prefix, report);
  if (name !== null) notify(`Exported ${name}, which kv-cli import reads.`);
}

/** @param {OpenFolder} open @param {Progress} report */
async function previewDeletion(open, report) {
  /** @type {Preview} */
  const preview = { seen: "", rows: [], leased: 0, pager: new Pager() };
  for await (const { pairs, seen } of readPages(open.prefix, report)) {
    open.hasKubernetesObject = pairs.some((it) => it.isKubernetes);
    if (open.hasKubernetesObject || open !== current) return;

    const rows = pairs.map(({ key, lease }) => ({ key, bytes: null, isLeased: lease !== null }));
    preview.rows.push(...rows);
    preview.leased += rows.filter((it) => it.isLeased).length;
    preview.seen = seen;
  }

  // Deleting nothing creates no revision, so its undo would revert somebody else's.
  if (preview.rows.length === 0) return notify("This folder has no keys.");
  open.preview = preview;
  open.undoPreview = null;
  focus(".deletion h2");
}

/** @param {unknown} error */
function explainDeletion(error) {
  if (hasStatus(error, Status.conflict)) {
    return "Nothing was deleted: the folder has changed since the preview.";
  }
  if (hasStatus(error, Status.lost)) {
    return "The node did not respond. If the folder was deleted, you can undo that in Changes.";
  }
  return explain(error);
}

/** @param {OpenFolder} open @param {Preview} preview */
async function remove(open, { seen, rows }) {
  const name = h("code", {}, visibleBytes(open.prefix));
  if (!(await confirm([`Delete ${counted(rows.length, "key")} in `, name, "?"], "Delete"))) return;

  open.isDeleting = true;
  redraw();
  try {
    /** @type {{ revision: string }} */
    const { revision } = await call("delete-folder", { prefix: btoa(open.prefix), seen });
    deletions.set(open.prefix, { revision, keys: rows.length });
  } catch (error) {
    deletions.delete(open.prefix);
    open.failure = explainDeletion(error);
  }

  open.level.pager.cursors = [];
  await open.loadKeys();
  open.isDeleting = false;
  open.preview = null;
  focus(".folder .outcome");
}

/** @param {OpenFolder} open @param {string} revision */
function previewUndo(open, revision) {
  open.undoPreview = new UndoPreview(undo(revision), (isDone) => {
    if (isDone) deletions.delete(open.prefix);
    open.undoPreview = null;
    focus(".folder h1");
    void open.loadKeys().then(redraw);
  });
  focus(".undo h1");
}

/** @param {OpenFolder} open @param {Preview} preview */
function renderPreview(open, preview) {
  const { rows, leased, pager } = preview;
  const first = pager.current ?? 0;
  const end = first + PAGE_KEYS;
  const disabled = open.isDeleting;
  const cancel = () => {
    open.preview = null;
    focus(".folder [data-id='Delete…']");
  };

  return h(
    "div.deletion",
    { "data-id": "deletion" },
    h("h2", { tabindex: -1 }, `This will delete ${counted(rows.length, "key")}`),
    h("p.muted", {}, "You can undo the deletion until the history is compacted."),
    leased > 0 &&
      h(
        "p.notice.warn",
        {},
        `${counted(leased, "key has", "keys have")} a lease, and may be in use. `,
        "An undo skips locks, and keys whose lease has expired or is another user's.",
      ),
    !open.canUndo(rows.length) &&
      h("p.notice.warn", {}, "Only kv-cli can undo the deletion of so many keys."),
    h(
      "ul.listing",
      { "data-id": first, tabindex: 0, "aria-label": "Keys to delete" },
      rows.slice(first, end).map((row) => h("li.row", {}, renderCells(row, ""))),
    ),
    pager.render(end < rows.length ? end : null, () => Promise.resolve()),
    h(
      "div.actions",
      {},
      button(`Delete ${counted(rows.length, "key")}`, () => remove(open, preview), {
        class: "danger",
        disabled,
      }),
      button("Cancel", cancel, { disabled }),
    ),
  );
}

/** @param {OpenFolder} open */
function renderOutcome(open) {
  if (open.failure) {
    return h("p.notice.bad.outcome", { role: "alert", tabindex: -1 }, visible(open.failure));
  }

  const deletion = deletions.get(open.prefix);
  if (!deletion || !open.rights.value) return null;
  const { revision, keys } = deletion;
  const command = `kv-cli undo --prefix --revision ${revision}-${revision} -- ${toShell(open.prefix)}`;
  return h(
    "p.notice.good.bar.outcome",
    { role: "status", tabindex: -1 },
    h("span", {}, `Deleted ${counted(keys, "key")} in revision ${revision}.`),
    open.canUndo(keys)
      ? button("Undo…", () => previewUndo(open, revision))
      : h("span", {}, "To undo it, run ", h("code", {}, nameCluster(command))),
  );
}

/** @param {OpenFolder} open */
function renderKeys({ level, prefix, rights, values, loadKeys }) {
  const scope = rights.value?.mayRead === false ? " that you may read" : "";
  const renderRow = (/** @type {Row} */ row) =>
    h(
      "li",
      { "data-id": row.key },
      h("a.row", { href: rowUrl(row) }, renderCells(row, prefix, values.render(row))),
    );
  return h(
    "div",
    { "data-id": "keys" },
    loaded(level.rows, ({ rows, next, keys }) => [
      keys === 0
        ? empty(`This folder has no keys${scope}.`)
        : h("ul.listing", { "data-id": level.pager.current }, rows.map(renderRow)),
      level.pager.render(next, loadKeys),
    ]),
  );
}

/** @param {OpenFolder} open */
function toggleValues(open) {
  if (open.values.isShown) open.values.hide();
  else open.values.isShown = true;
  open.loadValues();
  redraw();
}

/** @param {OpenFolder} open @param {Session} session */
function renderBar(open, { standby }) {
  const keys = open.level.rows.value?.keys;
  const rights = open.rights.value;
  const mayDelete = rights?.mayDelete && !rights.isKubernetes && !standby;
  const isReady = Boolean(keys) && !open.reading && !open.isDeleting;
  return h(
    "p.bar",
    { "data-id": "bar" },
    h(
      "span.facts.muted",
      {},
      keys !== undefined && h("span", {}, counted(keys, "key")),
      rights?.mayRead && !mayDelete && h("span", {}, "read-only"),
      h("a", { href: prefixUrl("changes", open.prefix) }, "Recent changes"),
    ),
    h(
      "span.actions",
      {},
      button(open.values.isShown ? "Hide values" : "Show values", () => toggleValues(open), {
        "data-id": "values",
        disabled: !keys,
      }),
      button("Export", () => read(open, download), { disabled: !isReady || !rights?.mayRead }),
      button("Delete…", () => read(open, previewDeletion), {
        disabled: !isReady || !mayDelete || open.preview !== null,
      }),
    ),
  );
}

/** @param {Quota} quota */
function renderQuota({ prefix, bytes, maxBytes, keys, maxKeys, isFull, limitsChildren }) {
  const uses = [
    maxBytes !== null && `${size(bytes)} of ${size(maxBytes)}`,
    maxKeys !== null && `${count(keys)} of ${counted(maxKeys, "key")}`,
  ];
  return h(
    isFull ? "p.notice.warn" : "p.notice.plain",
    { "data-id": "quota" },
    limitsChildren ? "Each child has its own quota. That of the other keys in " : "The quota of ",
    prefix === "" ? "the store" : h("code", {}, visibleBytes(atob(prefix))),
    `: ${uses.filter(Boolean).join(" and ")}.`,
    isFull && " It is full, so new keys are rejected.",
  );
}

/** @param {OpenFolder} open */
function renderNotices(open) {
  const { rights, reading } = open;
  const cancel = () => {
    open.reading = null;
    focus(".folder h1");
  };
  return [
    open.level.rows.error === null && problem(rights.error),
    rights.value?.mayRead === false &&
      h("p.notice.plain", {}, "Your roles do not cover this whole folder, so keys may be hidden."),
    rights.value?.quota && renderQuota(rights.value.quota),
    (rights.value?.isKubernetes || open.hasKubernetesObject) && kubernetesNotice(),
    reading &&
      h(
        "p.notice.plain.bar",
        { "data-id": "reading" },
        `Reading keys… ${count(reading.keys)}`,
        button("Stop", cancel),
      ),
  ];
}

/** @param {Bytes} prefix @param {Session} session */
export function renderFolder(prefix, session) {
  const open = select(prefix);
  const parents = foldersOf(prefix.slice(0, -1));
  const links = parents.map((it, at) =>
    h("a", { href: folderUrl(it) }, visibleBytes(it.slice(parents[at - 1]?.length))),
  );

  return h(
    "section.card.value.folder",
    { "data-id": folderUrl(prefix), "aria-label": "Folder" },
    h("a.back", { href: "#keys" }, "‹ All keys"),
    h("h1.mono", { tabindex: -1 }, links, visibleBytes(prefix.slice(parents.at(-1)?.length))),
    renderBar(open, session),
    renderNotices(open),
    open.preview
      ? renderPreview(open, open.preview)
      : (open.undoPreview?.render() ?? [renderOutcome(open), renderKeys(open)]),
  );
}
