// Draws the last hour, with a line for each node. A line has a gap wherever its node has no point.
//
// The number above a graph is the sum of the nodes for writes, reads and errors, and their maximum
// for latency (the 99th percentile) and size. The leader executes all writes, and a transaction
// counts as one. A redirect is no error.

import { h, redraw } from "./dom.js";
import { count, duration, list, size } from "./format.js";
import { button, visible } from "./widgets.js";

/**
 * @typedef {[number, ...(number | null)[]]} Point The time, and a value for each graph.
 * @typedef {{ now: number, stepMillis: number, points: Record<string, Point[] | null> }} Past
 * @typedef {object} Graph
 * @property {string} title
 * @property {(value: number) => string} format
 * @property {(values: number[]) => number} combine Makes one number of those of all nodes.
 * @property {number} [base] The factor between two units, unless it is decimal.
 * @typedef {{ label: string, millis: number, tickMillis: number }} Span
 */

const MINUTE = 60_000;
const COLOURS = 5;

/** @type {Span[]} */
const SPANS = [
  { label: "5 min", millis: 5 * MINUTE, tickMillis: 2 * MINUTE },
  { label: "1 hour", millis: 60 * MINUTE, tickMillis: 20 * MINUTE },
];

/** @type {Graph["combine"]} */
const sum = (values) => values.reduce((a, b) => a + b);
/** @type {Graph["combine"]} */
const max = (values) => Math.max(...values);
/** @type {Graph["format"]} */
const rate = (value) => (value < 10 ? String(Number(value.toFixed(1))) : count(value));

/** In the order of the values of a point. @type {Graph[]} */
const GRAPHS = [
  { title: "Writes per second", format: rate, combine: sum },
  { title: "Reads per second", format: rate, combine: sum },
  { title: "Errors per second", format: rate, combine: sum },
  { title: "Write latency, p99", format: duration, combine: max },
  { title: "Read latency, p99", format: duration, combine: max },
  { title: "Size with history", format: size, combine: max, base: 1024 },
];

/** @type {Span | null} */
let chosen = null;

/**
 * Returns the parts of a line, each as times with their values.
 * @param {Point[]} points @param {number} column @param {number} stepMillis
 */
export function runs(points, column, stepMillis) {
  /** @type {[number, number][][]} */
  const all = [];
  for (const { 0: at, [column]: value } of points) {
    if (value === null) continue;
    const last = all.at(-1);
    if (last && at - last[last.length - 1][0] <= stepMillis) last.push([at, value]);
    else all.push([[at, value]]);
  }
  return all;
}

/** Returns the end of an axis: a round number whose half is round too. @param {number} value */
function ceiling(value, base = 1000) {
  const unit = base ** Math.floor(Math.log(Math.max(1, value)) / Math.log(base));
  const steps = [1, 10, 100].flatMap((power) => [1, 2, 4, 6].map((it) => it * power));
  return unit * (steps.find((it) => it * unit >= value) ?? base);
}

/** @param {Span} span @param {number} now */
function timeAxis({ millis, tickMillis }, now) {
  const ticks = [];
  for (let at = now - (now % tickMillis); at >= now - millis; at -= tickMillis) {
    const x = `${100 * (1 - (now - at) / millis)}%`;
    const label = new Date(at).toLocaleTimeString("en-GB", { timeStyle: "short" });
    ticks.push(
      h("line", { x1: x, x2: x, y2: "100%" }),
      h("text.x", { x, y: "100%", dy: 15 }, label),
    );
  }
  return ticks;
}

/** @param {Graph} graph @param {number} column @param {Past} past @param {Span} span */
function figure({ title, format, combine, base }, column, { now, stepMillis, points }, span) {
  const start = now - span.millis;
  const nodes = Object.values(points).map((all) => (all ?? []).filter(([at]) => at >= start));
  const top = ceiling(max([0, ...nodes.flat().map((point) => point[column] ?? 0)]), base);
  // The nodes make their points up to a second apart, so each one's own latest counts.
  const current = nodes.flatMap((own) => own.slice(-1)).filter(([at]) => now - at < 2 * stepMillis);
  const latest = current.flatMap((point) => point[column] ?? []);
  const place = (/** @type {[number, number]} */ [at, value]) =>
    `${((1000 * (at - start)) / span.millis).toFixed(1)},${(100 * (1 - value / top)).toFixed(1)}`;
  const lines = nodes.map((own, at) =>
    runs(own, column, stepMillis).map((run) =>
      // With its first point twice, a run of one is a dot.
      h("polyline", {
        class: `series${at % COLOURS}`,
        points: [run[0], ...run].map(place).join(" "),
      }),
    ),
  );
  const valueAxis = [0, 0.5, 1].map((part) => {
    const y = `${100 * (1 - part)}%`;
    const label = part === 0 ? "0" : format(part * top).replace(".0 ", " ");
    return [h("line", { x2: "100%", y1: y, y2: y }), h("text.y", { x: -6, y }, label)];
  });
  return h(
    "figure",
    { "aria-label": title },
    h(
      "figcaption",
      {},
      h("span.muted", {}, title),
      h("strong", {}, latest.length > 0 ? format(combine(latest)) : "–"),
    ),
    h(
      "svg",
      { "aria-hidden": true },
      valueAxis,
      timeAxis(span, now),
      h("svg", { viewBox: "0 0 1000 100", preserveAspectRatio: "none" }, lines),
    ),
  );
}

/** @param {Past} past @param {import("./members.js").Member[]} members */
export function renderGraphs(past, members) {
  const ids = Object.keys(past.points);
  const oldest = Math.min(...ids.map((id) => past.points[id]?.[0]?.[0] ?? Infinity));
  // The first minutes of a cluster would be a few pixels of an hour.
  const span = chosen ?? SPANS[past.now - oldest > SPANS[0].millis ? 1 : 0];
  const choice = (/** @type {Span} */ it) => {
    const choose = () => {
      chosen = it;
      redraw();
    };
    return button(it.label, choose, { "aria-pressed": it === span });
  };
  const name = (/** @type {string} */ id) =>
    members.find((it) => it.id === id)?.name || `Node ${id}`;
  const missing = ids.filter((id) => past.points[id] === null).map(name);
  return h(
    "section.card.graphs",
    { "aria-label": "Graphs", "data-id": "graphs" },
    h(
      "div.bar",
      {},
      h("h2", {}, "Requests and size"),
      h(
        "ul.legend",
        {},
        ids.map((id, at) =>
          h("li", {}, h("i", { class: `series${at % COLOURS}` }), visible(name(id))),
        ),
      ),
      h("div.segments", {}, SPANS.map(choice)),
    ),
    h(
      "div.figures",
      {},
      GRAPHS.map((graph, at) => figure(graph, at + 1, past, span)),
    ),
    missing.length > 0 && h("p.footnote", {}, visible(`No data from ${list(missing)}.`)),
  );
}
