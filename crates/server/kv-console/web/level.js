// One level of keys and folders, which the tree and a folder's page both list.

import { Resource } from "./api.js";
import { h } from "./dom.js";
import { counted, size } from "./format.js";
import { Pager, folderUrl, keyUrl, visibleBytes } from "./widgets.js";

/**
 * @typedef {import("./bytes.js").Bytes} Bytes
 * @typedef {{ key: string, bytes: number | null, keys?: number, revision?: string,
 *   isLeased?: boolean }} Row A key, or a prefix with its number of `keys`.
 * @typedef {{ rows: Row[], next: string | null, keys?: number }} Rows
 */

/** A page of a level, or of the results of a search. */
export class Level {
  /** @type {Pager<string>} */
  pager = new Pager();
  /** The state of the store for which it was loaded. */
  stamp = "";
  #latest = Promise.resolve(false);

  /** @param {string} name @param {object} request */
  constructor(name, request) {
    /** @type {Resource<Rows>} */
    this.rows = new Resource(name);
    this.request = request;
  }

  /** If a later request replaces this one, waits for that. @returns {Promise<boolean>} */
  load = () => {
    const request = this.rows.load({ ...this.request, from: this.pager.current });
    /** @type {Promise<boolean>} */
    const own = request.then((isLoaded) => (this.#latest === own ? isLoaded : this.#latest));
    this.#latest = own;
    return own;
  };

  /** Turns to a page with this key or folder, in at most two calls. @param {Bytes} child */
  async turnTo(child) {
    const isShown = () => this.rows.value?.rows.some((it) => atob(it.key) === child);
    if (isShown()) return;

    this.pager.cursors = [];
    await this.load();
    const last = this.rows.value?.next && this.rows.value.rows.at(-1);
    if (!last || child <= atob(last.key)) return;

    this.pager.cursors = [btoa(child)];
    await this.load();
  }
}

/**
 * Returns the folders above a key, outermost first. A folder is the last of its own list. As on the
 * server, a leading slash makes no level.
 * @param {Bytes} key
 */
export function foldersOf(key) {
  const folders = [];
  for (let at = key.indexOf("/", 1); at >= 0; at = key.indexOf("/", at + 2)) {
    folders.push(key.slice(0, at + 1));
  }
  return folders;
}

/** @param {Row} row */
export function rowUrl({ key, keys }) {
  return keys === undefined ? keyUrl(atob(key)) : folderUrl(atob(key));
}

/**
 * @param {Row} row @param {Bytes} prefix The part of the name to omit.
 * @param {import("./dom.js").Child} value
 */
export function renderCells({ key, keys, bytes, isLeased }, prefix, value = null) {
  const name = atob(key).slice(prefix.length);
  return [
    h("span.name", {}, name ? visibleBytes(name) : h("i.muted", {}, "(the prefix itself)")),
    value,
    keys !== undefined && h("span.muted", {}, counted(keys, "key")),
    isLeased && h("span.muted", {}, "leased"),
    h("span.size", {}, bytes !== null && size(bytes)),
  ];
}
