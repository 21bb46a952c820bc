// Shows how a value has changed. The node compares, in `src/diff.rs`.

import { h } from "./dom.js";
import { button, visible, visiblePart, visiblePath } from "./widgets.js";

/**
 * @typedef {["same" | "changed" | "note", string]} Part A note stands for text that is left out.
 * @typedef {{ sign: string, path: string | null, parts: Part[] }} Line
 * @typedef {object} Diff
 * @property {Line[]} lines
 * @property {string[]} notes What the lines leave out, in sentences.
 * @property {boolean} hasHidden Whether the node has kept secrets back.
 */

/** @param {Line} line */
function renderLine({ sign, path, parts }) {
  // A line that has changed as a whole has its colour already.
  const isMixed = parts.some(([kind]) => kind === "same");
  const renderPart = (/** @type {Part} */ [kind, text], /** @type {number} */ at) => {
    if (kind === "note") return h("i.omitted", {}, text);
    const isMarked = kind === "changed" && isMixed;
    const content = visiblePart(text, isMarked || at === parts.length - 1);
    return isMarked ? h("mark", {}, content) : content;
  };
  return h(
    sign === "+" ? "ins" : sign === "-" ? "del" : "span",
    { "data-sign": sign },
    path && [visiblePath(path), ": "],
    parts.map(renderPart),
  );
}

/**
 * @param {Diff} diff
 * @param {() => unknown} onReveal Called when the user asks to see the hidden secrets.
 */
export function renderDiff({ lines, notes, hasHidden }, onReveal) {
  return h(
    "div.comparison",
    {},
    lines.length > 0 && h("pre.diff", { tabindex: 0 }, lines.map(renderLine)),
    (notes.length > 0 || hasHidden) &&
      h(
        "div.bar",
        {},
        h("p.muted", {}, visible(notes.join(" "))),
        hasHidden && button("Show secrets", onReveal),
      ),
  );
}
