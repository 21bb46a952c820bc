// The cluster page: throughput, latency, and a card for each member.

import { Resource, Status, call, hasStatus } from "./api.js";
import { h } from "./dom.js";
import { count, counted, duration, size } from "./format.js";
import { followSteps, renderRaft } from "./raft.js";
import { act, badge, button, loaded, visible } from "./widgets.js";

/**
 * @typedef {import("./api.js").Session} Session
 * @typedef {Record<string, number>} Metrics
 * @typedef {object} Member
 * @property {string} id
 * @property {string | null} name
 * @property {string} raftAddress
 * @property {string | null} clientAddress
 * @property {boolean} isLearner
 * @property {string | null} error
 * @property {{ role: string, term: number, commit: number, applied: number, last: number,
 *   version: string, disk: string } | null} status
 * @property {Metrics | null} metrics
 * @typedef {Map<number, number>} Histogram The number of durations up to each limit in seconds.
 * @typedef {{ writes: Histogram, reads: Histogram, seconds: number }} Interval
 */

/** The intervals in a chart, and those from which a latency is computed. */
const [CHART_INTERVALS, LATENCY_INTERVALS] = [60, 10];

/** @type {Resource<{ members: Member[] }>} */
const cluster = new Resource("cluster");
/** @type {{ at: number, members: Member[] } | null} */
let previous = null;
/** @type {Interval[]} */
let intervals = [];
/** In a demo, the nodes that are cut off. @type {string[]} */
let partitioned = [];

/**
 * Adds what a node has counted since an earlier sample.
 * @param {Histogram} sum @param {RegExp} series @param {Metrics} now @param {Metrics} before
 */
function addBuckets(sum, series, now, before = {}) {
  for (const [name, value] of Object.entries(now)) {
    const limit = series.test(name) && /le="([^"]+)"/.exec(name)?.[1];
    if (!limit) continue;
    const seconds = limit === "+Inf" ? Infinity : Number(limit);
    // After a restart, a counter begins again.
    sum.set(seconds, (sum.get(seconds) ?? 0) + Math.max(0, value - (before[name] ?? 0)));
  }
  return sum;
}

/** Returns the 99th percentile in milliseconds, or null without data. @param {Histogram[]} all */
function p99(all) {
  const upTo = (/** @type {number} */ limit) =>
    all.reduce((sum, it) => sum + (it.get(limit) ?? 0), 0);
  const wanted = 0.99 * upTo(Infinity);
  const limits = [...new Set(all.flatMap((it) => [...it.keys()]))].sort((a, b) => a - b);
  const at = limits.findIndex((limit) => upTo(limit) >= wanted);
  if (wanted === 0 || at < 0) return null;
  const [low, high] = [limits[at - 1] ?? 0, limits[at]];
  const part = (wanted - upTo(low)) / (upTo(high) - upTo(low));
  return 1000 * (high === Infinity ? low : low + part * (high - low));
}

/** @param {Member[]} members */
function sample(members) {
  const at = performance.now();
  // After a pause, one interval would average over all of it.
  if (previous === null || at - previous.at > 10_000) intervals = [];
  else {
    const interval = { writes: new Map(), reads: new Map(), seconds: (at - previous.at) / 1000 };
    for (const { id, metrics } of members) {
      const before = previous.members.find((it) => it.id === id)?.metrics;
      if (!metrics || !before) continue;
      addBuckets(interval.writes, /operation="(put|delete|transaction)"/, metrics, before);
      addBuckets(interval.reads, /operation="range"/, metrics, before);
    }
    intervals = [...intervals.slice(1 - CHART_INTERVALS), interval];
  }
  previous = { at, members };
}

/** @param {string} label @param {(number | null)[]} series @param {(value: number) => string} format */
function tile(label, series, format) {
  const top = Math.max(...series.map((it) => it ?? 0)) || 1;
  const width = Math.max(1, series.length - 1);
  const points = series.map((it, at) => `${at},${29 - (27 * (it ?? 0)) / top}`).join(" ");
  const latest = series.at(-1);
  const viewBox = `0 0 ${width} 30`;
  return h(
    "div.card.tile",
    {},
    h("span.muted", {}, label),
    h("strong", {}, latest == null ? "–" : format(latest)),
    h(
      "svg",
      { viewBox, preserveAspectRatio: "none", "aria-hidden": true },
      h("polygon", { points: `0,30 ${points} ${width},30` }),
      h("polyline", { points }),
    ),
  );
}

function tiles() {
  const rate = (/** @type {"writes" | "reads"} */ kind) =>
    intervals.map((it) => (it[kind].get(Infinity) ?? 0) / it.seconds);
  const latency = (/** @type {"writes" | "reads"} */ kind) =>
    intervals.map((_, at) =>
      p99(intervals.slice(Math.max(0, at + 1 - LATENCY_INTERVALS), at + 1).map((it) => it[kind])),
    );
  return h(
    "section.tiles",
    { "aria-label": "Throughput and latency" },
    tile("Writes per second", rate("writes"), count),
    tile("Write latency, p99", latency("writes"), duration),
    tile("Reads per second", rate("reads"), count),
    tile("Read latency, p99", latency("reads"), duration),
  );
}

/** A leader that is cut off does not know of its successor yet. @param {Member[]} members */
function findLeader(members) {
  const leaders = members.filter((it) => it.status?.role === "leader");
  return leaders.sort((a, b) => (b.status?.term ?? 0) - (a.status?.term ?? 0)).at(0);
}

/** @param {Member[]} members @param {Member | undefined} leader */
function headline(members, leader) {
  const up = members.filter((it) => it.status && !partitioned.includes(it.id)).length;
  const { kv_store_keys: keys, kv_store_revision: revision } = leader?.metrics ?? {};
  const [state, tone] = !leader
    ? ["No leader", "bad"]
    : up < members.length
      ? ["Degraded", "warn"]
      : ["Available", "good"];
  return h(
    "div.headline",
    {},
    h("h1", {}, "Cluster"),
    badge(state, tone),
    h(
      "p.muted",
      {},
      [
        `${up} of ${counted(members.length, "node")} up`,
        leader
          ? `node ${leader.id} leads in term ${leader.status?.term}`
          : "writes wait for an election",
        keys != null && `${counted(keys, "key")} at revision ${count(revision)}`,
      ]
        .filter(Boolean)
        .join(" · "),
    ),
  );
}

/** Sends a command to the demo. @param {string} command */
async function control(command) {
  /** @returns {Promise<{ message: string, partitioned: string[] }>} */
  const send = () => call("demo", { command });
  // The command may have stopped the node that carried it.
  const response = await send().catch((error) => {
    if (hasStatus(error, Status.lost) && !command.startsWith("write")) return send();
    throw error;
  });
  partitioned = response.partitioned;
  return response.message.replace(/^./, (first) => first.toUpperCase());
}

/** @param {Member} member @param {Member[]} members */
function demoControls({ id, status }, members) {
  const command = (/** @type {string} */ text) => () => act(() => control(text));
  // The last node serves this page.
  const isLast = members.filter((it) => it.status).length === 1;
  const isCutOff = partitioned.includes(id);
  return h(
    "div.actions",
    {},
    status
      ? button("Stop", command(`stop ${id}`), { "data-id": "power", disabled: isLast })
      : button("Restart", command(`start ${id}`), { "data-id": "power" }),
    button(isCutOff ? "Heal" : "Partition", command(isCutOff ? "heal" : `partition ${id}`), {
      "data-id": "network",
    }),
    status?.role === "leader" && button("Write", command(`write ${id}`), { class: "primary" }),
  );
}

/** @param {Member} member @param {Member[]} members @param {Session} session */
function card(member, members, session) {
  const { id, name, status, metrics } = member;
  const commit = Math.max(...members.map((it) => it.status?.commit ?? 0));
  const role = !status ? "down" : member.isLearner ? "learner" : status.role;
  const sync = metrics && p99([addBuckets(new Map(), /^kv_log_sync/, metrics)]);
  const { kv_store_size_bytes: state = 0, kv_log_size_bytes: log = 0 } = metrics ?? {};
  const free = metrics?.kv_disk_free_bytes;
  const facts =
    status &&
    [
      ["Term", count(status.term)],
      ["Commit index", count(status.commit)],
      ["Lag", counted(Math.max(0, commit - status.applied), "entry", "entries")],
      metrics && ["Disk", `${size(state + log)}${free == null ? "" : `, ${size(free)} free`}`],
      sync != null && ["Disk sync, p99", duration(sync)],
    ].filter((it) => Array.isArray(it));
  return h(
    "article.card.member",
    { "data-id": id, class: role, "aria-label": `Node ${id}` },
    h(
      "h2",
      {},
      name ? visible(name) : `Node ${id}`,
      badge(role, role),
      partitioned.includes(id) && badge("cut off", "warn"),
      status && status.disk !== "fine" && badge(`disk ${status.disk}`, "bad"),
    ),
    session.isDemo && session.isRoot && demoControls(member, members),
    h("p.muted.mono", {}, visible(member.clientAddress ?? member.raftAddress)),
    facts
      ? h(
          "dl",
          {},
          facts.map(([label, value]) => [h("dt", {}, label), h("dd", {}, value)]),
        )
      : h("p.reason", {}, visible(`No response: ${member.error}`)),
  );
}

/** @type {import("./main.js").Page} */
export const clusterPage = {
  title: "Cluster",

  async refresh(session) {
    if (session.isPaced && session.isRoot) followSteps();
    // Without a command, this only asks: the prompt can partition nodes too.
    if (session.isDemo && session.isRoot) await control("").catch(() => null);
    if ((await cluster.load()) && cluster.value) sample(cluster.value.members);
  },

  render(session) {
    return loaded(cluster, ({ members }) => {
      const cards = h(
        "section.members",
        { "aria-label": "Members", "data-id": "members" },
        members.map((it) => card(it, members, session)),
      );
      return [
        headline(members, findLeader(members)),
        session.isPaced && session.isRoot
          ? [renderRaft(partitioned), cards, tiles()]
          : [tiles(), cards],
        session.isDemo &&
          !session.isPaced &&
          h(
            "p.empty",
            {},
            "To see each vote, append and commit as it happens, run ",
            h("code", {}, "kv-server demo --timing-mode demo"),
            ".",
          ),
      ];
    });
  },
};
