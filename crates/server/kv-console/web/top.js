// The top page: the busiest keys, prefixes and clients.

import { Resource } from "./api.js";
import { fromPath } from "./bytes.js";
import { h } from "./dom.js";
import { count, duration, size } from "./format.js";
import { prefixFilter, prefixUrl } from "./prefix.js";
import { button, empty, loaded, table, visible, visibleBytes } from "./widgets.js";

/**
 * @typedef {{ reads: number, writes: number, bytes: number, changes: number, watches: number,
 *   grownKeys: number, grownBytes: number }} Counts The first four are per second.
 * @typedef {{ key: string, counts: Counts, fields: string[] }} KeyRow
 * @typedef {{ user: string | null, host: string | null, port: number | null,
 *   counts: Counts }} ClientRow
 * @typedef {{ millis: number, isEstimate: boolean, missing: { node: string, reason: string }[],
 *   total: Counts, clients: ClientRow[], prefixes: KeyRow[], keys: KeyRow[] }} Ranking
 */

const REFRESH_MILLIS = 2500;

/** So that all three tables fit on one screen. */
const FIRST_ROWS = 4;

const ORDERS = {
  requests: "Requests",
  bytes: "Bytes",
  watches: "Watches",
  changes: "Changes",
  growth: "Growth",
};
const WINDOWS = { 60: "Last minute", 3600: "Last hour" };

const choice = { order: "requests", seconds: "60" };

/** @type {Set<string>} The tables that show all their rows. */
const expanded = new Set();

/** @type {Resource<Ranking>} */
let ranking = new Resource("top");
let last = { request: "", at: 0 };

/** @param {number} value */
function rate(value) {
  if (value === 0) return "–";
  if (value < 0.01) return "<0.01";
  return value < 10 ? String(Number(value.toFixed(2))) : count(value);
}

/** @param {number} value @param {(value: number) => string} format */
function signed(value, format) {
  return Math.round(value) === 0 ? null : `${value < 0 ? "−" : "+"}${format(Math.abs(value))}`;
}

/** @param {Counts} counts */
function traffic({ reads, writes, bytes, watches }) {
  return [rate(reads), rate(writes), bytes < 0.5 ? "–" : size(bytes), rate(watches)];
}

/** @param {Counts} counts */
function churn({ changes, grownKeys, grownBytes }) {
  const keys = signed(grownKeys, (it) => `${count(it)} ${Math.round(it) === 1 ? "key" : "keys"}`);
  return [rate(changes), [signed(grownBytes, size), keys].filter(Boolean).join(", ") || "–"];
}

const TRAFFIC = ["Reads/s", "Writes/s", "Bytes/s", "Watches"];
const CHURN = ["Changes/s", "Growth"];

/** @param {string} title @param {string[]} columns @param {Parameters<typeof table>[1]} rows */
function section(title, columns, rows) {
  const isExpanded = expanded.has(title);
  const toggle = () => {
    if (!expanded.delete(title)) expanded.add(title);
    dispatchEvent(new HashChangeEvent("hashchange"));
  };
  return h(
    "section.card.ranks",
    { "aria-label": title, "data-id": title },
    h(
      "div.headline",
      {},
      h("h2", {}, title),
      rows.length > FIRST_ROWS && button(isExpanded ? "Fewer" : "More", toggle),
    ),
    rows.length === 0
      ? empty("None stands out.")
      : table(columns, isExpanded ? rows : rows.slice(0, FIRST_ROWS)),
  );
}

/** @param {KeyRow} row @param {string} page Where its link leads. */
function keyRow({ key, counts, fields }, page) {
  const bytes = atob(key);
  const name = [
    h(
      "a.mono",
      { href: prefixUrl(page, bytes) },
      bytes ? visibleBytes(bytes) : "(across prefixes)",
    ),
    fields.length > 0 &&
      h("p.muted", {}, "Last changed: ", h("code", {}, visible(fields.join(", ")))),
  ];
  return { id: key, cells: [name, ...traffic(counts), ...churn(counts)] };
}

/** @param {ClientRow} row */
function clientRow({ user, host, port, counts }) {
  const name = [
    user !== null && [h("b", {}, visible(user)), " at "],
    host === null ? "Other clients" : h("span.mono", {}, host),
    port ? h("span.muted", {}, ` (busiest port ${port})`) : null,
  ];
  return { id: `${host} ${user}`, cells: [name, ...traffic(counts)] };
}

/** @param {Ranking} ranking @param {boolean} isRoot */
function renderRanking({ millis, isEstimate, missing, total, clients, prefixes, keys }, isRoot) {
  const [requests, bytes] = [total.reads + total.writes, size(total.bytes)];
  return [
    missing.map(({ node, reason }) =>
      h("p.notice.warn", {}, visible(`The clients of node ${node} are missing: ${reason}.`)),
    ),
    h(
      "p.muted",
      {},
      `${requests ? rate(requests) : 0} requests and ${bytes} a second in the last ${duration(millis)}`,
      isEstimate ? ", estimated from a sample." : ".",
      !isRoot && " You see your own requests, and the keys that you may read.",
    ),
    section(
      "Keys",
      ["Key", ...TRAFFIC, ...CHURN],
      keys.map((it) => keyRow(it, "changes")),
    ),
    section(
      "Prefixes",
      ["Prefix", ...TRAFFIC, ...CHURN],
      prefixes.map((it) => keyRow(it, "top")),
    ),
    section("Clients", ["Client", ...TRAFFIC], clients.map(clientRow)),
  ];
}

/** @param {"order" | "seconds"} name @param {string} label @param {Record<string, string>} all */
function chooser(name, label, all) {
  const choose = (/** @type {string} */ value) => () => {
    choice[name] = value;
    dispatchEvent(new HashChangeEvent("hashchange"));
  };
  return h(
    "div.choices",
    { role: "group", "aria-label": label },
    Object.entries(all).map(([value, text]) =>
      button(text, choose(value), { "aria-pressed": choice[name] === value }),
    ),
  );
}

/** @type {import("./main.js").Page} */
export const topPage = {
  title: "Top",

  async refresh({ authChanges }, path) {
    const request = { prefix: btoa(fromPath(path)), order: choice.order, seconds: +choice.seconds };
    const text = JSON.stringify([request, authChanges]);
    // Rows must not swap places under the pointer.
    const isPointedAt = document.querySelector(".ranks a:hover") !== null;
    if (text !== last.request) ranking = new Resource("top");
    else if (isPointedAt || Date.now() - last.at < REFRESH_MILLIS) return;
    last = { request: text, at: Date.now() };
    await ranking.load(request);
  },

  render({ isRoot }, path) {
    const prefix = fromPath(path);
    return [
      h(
        "section.card",
        {},
        h(
          "div.headline",
          {},
          h("h1", {}, "Top"),
          h("a", { href: prefixUrl("changes", prefix) }, "What has changed?"),
        ),
        h(
          "div.bar",
          {},
          prefixFilter("top", prefix),
          h(
            "div.actions",
            {},
            chooser("order", "Rank by", ORDERS),
            chooser("seconds", "Time", WINDOWS),
          ),
        ),
      ),
      loaded(ranking, (it) => renderRanking(it, isRoot)),
    ];
  },
};
