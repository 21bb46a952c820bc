// The keys page: a tree that loads one page of a level at a time, a search, and the open key.

import { Resource, call, stamp } from "./api.js";
import { fromPath, fromText } from "./bytes.js";
import { focus, h, redraw } from "./dom.js";
import { counted, size } from "./format.js";
import { refreshKey, renderKey, startKey } from "./key.js";
import { Pager, empty, keyUrl, loaded, visibleBytes } from "./widgets.js";

/**
 * @typedef {import("./bytes.js").Bytes} Bytes
 * @typedef {{ key: string, bytes: number | null, keys?: number, revision?: string,
 *   isLeased?: boolean }} Row A key, or a prefix with its number of `keys`.
 * @typedef {{ rows: Row[], next: string | null, keys?: number }} Rows
 */

/** Summing a large prefix visits all its keys, so it is repeated only this often. */
const USAGE_MILLIS = 60_000;

/** The levels that open for a link to a key. */
const MAX_DEPTH = 16;

/** An open level of the tree, or the results of a search. */
class Level {
  /** @type {Pager<string>} */
  pager = new Pager();
  /** The state of the store for which it was loaded. */
  stamp = "";

  /** @param {string} name @param {object} request */
  constructor(name, request) {
    /** @type {Resource<Rows>} */
    this.rows = new Resource(name);
    this.request = request;
  }

  load = () => this.rows.load({ ...this.request, from: this.pager.current });
}

/** The open levels by their prefixes. @type {Map<Bytes, Level>} */
const levels = new Map();
/** The sizes of prefixes with many keys. @type {Map<string, { at: number, bytes?: number }>} */
const usages = new Map();
/** @type {Level | null} */
let results = null;
let [query, isSumming, openedFor, nextSearchAt] = ["", false, "", 0];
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

/** Opens the levels above a key. As on the server, a leading slash makes no level. @param {Bytes} key */
function reveal(key) {
  let end = 0;
  for (let depth = 0; depth < MAX_DEPTH; depth += 1) {
    open(key.slice(0, end));
    end = key.indexOf("/", end + 1) + 1;
    if (end === 0) break;
  }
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

/** @param {Row} row @param {Bytes} prefix @param {Bytes} selected @returns {Element} */
function renderRow(row, prefix, selected) {
  const key = atob(row.key);
  const name = h(
    "span.name",
    {},
    key === prefix
      ? h("i.muted", {}, "(the prefix itself)")
      : visibleBytes(key.slice(prefix.length)),
  );
  const bytes = row.bytes ?? usages.get(row.key)?.bytes;
  const sizeText = h("span.size", {}, bytes == null ? "…" : size(bytes));
  if (row.keys !== undefined) {
    const level = levels.get(key);
    return h(
      "li",
      { "data-id": `${row.key}/` },
      h(
        "button.row",
        { type: "button", "aria-expanded": Boolean(level), onclick: () => toggle(key) },
        name,
        h("span.muted", {}, counted(row.keys, "key")),
        sizeText,
      ),
      level && renderLevel(level, key, selected),
    );
  }
  const isChanged = firstRevision !== null && BigInt(row.revision ?? 0) > firstRevision;
  return h(
    "li",
    { "data-id": row.key },
    h(
      "a.row",
      { href: keyUrl(key), "aria-current": key === selected ? "true" : null },
      isChanged && h("i.changed", { "data-id": row.revision }),
      name,
      row.isLeased && h("span.muted", {}, "leased"),
      sizeText,
    ),
  );
}

/** @param {Level} level @param {Bytes} prefix @param {Bytes} selected */
function renderLevel(level, prefix, selected) {
  const isSearch = level === results;
  return h(
    "div.level",
    {},
    loaded(level.rows, ({ rows, next }) => [
      rows.length === 0 && empty(isSearch ? "No key contains this text." : "No keys."),
      h(
        "ul",
        {},
        rows.map((row) => renderRow(row, prefix, selected)),
      ),
      level.pager.render(next, isSearch ? () => fill(level) : level.load),
    ]),
  );
}

/** Moves through the rows as in a file manager. @param {KeyboardEvent} event */
function navigate(event) {
  const rows = /** @type {HTMLElement[]} */ ([...document.querySelectorAll("#search, .tree .row")]);
  const at = rows.findIndex((row) => row === event.target);
  const expanded = rows[at]?.getAttribute("aria-expanded");
  if (at < 0 || event.altKey || (at === 0 && event.key !== "ArrowDown")) return;
  if (event.key === "ArrowDown") rows[at + 1]?.focus();
  else if (event.key === "ArrowUp") rows[at - 1].focus();
  else if (event.key === (expanded === "true" ? "ArrowLeft" : expanded && "ArrowRight"))
    rows[at].click();
  else if (event.key === "ArrowLeft") {
    /** @type {HTMLElement | null | undefined} */ (
      rows[at].closest(".level")?.closest("li")?.firstChild
    )?.focus();
  } else return;
  event.preventDefault();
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

/** @type {import("./main.js").Page} */
export const keysPage = {
  title: "Keys",

  async refresh(session, path) {
    const [key, now] = [fromPath(path), stamp(session)];
    firstRevision ??= BigInt(session.revision);
    if (levels.size === 0 || key !== openedFor) reveal((openedFor = key));
    const refreshTree = async () => {
      if (results) await repeatSearch(results, now);
      else if (await refreshLevel("", now)) void sumLargePrefixes();
      redraw();
    };
    await Promise.all([refreshTree(), key && refreshKey(key, now)]);
  },

  render(_, path) {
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
          autocapitalize: "none",
          spellcheck: "false",
        }),
        renderLevel(results ?? root, "", key),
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
        ? renderKey(key)
        : h("section.card.value.none", {}, empty("Select a key to see its value and history.")),
    );
  },
};
