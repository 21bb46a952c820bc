// Builds and updates elements. A string only ever becomes a text node or the value of an attribute,
// and the content security policy forbids the APIs that would parse one as markup.

/**
 * @typedef {Node | string | number | false | null | undefined} Leaf
 * @typedef {Leaf | Children} Child
 * @typedef {{ [at: number]: Child, length: number }} Children
 * @typedef {Record<string, string | number | boolean | null | undefined | Handler>} Attributes
 * @typedef {(event: never) => unknown} Handler
 */

const SVG_TAGS = new Set(["svg", "g", "circle", "line", "polyline", "polygon", "text"]);
const EVENTS = ["onclick", "oninput", "onkeydown", "onsubmit"];

/**
 * Creates an element. The tag may have classes, as in `p.note`. An element with `data-id` keeps its
 * identity, and so its focus, when it moves among its siblings.
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 * @returns {Element}
 */
export function h(tag, attributes, ...children) {
  const [name, ...classes] = tag.split(".");
  const element = SVG_TAGS.has(name)
    ? document.createElementNS("http://www.w3.org/2000/svg", name)
    : document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (typeof value === "function") Reflect.set(element, key, value);
    else if (key === "value") Reflect.set(element, key, value);
    else if (key.startsWith("aria-") && value != null) element.setAttribute(key, String(value));
    else if (value === true) element.setAttribute(key, "");
    else if (value !== false && value != null) element.setAttribute(key, String(value));
  }
  if (classes.length > 0) element.classList.add(...classes);
  append(element, children);
  return element;
}

/** @param {Element} parent @param {Child} child */
function append(parent, child) {
  if (child instanceof Node) parent.append(child);
  else if (Array.isArray(child)) child.forEach((it) => append(parent, it));
  else if (child !== false && child != null && child !== "") parent.append(String(child));
}

/** @param {Node} node */
function identity(node) {
  return node instanceof Element ? `${node.nodeName} ${node.getAttribute("data-id")}` : "text";
}

/**
 * Makes `old` equal to `fresh` with few changes, so that focus, selection, scrolling and typed text
 * survive. The children of an element with `data-own` belong to somebody else.
 * @param {Node} old
 * @param {Node} fresh
 */
function patch(old, fresh) {
  if (!(old instanceof Element && fresh instanceof Element)) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const name of old.getAttributeNames()) {
    if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  for (const name of EVENTS) Reflect.set(old, name, Reflect.get(fresh, name));
  if (fresh.hasAttribute("data-own")) return;

  /** @type {Map<string, ChildNode[]>} */
  const unused = new Map();
  for (const child of [...old.childNodes].reverse()) {
    const same = unused.get(identity(child));
    if (same) same.push(child);
    else unused.set(identity(child), [child]);
  }
  const children = [...fresh.childNodes].map((child) => {
    const kept = unused.get(identity(child))?.pop();
    if (kept) patch(kept, child);
    return kept ?? child;
  });
  // First, so that the children that stay need not move: moving takes the focus away.
  for (const child of [...unused.values()].flat()) child.remove();
  let next = old.firstChild;
  for (const child of children) {
    if (child === next) next = child.nextSibling;
    else old.insertBefore(child, next);
  }
}

/** @type {() => Child} */
let renderPage = () => null;

/** Sets the function that returns the content of the page. @param {() => Child} render */
export function mount(render) {
  renderPage = render;
  redraw();
}

export function redraw() {
  const app = document.getElementById("app");
  if (app) patch(app, h("div", { id: "app" }, renderPage()));
}

/** Redraws, and moves the focus to the first element that matches. @param {string} selector */
export function focus(selector) {
  redraw();
  const element = document.querySelector(selector);
  if (element instanceof HTMLElement) element.focus();
}
