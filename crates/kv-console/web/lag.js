// Warns if the node that serves the page is behind the leader.

import { call } from "./api.js";
import { h } from "./dom.js";
import { counted } from "./format.js";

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
