// The prefixes that the timeline leaves out. The tab remembers them until it is closed.
//
// An exclusion applies only if it is longer than the chosen prefix, so that a link from Top always
// shows its key.

import { fromText } from "./bytes.js";
import { h } from "./dom.js";
import { button, visibleBytes } from "./widgets.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */

const STORAGE_KEY = "quorate-excluded";

/** Kubernetes' nodes, controllers and API servers renew these keys every few seconds. */
const KUBERNETES_LEASES = ["/registry/leases/", "/registry/masterleases/"];

/** @returns {Bytes[]} */
function load() {
  return JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? "[]");
}

/** @param {Bytes[]} prefixes */
function store(prefixes) {
  sessionStorage.setItem(STORAGE_KEY, JSON.stringify([...new Set(prefixes)]));
  dispatchEvent(new HashChangeEvent("hashchange"));
}

/**
 * Only longer prefixes apply, so that a link to an excluded key still shows its changes.
 * @param {Bytes} excluded @param {Bytes} prefix
 */
function applies(excluded, prefix) {
  return excluded.startsWith(prefix) && excluded !== prefix;
}

/** Returns what the timeline of a prefix leaves out. @param {Bytes} prefix */
export function exclusions(prefix) {
  return load().filter((it) => applies(it, prefix));
}

/** @param {SubmitEvent} event */
function excludeTyped(event) {
  event.preventDefault();
  const form = /** @type {HTMLFormElement} */ (event.target);
  const typed = fromText(String(new FormData(form).get("excluded")));
  form.reset();
  store([...load(), typed]);
}

/** @param {Bytes} excluded @param {Bytes} prefix */
function renderExclusion(excluded, prefix) {
  const include = () => store(load().filter((it) => it !== excluded));
  return h(
    "span.exclusion",
    { "data-id": btoa(excluded) },
    h("code", {}, visibleBytes(excluded)),
    !applies(excluded, prefix) && h("span.muted", {}, " (no effect here)"),
    button("✕", include, { class: "quiet", "aria-label": "Include again" }),
  );
}

/** @param {Bytes} prefix @param {Bytes[]} keys The keys that the timeline shows. */
export function renderExclusions(prefix, keys) {
  const hasLeases = KUBERNETES_LEASES.some(
    (leases) => applies(leases, prefix) && keys.some((key) => key.startsWith(leases)),
  );
  const excludeLeases = () => store([...load(), ...KUBERNETES_LEASES]);
  return h(
    "form.filter",
    { onsubmit: excludeTyped },
    h("input.mono", {
      name: "excluded",
      required: true,
      placeholder: "Prefix to exclude",
      "aria-label": "Prefix to exclude",
      autocapitalize: "none",
      spellcheck: "false",
    }),
    h("button", {}, "Exclude"),
    load().map((it) => renderExclusion(it, prefix)),
    hasLeases && button("Exclude Kubernetes' leases", excludeLeases),
  );
}
