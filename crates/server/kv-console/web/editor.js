// Edits a value as text, in hexadecimal, or JSON by field. What the user does not touch stays the
// same, byte for byte.
//
// That includes line endings, a byte order mark, and JSON's large numbers, duplicate names and
// formatting. Text with mixed line endings is therefore edited in hexadecimal.

import { fromHex, fromText, isJson, jsonFields, toHex } from "./bytes.js";
import { focus, h, redraw } from "./dom.js";
import { segments, visiblePath } from "./widgets.js";

/** @typedef {import("./bytes.js").JsonField & { original: string, typed: string }} Field */

/** JSON with more fields is edited as text. */
const MAX_FIELDS = 1000;

/** An unsaved edit. */
export class Draft {
  /** While JSON is edited by field: the text around the fields. */
  #text;
  /** @type {Field[] | null} */
  #fields = null;
  /** A text area turns every line ending into a line feed. @type {"lf" | "crlf" | "hex"} */
  #encoding;
  #original;
  /** Whether the key had a lease when it was last seen. */
  wasLeased = false;

  /**
   * @param {import("./viewer.js").Value} value
   * @param {import("./viewer.js").Format | undefined} format The one that the user has looked at.
   * @param {string} expected The revision that it is based on.
   */
  constructor({ bytes, text, isJson: wasJson }, format, expected) {
    const isCrLf = text !== null && text.includes("\r\n") && !/\r(?!\n)|(?<!\r)\n/.test(text);
    // Mixed line endings would not survive a text area.
    const isHex = text === null || format === "Hex" || (text.includes("\r") && !isCrLf);
    this.#text = this.#original = isHex ? toHex(bytes) : text.replaceAll("\r\n", "\n");
    this.#encoding = isHex ? "hex" : isCrLf ? "crlf" : "lf";
    this.wasJson = wasJson;
    this.expected = expected;
    if (wasJson && !isHex && format !== "Text") this.#fields = this.#findFields();
  }

  get #typed() {
    let [text, at] = ["", 0];
    for (const { start, end, typed } of this.#fields ?? []) {
      text += this.#text.slice(at, start) + typed;
      at = end;
    }
    return text + this.#text.slice(at);
  }

  get isChanged() {
    return this.#typed !== this.#original;
  }

  /** Throws an error for the user if the input is invalid. @returns {import("./bytes.js").Bytes} */
  toBytes() {
    // Each by itself, since `1, "other": 2` would make a valid whole.
    const invalid = this.#fields?.find(({ typed }) => !isJson(typed));
    if (invalid) throw new Error(`the value of ${invalid.path} is not JSON: text needs "quotes"`);
    const text = this.#encoding === "crlf" ? this.#typed.replaceAll("\n", "\r\n") : this.#typed;
    const bytes = this.#encoding === "hex" ? fromHex(text) : fromText(text);
    if (bytes === null)
      throw new Error("the value must be pairs of hexadecimal digits, such as 0a ff");
    return bytes;
  }

  get hint() {
    if (this.#fields) return "To add or remove a field, choose Text.";
    return { lf: "", crlf: "Lines end with CR LF.", hex: "In hexadecimal." }[this.#encoding];
  }

  /** @returns {Field[] | null} */
  #findFields() {
    const fields = isJson(this.#text) ? jsonFields(this.#text, MAX_FIELDS) : null;
    const complete = (/** @type {import("./bytes.js").JsonField} */ field) => {
      const original = this.#text.slice(field.start, field.end);
      return { ...field, original, typed: original };
    };
    return fields?.length ? fields.map(complete) : null;
  }

  /** @param {"Fields" | "Text"} mode */
  #choose(mode) {
    this.#text = this.#typed;
    this.#fields = mode === "Fields" ? this.#findFields() : null;
    focus("#editor");
  }

  /** @param {boolean} readonly */
  render(readonly) {
    const common = { spellcheck: "false", autocapitalize: "none", readonly };
    const typedIn = (/** @type {InputEvent} */ { target }) =>
      /** @type {HTMLInputElement} */ (target).value;
    const row = (/** @type {Field} */ field, /** @type {number} */ at) =>
      h(
        "label",
        { class: field.typed !== field.original && "edited" },
        visiblePath(field.path),
        h("input", {
          ...common,
          id: at === 0 && "editor",
          value: field.typed,
          "aria-invalid": field.typed !== field.original && !isJson(field.typed),
          oninput: (/** @type {InputEvent} */ event) => {
            field.typed = typedIn(event);
            redraw();
          },
        }),
      );
    const mode = this.#fields ? "Fields" : "Text";
    /** @type {("Fields" | "Text")[]} */
    const modes = ["Fields", "Text"];
    const hasModes = this.wasJson && this.#encoding !== "hex";
    const possible = hasModes && (this.#fields ?? this.#findFields()) ? modes : modes.slice(1);
    return [
      hasModes &&
        h(
          "div.bar",
          {},
          segments("Editor", modes, possible, mode, (it) => it !== mode && this.#choose(it)),
        ),
      this.#fields
        ? h("div.content.fields", {}, this.#fields.map(row))
        : h("textarea", {
            ...common,
            id: "editor",
            "aria-label": "Value",
            value: this.#text,
            oninput: (/** @type {InputEvent} */ event) => (this.#text = typedIn(event)),
          }),
    ];
  }
}
