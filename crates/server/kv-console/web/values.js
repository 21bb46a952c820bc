// The short values on a folder's page. They may be secrets, so they are read only on request.

import { call } from "./api.js";
import { toText } from "./bytes.js";
import { h, redraw } from "./dom.js";
import { explain, notify, visible } from "./widgets.js";

/** @typedef {import("./level.js").Row} Row */

const MAX_BYTES = 200;

/** @param {Row} row */
function isShort({ keys, bytes }) {
  return keys === undefined && bytes !== null && bytes <= MAX_BYTES;
}

/** @param {Row} row */
function versionOf({ key, revision }) {
  return `${revision} ${key}`;
}

export class Values {
  isShown = false;
  /** In base64, or null for a Secret of Kubernetes. @type {Map<string, string | null>} */
  #known = new Map();
  #loads = 0;

  hide() {
    this.isShown = false;
    this.#known.clear();
    this.#loads++;
  }

  /** Reads the values that have changed, and forgets those of other rows. @param {Row[]} rows */
  async load(rows) {
    if (!this.isShown) return;
    const number = ++this.#loads;
    const versions = new Set(rows.map(versionOf));
    this.#known = new Map([...this.#known].filter(([version]) => versions.has(version)));

    try {
      for (const row of rows.filter((it) => isShort(it) && !this.#known.has(versionOf(it)))) {
        /** @type {{ pair: { value: string | null, bytes: number } | null }} */
        const { pair } = await call("get", { key: row.key });
        if (number !== this.#loads) return;
        if (pair && pair.bytes <= MAX_BYTES) this.#known.set(versionOf(row), pair.value);
        redraw();
      }
    } catch (error) {
      notify(explain(error), true);
    }
  }

  /** @param {Row} row */
  render(row) {
    if (!this.isShown || row.keys !== undefined) return null;
    const remark = (/** @type {string} */ text) => h("i.short-value.muted", {}, `(${text})`);
    if (!isShort(row)) return remark("long");

    const value = this.#known.get(versionOf(row));
    if (value === undefined) return h("span.short-value.muted", {}, "…");
    if (value === null) return remark("secret");

    const text = toText(atob(value));
    if (text === null) return remark("binary");
    return text === "" ? remark("empty") : h("span.short-value", {}, visible(text));
  }
}
