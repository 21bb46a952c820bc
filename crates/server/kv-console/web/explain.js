// Says in sentences what a node has done in one step of Raft, and why.

import { list } from "./format.js";

/**
 * @typedef {{ kind: string, from: string, to: string, term: number, ok?: boolean, index?: number,
 *   count?: number }} Message
 * @typedef {{ kind: string, node?: string, verdict?: string, index?: number,
 *   cause?: string }} Decision
 * @typedef {{ index: number, term: number, label: string | null }} Entry
 * @typedef {{ role: string, term: number, vote: string | null, leader: string | null,
 *   voters: number, commit: number, last: number, log: Entry[],
 *   matched: Record<string, number> }} State
 * @typedef {{ lengthMillis: number, suspected: string | null }} Timer
 * @typedef {{ at: number, isFirst: boolean, received: Message[], dropped: Message[],
 *   sent: Message[], events: Decision[], state: State, timer?: Timer | null,
 *   timerMillis: number }} Step `timerMillis` is what remains of the election timer.
 */

/** @type {Record<string, string>} */
const REFUSALS = {
  "log-behind": "its own log is more up to date, and a leader must have every committed entry",
  "already-voted": "it has already voted in this term, and each node has one vote per term",
  "leader-alive": "it still hears from a leader",
  "old-term": "its own term is at least as recent",
  recovering: "it has lost log entries, and does not vote until it has them again",
};

/** Why a node starts an election. @type {Record<string, string>} */
const CAUSES = {
  timer: "has heard from no leader for a whole election timeout",
  "fast-failover": "starts a fast failover, because its shortened timer has run out",
  start: "has just started and knows no leader, so it does not wait for its timer",
};

/** Returns true for an entry that the cluster writes for itself. @param {Entry["label"]} label */
export function isBookkeeping(label) {
  return ["clock", "cluster id", "feature level", "member details"].includes(label ?? "");
}

/** @param {string[]} ids */
function nodes(ids) {
  const distinct = [...new Set(ids)].sort();
  return `node${distinct.length === 1 ? "" : "s"} ${list(distinct)}`;
}

/** @param {number} first @param {number} last */
function entries(first, last) {
  return first >= last ? `entry ${last}` : `entries ${first} to ${last}`;
}

/** @param {string} node @param {Decision} event @param {State} state */
function decision(node, { kind, node: other, verdict = "", index, cause = "" }, { term, voters }) {
  const refusal = REFUSALS[verdict];
  switch (kind) {
    case "timeout":
      // A node of an earlier release reports no cause.
      return (
        `${node} ${CAUSES[cause] ?? "has no leader"}. It asks the others ` +
        "whether they would vote for it: this pre-vote keeps a lone node from disrupting the cluster."
      );
    case "pre-vote":
      return refusal
        ? `${node} would not vote for node ${other}: ${refusal}.`
        : `${node} would vote for node ${other}: it has no leader either, and no newer log.`;
    case "campaign":
      return (
        `${node} becomes a candidate: it starts term ${term}, votes for itself, and requests ` +
        "the votes of the others."
      );
    case "vote":
      return refusal
        ? `${node} denies node ${other} its vote: ${refusal}.`
        : `${node} votes for node ${other}. It writes the vote to disk first, so that it cannot ` +
            `vote twice in term ${term}, even after a crash.`;
    case "elected":
      return (
        `${node} has a majority of the votes, ${Math.floor(voters / 2) + 1} of ${voters}, and ` +
        `is the leader of term ${term}. It appends a no-op: committing that commits all before it.`
      );
    case "quorum-lost":
      return `${node} has not heard from a majority for an election timeout, and steps down.`;
    case "transfer":
      return `Node ${other} hands its leadership over, so ${node.toLowerCase()} does not wait for a timeout.`;
    case "truncated":
      return (
        `${node} deletes its entries from ${index} on, because they conflict with the ` +
        "leader's. They were never committed, so no client was told that they succeeded."
      );
    default:
      return `${node} was too far behind, and replaces its log up to ${index} with a snapshot.`;
  }
}

/** @param {string} node @param {Step} step @param {State} before */
function leading(node, { received, sent, state }, before) {
  const said = [];
  const replies = received.filter((it) => it.kind === "append-reply");
  const appends = sent.filter((it) => it.kind === "append" && it.count);
  const rejected = replies.filter((it) => !it.ok).map((it) => it.from);
  if (rejected.length > 0) {
    said.push(
      `${node} learns that the log of ${nodes(rejected)} differs, and goes back to find ` +
        "the last entry that they share.",
    );
  }
  if (state.commit > before.commit) {
    said.push(
      `A majority has ${entries(before.commit + 1, state.commit)} on disk, so ` +
        `${node.toLowerCase()} commits. That is final: every future leader will have it too.`,
    );
  } else {
    for (const { from, index } of replies.filter((it) => it.ok)) {
      said.push(`${node} learns that the log of node ${from} matches up to entry ${index}.`);
    }
  }
  if (state.last > before.last && before.role === "leader") {
    const labels = state.log.filter((it) => it.index > before.last).map((it) => it.label);
    const distinct = [...new Set(labels.map((it) => (isBookkeeping(it) ? "bookkeeping" : it)))];
    const label = distinct.length > 3 ? "" : ` (${distinct.join(", ")})`;
    said.push(
      `${node} appends ${entries(before.last + 1, state.last)}${label} to its log. ` +
        "It is not committed until a majority has it.",
    );
  } else if (appends.length > 0 && before.role === "leader") {
    said.push(`${node} sends the missing entries to ${nodes(appends.map((it) => it.to))}.`);
  }
  return said;
}

/** @param {string} node @param {Step} step @param {State} before */
function following(node, { received, sent, state }, before) {
  const said = [];
  if (before.role === "leader" && state.term > before.term) {
    said.push(`${node} sees the later term ${state.term}, and so knows that it has been replaced.`);
  }
  if (state.leader && state.leader !== before.leader) {
    said.push(`${node} follows node ${state.leader}, the leader of term ${state.term}.`);
  }
  const rejection = sent.find((it) => it.kind === "append-reply" && !it.ok);
  const hasNew = state.last !== before.last || state.log.at(-1)?.term !== before.log.at(-1)?.term;
  const append = received.find((it) => it.kind === "append" && it.count);
  if (rejection) {
    said.push(
      `${node} rejects an append: its log does not have the leader's entry ${rejection.index}, ` +
        "which comes right before the new ones.",
    );
  } else if (append && hasNew) {
    const first = Math.min(before.last, append.index ?? 0) + 1;
    said.push(`${node} writes ${entries(first, state.last)} to its disk, and then acknowledges.`);
  }
  if (state.commit > before.commit) {
    said.push(
      `${node} learns that the leader has committed ` +
        `${entries(before.commit + 1, state.commit)}, and applies it.`,
    );
  }
  return said;
}

/** @param {string} node @param {Step} step @param {Step | undefined} previous */
function suspicion(node, { timer, state }, previous) {
  // Each failed attempt to connect repeats the suspicion, also during the election.
  if (!timer?.suspected || !state.leader || previous?.timer?.suspected) return [];
  return [
    `${node} finds the port of its leader, node ${timer.suspected}, closed. The leader's ` +
      `process has probably died, so ${node.toLowerCase()} shortens its election timer.`,
  ];
}

/**
 * Returns the sentences for the step of a node that follows `previous`. Routine has none.
 * @param {string} id @param {Step} step @param {Step | undefined} previous
 */
export function explain(id, step, previous) {
  const node = `Node ${id}`;
  if (step.isFirst) {
    const log = step.state.last > 0 ? "the log, term and vote from its disk" : "an empty log";
    return [`${node} starts as a follower with ${log}, and waits to hear from a leader.`];
  }
  const details = step.state.role === "leader" ? leading : following;
  return [
    ...suspicion(node, step, previous),
    ...step.events.map((event) => decision(node, event, step.state)),
    ...details(node, step, (previous ?? step).state),
  ];
}

/** Returns a sentence for messages that have changed nothing. @param {Message[]} messages */
export function routine(messages) {
  const heartbeats = messages.filter((it) => it.kind === "heartbeat");
  if (heartbeats.length === 0) return null;
  return (
    `Node ${heartbeats[0].from} sends heartbeats. Each one restarts the election timer of a ` +
    "follower: the ring around it."
  );
}
