// Reads all keys of a folder at one revision, and saves them as `kv-cli export` would.

import { call } from "./api.js";
import { toText } from "./bytes.js";
import { h } from "./dom.js";
import { confirm } from "./widgets.js";

/**
 * @typedef {import("./bytes.js").Bytes} Bytes
 * @typedef {{ key: string, value: string | null, lease: string | null,
 *   isKubernetes: boolean }} Pair The key and the value are in base64.
 * @typedef {{ pairs: Pair[], ttls: Record<string, { grantedMillis: number } | null>,
 *   next: string | null, seen: string }} Page
 * @typedef {(keys: number) => void} Progress It may throw to cancel the reading.
 */

/** The browser may begin to read a download only after the user has chosen where to save it. */
const DOWNLOAD_MILLIS = 300_000;

/**
 * @param {Bytes} prefix @param {Progress} report
 * @param {{ withValues?: boolean, reveal?: boolean }} options
 */
export async function* readPages(prefix, report, options = {}) {
  let position = {};
  let keys = 0;
  for (;;) {
    /** @type {Page} */
    const page = await call("pairs", { prefix: btoa(prefix), ...options, ...position });
    keys += page.pairs.length;
    report(keys);
    yield page;

    if (page.next === null) return;
    position = { from: page.next, seen: page.seen };
  }
}

/** @param {Pair} pair @param {Page["ttls"]} ttls */
function toLine({ key, value, lease }, ttls) {
  const keyText = toText(atob(key));
  const valueText = toText(atob(value ?? ""));
  const record = {
    key: keyText ?? key,
    value: valueText ?? value,
    ...(valueText === null && { encoding: "base64" }),
    ...(keyText === null && { key_encoding: "base64" }),
    ...(lease !== null && { lease, lease_ttl_ms: ttls[lease]?.grantedMillis }),
  };
  return `${JSON.stringify(record)}\n`;
}

/**
 * Downloads a complete export or nothing. Returns the file's name, or null if the user declines.
 * @param {Bytes} prefix @param {Progress} report @returns {Promise<string | null>}
 */
export async function exportFolder(prefix, report, reveal = false) {
  // Unlike strings, blobs can move from the browser's memory to its disk.
  const parts = [];
  for await (const { pairs, ttls } of readPages(prefix, report, { withValues: true, reveal })) {
    if (pairs.some((it) => it.value === null)) {
      const warning = "This folder contains Kubernetes' Secrets. The file will not be encrypted.";
      const agrees = await confirm(warning, "Export with secrets");
      return agrees ? exportFolder(prefix, report, true) : null;
    }
    parts.push(new Blob([pairs.map((it) => toLine(it, ttls)).join("")]));
  }

  const words = toText(prefix)?.match(/[\p{L}\p{N}]+/gu) ?? ["keys"];
  const name = `${words.join("-").slice(0, 60)}.jsonl`;
  const href = URL.createObjectURL(new Blob(parts, { type: "application/jsonl" }));
  /** @type {HTMLElement} */ (h("a", { href, download: name })).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_MILLIS);
  return name;
}
