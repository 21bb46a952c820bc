// Shows a value: as the fields of a Kubernetes object, as JSON, as text, or in hexadecimal.

import { hexDump, indentJson, isJson, toText } from "./bytes.js";
import { h, redraw } from "./dom.js";
import { count, size } from "./format.js";
import { badge, button, empty, segments, visible, visibleLines, visiblePath } from "./widgets.js";

/**
 * @typedef {"Fields" | "Text" | "JSON" | "Hex"} Format
 * @typedef {object} KubernetesObject
 * @property {string} kind
 * @property {string | null} name
 * @property {string | null} namespace
 * @property {string[]} managers
 * @property {boolean} hasManagedFields
 * @property {[string, string | null][]} fields Paths, and values in JSON unless they are hidden.
 * @property {number} omitted
 * @typedef {object} Pair
 * @property {string | null} value Null while it is a hidden secret.
 * @property {number} bytes
 * @property {boolean} isSecret
 * @property {boolean} isKubernetes
 * @property {KubernetesObject | null} object
 * @property {string | null} encryption
 * @property {string} created
 * @property {string} revision
 * @property {number} version
 * @property {string | null} lease
 */

/** Longer values are shown in part, until the user asks for all. */
const SHOWN_BYTES = 64 << 10;

/** One revision of a key's value, decoded. */
export class Value {
  /** The element that shows it is built once for each format, because that may take long. */
  static #count = 0;
  id = (Value.#count += 1);

  /** @param {Pair | null} pair */
  constructor(pair) {
    this.isHidden = pair?.value === null;
    this.object = pair?.object ?? null;
    this.bytes = atob(pair?.value ?? "");
    this.text = this.isHidden ? null : toText(this.bytes);
    this.isJson = this.text !== null && /^\s*[{[]/.test(this.text) && isJson(this.text);
  }

  /** The formats that can show it, the best first. @returns {Format[]} */
  get formats() {
    /** @type {(Format | false)[]} */
    const formats = [
      this.object !== null && "Fields",
      this.isJson && "JSON",
      this.text !== null && "Text",
      !this.isHidden && "Hex",
    ];
    return formats.filter((it) => it !== false);
  }
}

/** @param {string} token @param {number} at @param {string[]} tokens */
function jsonToken(token, at, tokens) {
  const kind =
    tokens[at + 1] === ": "
      ? "name"
      : token.startsWith('"')
        ? "string"
        : /^[\w-]/.test(token) && "number";
  return kind ? h("span", { class: `json-${kind}` }, visibleLines(token)) : token;
}

/** @param {Value} value @param {Format} format @param {number} limit */
function content({ bytes, text }, format, limit) {
  if (text === null || format === "Hex") return hexDump(bytes.slice(0, limit));
  if (format === "Text") return visibleLines(text.slice(0, limit));
  const tokens = indentJson(text.slice(0, limit));
  return tokens.length > 5000 ? visibleLines(tokens.join("")) : tokens.map(jsonToken);
}

/** @param {string | null} json @param {number} limit */
function fieldValue(json, limit) {
  if (json === null) return h("i.omitted", {}, "hidden");
  const isString = json.startsWith('"') && json !== '""';
  /** @type {string} */
  const text = isString ? JSON.parse(json) : json;
  return [
    h("span", { class: !isString && "json-number" }, visibleLines(text.slice(0, limit))),
    text.length > limit && h("i.omitted", {}, `${count(text.length - limit)} more characters`),
  ];
}

/** @param {KubernetesObject} object */
function headline({ kind, name, namespace, managers }) {
  return h(
    "div.headline.object",
    {},
    badge(visible(kind), "accent"),
    name !== null && h("b", {}, visible(name)),
    namespace !== null && h("span.muted", {}, "in ", visible(namespace)),
    managers.length > 0 && h("span.muted", {}, "latest manager: ", visible(managers.join(" or "))),
  );
}

/** How the user wants to see a key. It outlasts the key's values. */
export class Viewer {
  /** @type {Format | null} */
  #chosen = null;
  #showsAll = false;

  /** @param {Value} value @returns {Format | undefined} */
  format({ formats }) {
    return formats.find((it) => it === this.#chosen) ?? formats[0];
  }

  /** @param {Value} value */
  renderFormats(value) {
    /** @type {Format[]} */
    const all = value.object ? ["Fields", "Text", "JSON", "Hex"] : ["Text", "JSON", "Hex"];
    return segments("Format", all, value.formats, this.format(value), (it) => (this.#chosen = it));
  }

  /** @param {Value} value */
  render(value) {
    const [format, { object }] = [this.format(value), value];
    if (!format) return empty("This value is a secret.");
    const limit = this.#showsAll ? Infinity : SHOWN_BYTES;
    const id = `${value.id} ${format} ${limit}`;
    const isBuilt = document.querySelector(`.content[data-id="${id}"]`) !== null;
    const attributes = {
      "data-id": id,
      "data-own": true,
      class: format.toLowerCase(),
      tabindex: 0,
    };
    const showAll = () => {
      this.#showsAll = true;
      redraw();
    };
    const offer = (/** @type {boolean} */ isCut) =>
      isCut &&
      button(value.isHidden ? "Show all" : `Show all ${size(value.bytes.length)}`, showAll);
    if (format !== "Fields" || !object) {
      return [
        object && headline(object),
        h("pre.content", attributes, !isBuilt && content(value, format, limit)),
        offer(value.bytes.length > limit),
      ];
    }
    const row = (/** @type {[string, string | null]} */ [path, json]) =>
      h("div", {}, h("dt", {}, visiblePath(path)), h("dd", {}, fieldValue(json, limit)));
    const notes = [
      object.omitted > 0 && `the last ${count(object.omitted)} fields`,
      object.hasManagedFields && "metadata.managedFields",
    ].filter(Boolean);
    return [
      headline(object),
      h("dl.content", attributes, !isBuilt && object.fields.map(row)),
      notes.length > 0 && h("p.muted", {}, `Not shown: ${notes.join(" and ")}.`),
      offer(object.fields.some(([, json]) => json !== null && json.length > limit)),
    ];
  }
}
