// A card for each member of the cluster.

import { call } from "./api.js";
import { h } from "./dom.js";
import { count, counted, duration, size } from "./format.js";
import { act, badge, button, confirm, visible } from "./widgets.js";

/**
 * @typedef {object} Member
 * @property {string} id
 * @property {string | null} name
 * @property {string} raftAddress
 * @property {string | null} clientAddress
 * @property {boolean} isLearner
 * @property {boolean} isCutOff By the demo.
 * @property {string | null} error
 * @property {{ role: string, term: number, commit: number, applied: number, version: string,
 *   disk: string, usedBytes: number | null, freeBytes: number | null,
 *   syncMillis: number | null } | null} status
 */

/** @param {Member} member */
export function roleOf({ status, isLearner }) {
  return !status ? "down" : isLearner ? "learner" : status.role;
}

/** @param {string} id */
async function lead(id) {
  if (!(await confirm(`Transfer leadership to node ${id}? Writes pause briefly.`, "Transfer")))
    return;
  await act(() => call("lead", { to: id }).then(() => `Node ${id} is the leader.`));
}

/** @param {NonNullable<Member["status"]>} status @param {number} committed */
function progress({ term, commit, applied, version, usedBytes, freeBytes, syncMillis }, committed) {
  const free = freeBytes === null ? "" : `, ${size(freeBytes)} free`;
  return {
    Version: version,
    Term: count(term),
    "Commit index": count(commit),
    Lag: counted(Math.max(0, committed - applied), "entry", "entries"),
    Disk: usedBytes === null ? null : size(usedBytes) + free,
    "Disk sync, p99": syncMillis === null ? null : `up to ${duration(syncMillis)}`,
  };
}

/** @param {Member} member @param {number} committed @param {boolean} isRoot */
function card(member, committed, isRoot) {
  const { id, name, status } = member;
  const role = roleOf(member);
  const facts = {
    Id: name ? id : null,
    "Client address": member.clientAddress,
    "Raft address": member.raftAddress,
    ...(status && progress(status, committed)),
  };
  return h(
    "article.card.member",
    { "data-id": id, class: role, "aria-label": `Node ${id}` },
    h(
      "div.bar",
      {},
      h(
        "h2",
        {},
        name ? visible(name) : `Node ${id}`,
        badge(role, role),
        member.isCutOff && badge("cut off", "warn"),
        status && status.disk !== "fine" && badge(`disk ${status.disk}`, "bad"),
      ),
      isRoot && role === "follower" && button("Make leader", () => lead(id)),
    ),
    h(
      "dl",
      {},
      Object.entries(facts).map(
        ([label, value]) => value && [h("dt", {}, label), h("dd", {}, visible(value))],
      ),
    ),
    !status && h("p.reason", {}, visible(`No response: ${member.error}`)),
  );
}

/** @param {Member[]} members @param {boolean} isRoot */
export function renderMembers(members, isRoot) {
  const committed = Math.max(...members.map((it) => it.status?.commit ?? 0));
  return h(
    "section",
    { "aria-label": "Members", "data-id": "members" },
    h(
      "div.members",
      {},
      members.map((it) => card(it, committed, isRoot)),
    ),
    isRoot &&
      h(
        "p.footnote",
        {},
        "To add, replace or remove a member, use ",
        h("code", {}, "kv-cli member"),
        ".",
      ),
  );
}
