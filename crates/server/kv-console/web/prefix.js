// The prefix of the pages "Changes" and "Top". It is a part of their address.

import { fromText, toPath, toText } from "./bytes.js";
import { h } from "./dom.js";
import { visibleBytes } from "./widgets.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */

/** @param {string} page @param {Bytes} prefix */
export function prefixUrl(page, prefix) {
  return `#${page}/${toPath(prefix)}`;
}

/** @param {string} page @param {Bytes} prefix */
export function prefixFilter(page, prefix) {
  const onsubmit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const typed = new FormData(/** @type {HTMLFormElement} */ (event.target)).get("prefix");
    location.hash = prefixUrl(page, fromText(String(typed)));
  };
  const text = toText(prefix);
  // An input drops line breaks, and hides spaces and controls.
  const isPlain = text !== null && /^[^\p{C}\p{Z}]*$/u.test(text);
  return h(
    "form.filter.prefix",
    { onsubmit, "data-id": btoa(prefix) },
    h("input.mono", {
      name: "prefix",
      value: text ?? "",
      placeholder: "Key prefix",
      "aria-label": "Key prefix",
      autocapitalize: "none",
      spellcheck: "false",
    }),
    h("button", {}, "Filter"),
    !isPlain && h("code", {}, visibleBytes(prefix)),
    prefix && h("a", { href: prefixUrl(page, "") }, "All keys"),
  );
}
