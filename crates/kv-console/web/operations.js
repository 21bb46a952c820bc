// The operations page: one table for each subject.

import { Resource, Status, call, hasStatus } from "./api.js";
import { fromText } from "./bytes.js";
import { h, redraw } from "./dom.js";
import { counted, duration, size, time } from "./format.js";
import {
  Pager,
  act,
  badge,
  button,
  confirm,
  empty,
  explain,
  keyLink,
  loaded,
  notify,
  table,
  visible,
  visibleBytes,
} from "./widgets.js";

/**
 * @typedef {import("./api.js").Session} Session
 * @typedef {import("./dom.js").Child} Child
 * @typedef {object} Subject
 * @property {string} title
 * @property {number} intervalMillis
 * @property {() => Promise<unknown>} load
 * @property {() => boolean} isDenied
 * @property {(session: Session) => Child} render
 */

/**
 * Defines a subject whose data is one call.
 * @template T
 * @param {string} title @param {Resource<T>} resource @param {number} seconds Between two loads.
 * @param {(value: T, session: Session) => Child} render @param {() => object} request
 * @returns {Subject}
 */
function subject(title, resource, seconds, render, request = () => ({})) {
  return {
    title,
    intervalMillis: 1000 * seconds - 500,
    load: () => resource.load(request()),
    isDenied: () => hasStatus(resource.error, Status.denied),
    render: (session) => loaded(resource, (value) => render(value, session)),
  };
}

/** @param {Child[]} text */
function note(...text) {
  return h("p.muted", {}, text);
}

/**
 * @type {Resource<{ nodes: number, findings: { place: string, problem: string, remedy: string }[],
 *   limits: { node: string | null, text: string, usedPercent: number | null, isNear: boolean }[] }>}
 */
const findings = new Resource("doctor");

const doctor = subject("Doctor", findings, 10, (report) =>
  report.findings.length === 0
    ? h("p.notice.good", {}, `All ${counted(report.nodes, "node")} are healthy.`)
    : table(
        ["Place", "Problem", "Remedy"],
        report.findings.map(({ place, problem, remedy }) => ({
          id: place + problem,
          cells: [badge(place, "warn"), visible(problem), visible(remedy)],
        })),
      ),
);

const limits = subject("Limits", findings, 10, (report) => [
  note("What can run out or expire. Doctor has the remedy for each limit that is near."),
  table(
    ["Place", "State", "Used", "Limit"],
    report.limits.map(({ node, text, usedPercent, isNear }, index) => ({
      id: String(index),
      cells: [
        node === null ? "cluster" : `node ${node}`,
        isNear ? badge("near", "warn") : badge("ok", "good"),
        usedPercent === null ? "" : `${usedPercent}%`,
        visible(text),
      ],
    })),
  ),
]);

/**
 * @type {Resource<{ hasMore: boolean, leases: { id: string, ttlMillis: number,
 *   remainingMillis: number, keys: string[], hasMore: boolean }[] }>}
 */
const leaseList = new Resource("leases");
/** @type {Pager<string>} */
const leasePager = new Pager();

/** @param {string} key In base64. */
async function isKubernetes(key) {
  /** @type {{ pair: import("./viewer.js").Pair | null }} */
  const { pair } = await call("get", { key });
  return pair?.isKubernetes;
}

/** @param {string} id @param {string[]} keys The first keys of the lease. */
async function revoke(id, keys) {
  try {
    // The API server shares no lease with other clients, so a few keys show who owns a lease.
    if ((await Promise.all(keys.map(isKubernetes))).includes(true))
      return notify(`Lease ${id} holds objects of Kubernetes, which are read-only here.`, true);
  } catch (error) {
    return notify(explain(error), true);
  }

  if (
    !(await confirm(`Revoke lease ${id}? Its keys are deleted, and its locks released.`, "Revoke"))
  )
    return;
  await act(() => call("revoke", { id }).then(() => `Lease ${id} is revoked.`));
}

/** @type {Subject} */
const leases = subject(
  "Leases",
  leaseList,
  1,
  (page) => [
    page.leases.length === 0
      ? empty("There are no leases.")
      : table(
          ["Lease", "TTL", "Expires within", "Keys", ""],
          page.leases.map((it) => ({
            id: it.id,
            cells: [
              h("span.mono", {}, it.id),
              duration(it.ttlMillis),
              duration(it.remainingMillis),
              [it.keys.map((key) => h("div", {}, keyLink(atob(key)))), it.hasMore && "and more"],
              button("Revoke", () => revoke(it.id, it.keys)),
            ],
          })),
        ),
    leasePager.render(page.hasMore ? page.leases.at(-1)?.id : null, leases.load),
  ],
  () => ({ id: leasePager.current }),
);

/**
 * @type {Resource<{ isPartial: boolean, locks: { name: string,
 *   queue: { key: string, lease: string, token: string, value: string | null }[] }[] }>}
 */
const lockList = new Resource("locks");

const locks = subject("Locks", lockList, 2, (report) => [
  report.locks.length === 0
    ? empty("No lock is held, and no election has a leader.")
    : table(
        ["Lock", "Place", "Client", "Fencing token", "Key"],
        report.locks.flatMap(({ name, queue }) =>
          queue.map(({ key, token, value }, at) => {
            // A read-write lock has two queues, which wait for each other.
            const isShared = /\/(read|write)$/.test(atob(name));
            const place = isShared
              ? badge("in order of token")
              : at
                ? badge(`waiter ${at}`)
                : badge("holder", "good");
            return {
              id: key,
              cells: [
                h("b.mono", {}, visibleBytes(atob(name))),
                place,
                visibleBytes(atob(value ?? "")),
                token,
                keyLink(atob(key)),
              ],
            };
          }),
        ),
      ),
  report.isPartial &&
    h(
      "p.notice.warn",
      {},
      "There are too many leased keys to examine them all, " +
        "so holders and waiters may be missing.",
    ),
]);

/** @type {Resource<{ settings: { name: string, value: string, isSet: boolean }[] }>} */
const settingList = new Resource("settings");

const settings = subject("Settings", settingList, 5, (report) => [
  table(
    ["Setting", "Value", "Origin"],
    report.settings.map(({ name, value, isSet }) => ({
      id: name,
      cells: [
        h("span.mono", {}, name),
        value,
        isSet ? badge("cluster", "accent") : "flag or default",
      ],
    })),
  ),
  note("To change one for all nodes, use ", h("code", {}, "kv-cli config set NAME VALUE"), "."),
]);

/**
 * @typedef {{ right: string, kind: string, key: string, end: string }} Permission
 * @type {Resource<{ isEnabled: boolean, users: { name: string, roles: string[] }[],
 *   roles: { name: string, permissions: Permission[] }[] }>}
 */
const userList = new Resource("users");

/** @param {Permission} permission */
function renderPermission({ right, kind, key, end }) {
  const [first, last] = [key, end].map((it) => h("code", {}, visibleBytes(atob(it))));
  /** @type {Record<string, Child>} */
  const keys = {
    key: first,
    all: "all keys",
    prefix: ["prefix ", first],
    from: ["from ", first],
    range: [first, " up to ", last],
  };
  return h("div", {}, badge(right), " ", keys[kind]);
}

const users = subject("Users and roles", userList, 5, (report) => [
  !report.isEnabled &&
    h("p.notice.warn", {}, "Authentication is off: every client may do everything."),
  report.users.length === 0
    ? empty("There are no users.")
    : table(
        ["User", "Roles"],
        report.users.map(({ name, roles }) => ({
          id: name,
          cells: [visible(name), roles.map((role) => h("div", {}, visible(role)))],
        })),
      ),
  report.roles.length > 0 &&
    table(
      ["Role", "Permissions"],
      report.roles.map(({ name, permissions }) => ({
        id: name,
        cells: [visible(name), name === "root" ? "everything" : permissions.map(renderPermission)],
      })),
    ),
  note(
    "To change them, use ",
    h("code", {}, "kv-cli user"),
    " and ",
    h("code", {}, "kv-cli role"),
    ".",
  ),
]);

/**
 * @typedef {{ time: string, user?: string, address?: string, action: string, key?: string,
 *   key_encoding?: string, count?: number, detail?: string }} AuditRecord
 * @type {Resource<{ records: AuditRecord[], next: number[] | null }>}
 */
const auditLog = new Resource("audit");
/** @type {Pager<number[]>} */
const auditPager = new Pager();
let auditFilter = { prefix: "", user: "" };

/** @param {SubmitEvent} event */
async function filterAudit(event) {
  event.preventDefault();
  const form = new FormData(/** @type {HTMLFormElement} */ (event.target));
  auditFilter = { prefix: String(form.get("prefix")), user: String(form.get("user")).trim() };
  auditPager.cursors = [];
  await audit.load();
  redraw();
}

/** @param {AuditRecord} record */
function auditCells({
  time: at,
  user,
  address,
  action,
  key,
  key_encoding: encoding,
  count,
  detail,
}) {
  const what = [
    key !== undefined && keyLink(encoding ? atob(key) : fromText(key)),
    count !== undefined && count > 1 && ` (${count} in all)`,
    " ",
    visible(detail ?? ""),
  ];
  return [time(Date.parse(at)), visible(user ?? "–"), action, what, address ?? "–"];
}

/** @type {Subject} */
const audit = subject(
  "Audit",
  auditLog,
  3,
  ({ records, next }, { node }) => [
    h(
      "form.filter",
      { onsubmit: filterAudit },
      h("input", {
        name: "prefix",
        value: auditFilter.prefix,
        placeholder: "Key prefix",
        "aria-label": "Key prefix",
      }),
      h("input", {
        name: "user",
        value: auditFilter.user,
        placeholder: "User",
        "aria-label": "User",
      }),
      h("button", {}, "Filter"),
    ),
    records.length === 0
      ? empty(
          next
            ? "No records in this part of the log."
            : "No records. The log begins with the first user.",
        )
      : table(
          ["Time", "User", "Action", "Subject", "Address"],
          records.map((it) => ({ id: it.time, cells: auditCells(it) })),
        ),
    auditPager.render(next, audit.load),
    note(
      `Logins and denials are only those of node ${node}. `,
      h("code", {}, "kv-cli audit"),
      " asks all nodes.",
    ),
  ],
  () => ({
    prefix: auditFilter.prefix ? btoa(fromText(auditFilter.prefix)) : null,
    user: auditFilter.user || null,
    after: auditPager.current,
  }),
);

/**
 * @type {Resource<Record<string, { thresholdMillis: number, requests: { at: number, millis: number,
 *   operation: string, user: string | null, address: string | null, bytes: number,
 *   detail: string }[] } | null>>}
 */
const slowList = new Resource("slow");

const slow = subject("Slow requests", slowList, 3, (reports) => {
  const all = Object.entries(reports).flatMap(([node, it]) =>
    (it?.requests ?? []).map((request) => ({ node, ...request })),
  );
  const threshold = Object.values(reports).find(Boolean)?.thresholdMillis ?? 0;
  const silent = Object.keys(reports).filter((node) => reports[node] === null);
  return [
    all.length === 0
      ? empty("No request has been slow.")
      : table(
          ["Time", "Node", "Took", "Operation", "Result", "Client"],
          all
            .sort((a, b) => b.at - a.at)
            .map((it) => ({
              id: `${it.node} ${it.at}`,
              cells: [
                time(it.at),
                it.node,
                duration(it.millis),
                it.operation,
                [visible(it.detail), `, ${size(it.bytes)}`],
                visible([it.user, it.address].filter(Boolean).join(" at ")),
              ],
            })),
        ),
    note(
      `Each node keeps its last 100 requests that took over ${duration(threshold)}.`,
      silent.map((node) => ` Node ${node} has not reported.`),
    ),
  ];
});

const SUBJECTS = new Map(
  Object.entries({ doctor, limits, leases, locks, settings, users, audit, slow }),
);

let last = { subject: doctor, at: 0, authChanges: -1 };

/** @type {import("./main.js").Page} */
export const operationsPage = {
  title: "Operations",

  async refresh({ authChanges }, path) {
    // Bookmarks may still lead to the former tab.
    if (path === "members") return location.replace("#cluster");
    const current = SUBJECTS.get(path) ?? doctor;
    const isSame = current === last.subject && authChanges === last.authChanges;
    // To ask again after a denial would only fill the audit log.
    if (isSame && (current.isDenied() || Date.now() - last.at < current.intervalMillis)) return;
    last = { subject: current, at: Date.now(), authChanges };
    await current.load();
  },

  render(session, path) {
    const current = SUBJECTS.get(path) ?? doctor;
    return h(
      "div.operations",
      {},
      h(
        "nav",
        { "aria-label": "Subjects" },
        [...SUBJECTS].map(([name, it]) =>
          h(
            "a",
            { href: `#operations/${name}`, "aria-current": it === current ? "page" : null },
            it.title,
          ),
        ),
      ),
      h(
        "section.card",
        { "data-id": current.title },
        h("h1", {}, current.title),
        current.render(session),
      ),
    );
  },
};
