// The keys page: a tree that loads one page of a level at a time, a search, and the open key or
// folder.

import { call, stamp } from "./api.js";
import { fromPath, fromText } from "./bytes.js";
import { focus, h, redraw } from "./dom.js";
import { refreshFolder, renderFolder } from "./folder.js";
import { counted } from "./format.js";
import { refreshKey, renderKey, startKey } from "./key.js";
import { Level, foldersOf, renderCells, rowUrl } from "./level.js";
import { moveTabStop, navigate, withTabStop } from "./tree-keyboard.js";
import { empty, folderUrl, keyUrl, loaded } from "./widgets.js";

/**
 * @typedef {import("./bytes.js").Bytes} Bytes
 * @typedef {import("./level.js").Row} Row
 */

/** Summing a large prefix visits all its keys, so it is repeated only this often. */
const USAGE_MILLIS = 60_000;

/** The levels that open for a link to a key. */
const MAX_DEPTH = 16;

/** The open levels by their prefixes. @type {Map<Bytes, Level>} */
const levels = new Map();
/** The sizes of prefixes with many keys. @type {Map<string, { at: number, bytes?: number }>} */
const usages = new Map();
/** @type {Level | null} */
let results = null;
let [query, isSumming, nextSearchAt] = ["", false, 0];
/** The path whose row the tree has revealed. @type {string | null} */
let revealed = null;
/** Keys that change after this revision light up. @type {bigint | null} */
let firstRevision = null;

/** @param {Bytes} prefix */
function open(prefix) {
  const level = levels.get(prefix) ?? new Level("children", { prefix: btoa(prefix) });
  levels.set(prefix, level);
  return level;
}

/** @param {Bytes} prefix */
async function toggle(prefix) {
  if (levels.has(prefix)) {
    for (const below of levels.keys()) if (below.startsWith(prefix)) levels.delete(below);
  } else await open(prefix).load();
  redraw();
  void sumLargePrefixes();
}

/** Opens the levels above a key or a folder, and scrolls to its row. @param {string} path */
async function reveal(path) {
  revealed = path;
  const key = fromPath(path);
  const prefixes = ["", ...foldersOf(key)].slice(0, MAX_DEPTH);
  for (const [at, level] of prefixes.map(open).entries()) {
    if (key === "" || revealed !== path) return;
    await level.turnTo(prefixes[at + 1] ?? key);
  }
  redraw();

  // Only the tree scrolls, and a row that is in view stays under the pointer.
  const tree = document.querySelector(".tree > .level");
  const row = tree?.querySelector("[aria-current]")?.getBoundingClientRect();
  if (!tree || !row) return;
  const { top, bottom, height } = tree.getBoundingClientRect();
  if (row.top < top || row.bottom > bottom) tree.scrollTop += row.top - top - height / 2;
}

/**
 * Loads a level and the open ones that it shows. Returns whether any was outdated.
 * @param {Bytes} prefix @param {string} now @returns {Promise<boolean>}
 */
async function refreshLevel(prefix, now) {
  const level = levels.get(prefix);
  if (!level) return false;
  let wasOutdated = level.stamp !== now;
  if (wasOutdated && (await level.load())) level.stamp = now;
  for (const row of level.rows.value?.rows.filter((it) => it.keys !== undefined) ?? []) {
    wasOutdated = (await refreshLevel(atob(row.key), now)) || wasOutdated;
  }
  return wasOutdated;
}

/** @param {Level} level @param {string} now */
async function repeatSearch(level, now) {
  if (level.stamp === now || Date.now() < nextSearchAt) return;
  level.stamp = now;
  await fill(level);
}

async function sumLargePrefixes() {
  if (isSumming) return;
  isSumming = true;
  for (const { key, bytes } of [...levels.values()].flatMap((it) => it.rows.value?.rows ?? [])) {
    const known = usages.get(key);
    if (bytes !== null || (known && Date.now() - known.at < USAGE_MILLIS)) continue;
    /** @type {{ bytes?: number } | undefined} */
    const usage = await call("usage", { prefix: key }).catch(() => known);
    usages.set(key, { bytes: usage?.bytes, at: Date.now() });
    redraw();
  }
  isSumming = false;
}

/** @param {InputEvent} event */
async function search({ target }) {
  query = /** @type {HTMLInputElement} */ (target).value;
  const level = (results = query ? new Level("search", { text: btoa(fromText(query)) }) : null);
  await new Promise((resolve) => setTimeout(resolve, level ? 200 : 0));
  if (level && level === results) await fill(level);
  redraw();
}

/** The server searches for a moment at a time: continues until the page is full. @param {Level} level */
async function fill(level) {
  /** @type {Row[]} */
  let rows = [];
  let from = level.pager.current;
  const startedAt = Date.now();
  nextSearchAt = Infinity;
  while ((await level.rows.load({ ...level.request, from })) && level.rows.value) {
    const page = level.rows.value;
    rows = page.rows = [...rows, ...page.rows];
    if (page.next === null || rows.length >= 100 || level !== results) break;
    from = page.next;
    if (rows.length === 0) level.rows.value = null;
    redraw();
  }
  // A search may visit every key, so it is repeated for at most a hundredth of the time.
  nextSearchAt = Date.now() + 100 * (Date.now() - startedAt);
}

/** The attributes of every item of a level. @param {string} id @param {Bytes} prefix */
function treeItem(id, prefix) {
  const depth = foldersOf(prefix).length + 1;
  return { id, role: "treeitem", "aria-level": depth, onfocus: moveTabStop };
}

/** @param {Row} row @param {Bytes} prefix @param {string} selected A URL. @returns {Element} */
function renderRow(row, prefix, selected) {
  const url = rowUrl(row);
  const cells = renderCells(
    { ...row, bytes: row.bytes ?? usages.get(row.key)?.bytes ?? null },
    prefix,
  );
  const item = { ...treeItem(url, prefix), "aria-current": url === selected ? "true" : null };
  const wrapper = { "data-id": url, role: "none" };

  if (row.keys === undefined) {
    const isChanged = firstRevision !== null && BigInt(row.revision ?? 0) > firstRevision;
    const light = isChanged && h("i.changed", { "data-id": row.revision });
    return h("li", wrapper, h("a.row", { ...item, href: url }, light, cells));
  }

  const folder = atob(row.key);
  const level = levels.get(folder);
  const onclick = (/** @type {MouseEvent} */ { target }) => {
    const isOnToggle = target instanceof Element && target.matches(".toggle");
    if (isOnToggle || url === selected) void toggle(folder);
    else location.hash = url;
  };
  return h(
    "li",
    wrapper,
    h(
      "button.row",
      { ...item, type: "button", "aria-expanded": Boolean(level), onclick },
      h("span.toggle", {}),
      cells,
    ),
    level && renderLevel(level, folder, selected),
  );
}

/**
 * An item that turns the page. An ordinary button would be another tab stop.
 * @param {Level} level @param {Bytes} prefix @param {string} label @param {string[]} cursors
 */
function renderTurn(level, prefix, label, cursors) {
  const isForward = cursors.length > level.pager.cursors.length;
  const onclick = async () => {
    level.pager.cursors = cursors;
    await (level === results ? fill(level) : level.load());
    redraw();

    const row = level.rows.value?.rows.at(isForward || cursors.length === 0 ? 0 : -1);
    if (row) document.getElementById(rowUrl(row))?.focus();
  };

  const id = `${isForward ? "next" : "previous"}${folderUrl(prefix)}`;
  const item = { ...treeItem(id, prefix), type: "button", onclick };
  return h("li", { "data-id": id, role: "none" }, h("button.row.turn", item, label));
}

/** @param {Level} level @param {Bytes} prefix @param {string} selected A URL. */
function renderLevel(level, prefix, selected) {
  const { cursors } = level.pager;
  // A link may have skipped the pages between the first one and its own.
  const back = cursors.length === 1 ? "First keys…" : "Previous keys…";
  return h(
    "div.level",
    {},
    loaded(level.rows, ({ rows, next }) => [
      rows.length === 0 && empty(level === results ? "No key contains this text." : "No keys."),
      h(
        "ul",
        prefix ? { role: "group" } : { role: "tree", "aria-label": "Keys" },
        cursors.length > 0 && renderTurn(level, prefix, back, cursors.slice(0, -1)),
        rows.map((row) => renderRow(row, prefix, selected)),
        next !== null && renderTurn(level, prefix, "Next keys…", [...cursors, next]),
      ),
    ]),
  );
}

/** @param {KeyboardEvent} event */
function leaveSearch(event) {
  if (event.key !== "ArrowDown") return;
  event.preventDefault();
  focus(".tree .row");
}

/** Returns the functions for what a path names: a folder or a key. @param {string} path */
function viewOf(path) {
  return path.endsWith("/")
    ? { url: folderUrl, refresh: refreshFolder, render: renderFolder }
    : { url: keyUrl, refresh: refreshKey, render: renderKey };
}

/** @param {SubmitEvent} event */
function create(event) {
  event.preventDefault();
  const form = /** @type {HTMLFormElement} */ (event.target);
  const key = fromText(String(new FormData(form).get("key")));
  form.reset();
  startKey(key);
  location.hash = keyUrl(key);
}

addEventListener("keydown", (event) => {
  const isTyping = event.target instanceof Element && event.target.matches("input, textarea");
  if (event.key !== "/" || isTyping || !document.getElementById("search")) return;
  event.preventDefault();
  focus("#search");
});

// After a visit to another page, the tree has lost its scroll position.
addEventListener("hashchange", () => (revealed = null));

/** @type {import("./main.js").Page} */
export const keysPage = {
  title: "Keys",

  async refresh(session, path) {
    const [key, now] = [fromPath(path), stamp(session)];
    firstRevision ??= BigInt(session.revision);
    const refreshTree = async () => {
      if (path !== revealed) await reveal(path);
      if (results) await repeatSearch(results, now);
      else if (await refreshLevel("", now)) void sumLargePrefixes();
      redraw();
    };
    await Promise.all([refreshTree(), key && viewOf(path).refresh(key, now)]);
  },

  render(session, path) {
    const [key, root] = [fromPath(path), open("")];
    const total = root.rows.value?.keys;
    return h(
      "div.keys",
      { class: key && "has-key" },
      h(
        "section.card.tree",
        { "aria-label": "Keys", onkeydown: navigate },
        h(
          "div.bar",
          {},
          h("h1", {}, "Keys"),
          h("span.muted", {}, total != null && counted(total, "key")),
        ),
        h("input", {
          id: "search",
          type: "search",
          placeholder: "Search  ( / )",
          "aria-label": "Search keys",
          value: query,
          oninput: search,
          onkeydown: leaveSearch,
          autocapitalize: "none",
          spellcheck: "false",
        }),
        withTabStop(renderLevel(results ?? root, "", viewOf(path).url(key))),
        h(
          "form.create",
          { onsubmit: create },
          h("input", {
            name: "key",
            placeholder: "app/new-key",
            "aria-label": "Name of a new key",
            required: true,
            autocapitalize: "none",
            spellcheck: "false",
          }),
          h("button", {}, "New key"),
        ),
      ),
      key
        ? viewOf(path).render(key, session)
        : h("section.card.value.none", {}, empty("Select a key to see its value and history.")),
    );
  },
};
