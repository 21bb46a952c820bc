// Explains why the pages do not write Kubernetes' objects.

import { h } from "./dom.js";

export function runbookLink() {
  const attributes = { href: "console/deleted-namespace.txt", target: "_blank" };
  return h("a", attributes, "Recover a deleted namespace");
}

export function kubernetesNotice() {
  return h(
    "p.notice.plain",
    {},
    "Kubernetes' objects are read-only here, because a direct write bypasses the API server. ",
    "Use kubectl, or follow the runbook ",
    runbookLink(),
    ".",
  );
}
