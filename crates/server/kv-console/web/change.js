// One key's change, as the timeline and the preview of an undo show it.

import { call } from "./api.js";
import { renderDiff } from "./diff.js";
import { h, redraw } from "./dom.js";
import { badge, button, explain, keyLink, notify } from "./widgets.js";

/**
 * @typedef {object} KeyChange
 * @property {string} key In base64.
 * @property {"created" | "changed" | "deleted"} kind
 * @property {boolean} isKubernetes
 * @property {import("./diff.js").Diff | null} diff The node compares only the first keys unasked.
 */

const TONES = { created: "good", changed: "accent", deleted: "bad" };

/** The diffs with secrets, until the user navigates. @type {Map<KeyChange, KeyChange["diff"]>} */
const revealed = new Map();
addEventListener("hashchange", () => revealed.clear());

/**
 * @param {KeyChange} change
 * @param {{ from: string, to: string }} revisions
 * @param {string} label
 */
export function renderKeyChange(change, revisions, label = change.kind) {
  const compare = (/** @type {boolean} */ reveal) => async () => {
    try {
      const diff = await call("compare", { key: change.key, ...revisions, reveal });
      if (reveal) revealed.set(change, diff);
      else change.diff = diff;
      redraw();
    } catch (error) {
      notify(explain(error), true);
    }
  };
  return h(
    "div.change",
    { "data-id": change.key },
    h(
      "div.facts",
      {},
      badge(label, TONES[change.kind]),
      keyLink(atob(change.key)),
      !change.diff && button("Compare", compare(false), { class: "quiet" }),
    ),
    change.diff && renderDiff(revealed.get(change) ?? change.diff, compare(true)),
  );
}
