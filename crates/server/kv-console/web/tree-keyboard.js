// Operates the tree by keyboard, following the Tree View pattern of WAI-ARIA.

/** @param {ParentNode} within */
function itemsOf(within) {
  return /** @type {HTMLElement[]} */ ([...within.querySelectorAll("[role=treeitem]")]);
}

/** Makes the focused item the only tab stop, or else the selected or first. @param {Element} tree */
export function withTabStop(tree) {
  const items = itemsOf(tree);
  const focused = items.find((it) => it.id === document.activeElement?.id);
  const stop = focused ?? tree.querySelector("[aria-current]") ?? items[0];
  for (const item of items) item.tabIndex = item === stop ? 0 : -1;
  return tree;
}

/** Follows the focus without a redraw, which could remove a row in the middle of a click. */
export function moveTabStop() {
  const tree = document.querySelector("[role=tree]");
  if (tree) withTabStop(tree);
}

/** @param {KeyboardEvent} event */
export function navigate(event) {
  const items = itemsOf(document);
  const at = items.findIndex((it) => it === event.target);
  if (at < 0 || event.altKey || event.ctrlKey || event.metaKey) return;

  const { key } = event;
  const item = items[at];
  const isExpanded = item.getAttribute("aria-expanded") === "true";
  const toggle = /** @type {HTMLElement | null} */ (item.querySelector(".toggle"));
  const parent = item.closest(".level")?.closest("li");

  if (key === "ArrowDown") items[at + 1]?.focus();
  else if (key === "ArrowUp") items[at - 1]?.focus();
  else if (key === "Home") items[0].focus();
  else if (key === "End") items.at(-1)?.focus();
  else if (key === (isExpanded ? "ArrowLeft" : "ArrowRight")) toggle?.click();
  else if (key === "ArrowRight") itemsOf(item.parentElement ?? item)[1]?.focus();
  else if (key === "ArrowLeft") (parent ? itemsOf(parent)[0] : item).focus();
  else if (key === " ") item.click();
  // A slash moves to the search.
  else if (key.length === 1 && key !== "/") {
    const following = [...items.slice(at + 1), ...items.slice(0, at)];
    following.find((it) => it.textContent.toLowerCase().startsWith(key.toLowerCase()))?.focus();
  } else return;
  event.preventDefault();
}
