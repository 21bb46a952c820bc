// The controls of a demo, which lie on the picture of its nodes.
//
// Every button always exists, in one place and with one meaning, and is disabled while it does not
// apply. So a second click, or a node that changes just before a click, never does something else.

import { Status, call, hasStatus } from "./api.js";
import { h } from "./dom.js";
import { act, button } from "./widgets.js";

/** @typedef {import("./members.js").Member} Member */

/** The nodes that a demo has started. It has no control over one that has joined them. */
const NODES = ["1", "2", "3"];

/** @param {string} command */
async function send(command) {
  /** @returns {Promise<{ message: string }>} */
  const attempt = () => call("demo", { command });
  // The command may have stopped the node that carried it.
  const { message } = await attempt().catch((error) => {
    if (hasStatus(error, Status.lost) && !command.startsWith("write")) return attempt();
    throw error;
  });
  return message.replace(/^./, (first) => first.toUpperCase());
}

/** @param {string} label @param {string} command @param {boolean} applies */
function control(label, command, applies, isPrimary = false) {
  const attributes = { disabled: !applies, class: applies && isPrimary && "primary" };
  return button(label, () => act(() => send(command)), attributes);
}

/** @param {Member[]} members */
export function renderControls(members) {
  const own = members.filter((it) => NODES.includes(it.id));
  // The last node serves this page.
  const mayStop = own.filter((it) => it.status).length > 1;
  const isPartitioned = own.some((it) => it.isCutOff);
  const group = (/** @type {Member} */ { id, status, isCutOff }) =>
    h(
      "div",
      { role: "group", "aria-label": `Controls of node ${id}`, "data-id": id },
      h("b", {}, id),
      control("Stop", `stop ${id}`, status !== null && mayStop),
      control("Restart", `start ${id}`, status === null),
      control("Partition", `partition ${id}`, !isCutOff),
      control("Write", `write ${id}`, status?.role === "leader", true),
    );
  return h(
    "div.controls",
    { class: members.length === NODES.length && "triangle" },
    own.map(group),
    control("Heal", "heal", isPartitioned, true),
  );
}
