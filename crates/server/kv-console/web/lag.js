// Warns if the node that serves the page is behind the leader, or a standby behind its source.

import { call } from "./api.js";
import { h } from "./dom.js";
import { counted, duration } from "./format.js";

/** A working mirror stays far below this lag. */
const OUTDATED_MILLIS = 10_000;

/** @type {{ node: string, revisions: number } | null} */
let lag = null;
let isMeasuring = false;

/** On a node that lags, this takes seconds. */
export async function refreshLag() {
  if (isMeasuring) return;
  isMeasuring = true;
  // The page reports a lost node by itself.
  lag = await call("lag").catch(() => null);
  isMeasuring = false;
}

export function renderLag() {
  if (lag === null) return null;
  return h(
    "p.banner.warn",
    { role: "status", "data-id": "lag" },
    `Node ${lag.node} is at least ${counted(lag.revisions, "revision")} behind the leader. `,
    "The keys and changes that you see are outdated.",
  );
}

/** @param {import("./api.js").Session} session */
export function renderStandby({ standby }) {
  if (!standby) return null;

  let warning = null;
  if (standby.isCopying) {
    warning = "It is still copying its source, so the keys that you see are incomplete.";
  } else if (standby.lagMillis > OUTDATED_MILLIS) {
    warning = `It may lack the changes of the last ${duration(standby.lagMillis)}.`;
  }
  return h(
    "p.banner",
    { class: warning ? "warn" : "accent", "data-id": "standby" },
    "This cluster is a read-only standby. ",
    warning ?? "Keys change and leases expire only at its source.",
  );
}
