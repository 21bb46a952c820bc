// Shows the ends of the nodes' logs side by side.
//
// Consecutive internal entries, such as the feature level and the lease clock, share one row.

import { h } from "./dom.js";
import { isBookkeeping } from "./explain.js";
import { visible } from "./widgets.js";

/**
 * @typedef {import("./explain.js").State} State
 * @typedef {{ term: number, label: string, status: string }} Cell
 * @typedef {{ first: number, last: number, cells: (Cell | null)[] }} Row
 */

const ROWS = 8;
const BOOKKEEPING = "bookkeeping";

/**
 * Returns a row for each index, with a cell for each node. Consecutive bookkeeping entries share a
 * row, as long as that hides no difference in their terms or in what is committed.
 * @param {State[]} states
 */
export function logRows(states) {
  const known = states.flatMap((it) => it.log);
  const cell = (/** @type {State} */ state, /** @type {number} */ index) => {
    const term = state.log.find((it) => it.index === index)?.term;
    if (term === undefined) return null;
    // Entries with the same index and term are the same on all nodes.
    const label = known.find((it) => it.index === index && it.term === term && it.label)?.label;
    const status = index <= state.commit ? "committed" : "uncommitted";
    return { term, label: isBookkeeping(label ?? null) ? BOOKKEEPING : (label ?? ""), status };
  };
  // A step has only the end of its log. Before that, an empty cell would claim a missing entry.
  const start = Math.max(1, ...states.map((it) => it.log[0]?.index ?? 1));
  const end = Math.max(0, ...states.map((it) => it.last));
  /** @type {Row[]} */
  const rows = [];
  for (let index = start; index <= end || rows.length < ROWS; index++) {
    const [cells, above] = [states.map((it) => cell(it, index)), rows.at(-1)];
    const folds = cells.some(Boolean) && cells.every((it) => !it || it.label === BOOKKEEPING);
    if (folds && above && JSON.stringify(above.cells) === JSON.stringify(cells)) above.last = index;
    else rows.push({ first: index, last: index, cells });
  }
  return rows.slice(-ROWS);
}

/** @param {Cell} cell @param {number} count */
function entry({ term, label, status }, count) {
  return h(
    "div.entry",
    {
      "data-id": term,
      class: `${status} term${term % 5} ${label === BOOKKEEPING ? BOOKKEEPING : ""}`,
      title: status,
    },
    h("b", {}, `T${term}`),
    visible(count > 1 ? `${label} ×${count}` : label),
  );
}

/** @param {Map<string, { state: State, isDown?: boolean }>} nodes */
export function renderLogs(nodes) {
  const columns = [...nodes].sort(([a], [b]) => (a < b ? -1 : 1));
  const row = (/** @type {Row} */ { first, last, cells }) =>
    h(
      "tr",
      { "data-id": first },
      h("th", { scope: "row" }, first === last ? first : `${first}–${last}`),
      cells.map((it, at) =>
        h(
          "td",
          { class: it && columns[at][1].isDown && "down" },
          it && entry(it, last - first + 1),
        ),
      ),
    );
  const names = columns.map(([id]) => h("th", { scope: "col" }, `Node ${id}`));
  return h(
    "table.logs",
    { "aria-label": "Logs" },
    h("thead", {}, h("tr", {}, h("th", {}, "Log"), names)),
    h("tbody", {}, logRows(columns.map(([, it]) => it.state)).map(row)),
  );
}
