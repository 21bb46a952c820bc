// The cluster page: the verdict of health, the members, and their recent past.

import { Resource } from "./api.js";
import { renderControls } from "./controls.js";
import { h, redraw } from "./dom.js";
import { count, counted, sentence, time } from "./format.js";
import { renderGraphs } from "./graphs.js";
import { renderMembers } from "./members.js";
import { followSteps, renderRaft, renderRoles } from "./raft.js";
import { badge, empty, loaded, problem, visible } from "./widgets.js";

/**
 * @typedef {import("./members.js").Member} Member
 * @typedef {keyof typeof STATES} State
 * @typedef {{ place: string, problem: string, remedy: string, effect: State }} Finding
 * @typedef {object} Overview
 * @property {State} state
 * @property {string | null} standby
 * @property {Finding[]} findings
 * @property {Finding[]} nearLimits
 * @property {{ id: string, term: number } | null} leader
 * @property {{ keys: number, revision: number } | null} content
 * @property {Member[]} members
 * @typedef {{ at: number, isExact: boolean, kind: string, text: string }} ClusterEvent
 * @typedef {import("./graphs.js").Past & { events: ClusterEvent[] }} Trends
 */

/** The label and the tone of each state. `kv-doctor` decides on it, as for `kv-cli status`. */
const STATES = {
  available: ["Available", "good"],
  degraded: ["Degraded", "warn"],
  rejects_writes: ["Rejects writes", "bad"],
  split: ["Split", "bad"],
  unavailable: ["Unavailable", "bad"],
};

/** The trends are large and change slowly, except for this long after the verdict has changed. */
const TRENDS_MILLIS = 5000;

/** @type {Resource<Overview>} */
const cluster = new Resource("cluster");
/** @type {Resource<Trends>} */
const trends = new Resource("trends");
let verdict = { text: "", since: 0 };
let trendsDueAt = 0;

async function refreshTrends() {
  const now = performance.now();
  const text = JSON.stringify([cluster.value?.leader, cluster.value?.findings.length]);
  if (text !== verdict.text) verdict = { text, since: now };
  const isDue = now >= trendsDueAt || now - verdict.since < TRENDS_MILLIS;
  if (!isDue || trendsDueAt === Infinity) return;
  trendsDueAt = Infinity;
  await trends.load();
  trendsDueAt = now + TRENDS_MILLIS;
  redraw();
}

/** @param {Overview} overview */
function headline({ state, leader, content, members }) {
  const [label, tone] = STATES[state];
  const facts = [
    `${members.filter((it) => it.status).length} of ${counted(members.length, "node")} up`,
    leader ? `node ${leader.id} leads in term ${leader.term}` : "no leader has a quorum",
    content && `${counted(content.keys, "key")} at revision ${count(content.revision)}`,
  ];
  return h(
    "div.headline",
    {},
    h("h1", {}, "Cluster"),
    h("span", { role: "status" }, badge(label, tone)),
    h("p.muted", {}, facts.filter(Boolean).join(" · ")),
  );
}

/** @param {Finding[]} findings */
function reasons(findings) {
  const item = (/** @type {Finding} */ { place, problem, remedy, effect }) =>
    h(
      "li.notice",
      { class: STATES[effect][1] },
      h("b", {}, visible(sentence(place === "cluster" ? problem : `${place}: ${problem}`))),
      h("p", {}, visible(sentence(remedy))),
    );
  return findings.length > 0 && h("ul.findings", { "aria-label": "Problems" }, findings.map(item));
}

function events() {
  const item = (/** @type {ClusterEvent} */ { at, isExact, kind, text }) =>
    h(
      "li",
      { "data-kind": kind },
      h(
        "time",
        { title: !isExact && "A node learned of it at this time. It may have happened earlier." },
        isExact ? "" : "by ",
        time(at),
      ),
      visible(sentence(text)),
    );
  return h(
    "section.card.events",
    { "aria-label": "Recent events", "data-id": "events" },
    h("h2", {}, "Recent events"),
    loaded(trends, ({ events }) =>
      events.length > 0
        ? h("ol", { tabindex: 0 }, events.map(item))
        : empty("No node has reported any."),
    ),
  );
}

/** @type {import("./main.js").Page} */
export const clusterPage = {
  title: "Cluster",

  async refresh(session) {
    if (session.isPaced && session.isRoot) followSteps();
    // Neither waits for the other: a member that hangs delays each by seconds.
    void refreshTrends();
    await cluster.load();
  },

  render({ isDemo, isPaced, isRoot }) {
    if (cluster.value === null) return problem(cluster.error) ?? empty("Loading…");
    const { members, findings, nearLimits, standby } = cluster.value;
    const controls = isDemo && isRoot && renderControls(members);
    const picture =
      isPaced && isRoot
        ? renderRaft(members, controls)
        : controls && renderRoles(members, controls);
    const problems = [problem(cluster.error), reasons([...findings, ...nearLimits])];
    const graphs = trends.value && renderGraphs(trends.value, members);
    const hasEventsAbove = controls && !isPaced;
    return [
      headline(cluster.value),
      standby && h("p.notice.accent", { "data-id": "standby" }, sentence(standby)),
      // What appears above the controls would move another one under the pointer.
      !controls && problems,
      hasEventsAbove ? h("div.beside", { "data-id": "demo" }, picture, events()) : picture,
      controls && problems,
      renderMembers(members, isRoot),
      hasEventsAbove ? graphs : h("div.beside", { "data-id": "past" }, graphs, events()),
    ];
  },
};
