// The operations page: one table for each subject.

import { Resource, Status, call, hasStatus } from "./api.js";
import { fromText } from "./bytes.js";
import { h, redraw } from "./dom.js";
import { count, counted, duration, exactSeconds, size, time } from "./format.js";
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
        isNear ? badge((usedPercent ?? 0) < 100 ? "near" : "reached", "warn") : badge("ok", "good"),
        usedPercent === null ? "" : `${usedPercent}%`,
        visible(text),
      ],
    })),
  ),
]);

/**
 * @type {Resource<{ omitted: number, isCounting: boolean,
 *   quotas: (import("./folder.js").Quota & { state: string })[] }>}
 */
const quotaList = new Resource("quotas");

/** @param {number} used @param {number | null} max @param {(value: number) => string} text */
function usage(used, max, text) {
  return max === null ? text(used) : `${text(used)} of ${text(max)}`;
}

const quotas = subject("Quotas", quotaList, 5, (report) => [
  report.quotas.length === 0
    ? empty("No prefix that you may read has a quota.")
    : table(
        ["Prefix", "State", "Size", "Keys"],
        report.quotas.map(({ prefix, state, bytes, maxBytes, keys, maxKeys }) => ({
          id: prefix,
          cells: [
            prefix === "" ? "the store" : h("span.mono", {}, visibleBytes(atob(prefix))),
            badge(state, state === "open" ? "good" : "warn"),
            usage(bytes, maxBytes, size),
            usage(keys, maxKeys, count),
          ],
        })),
      ),
  report.isCounting && note("The node is still counting, so the usage may be too low."),
  report.omitted > 0 &&
    note(`Not listed: ${counted(report.omitted, "child", "children")} with less usage.`),
]);

/**
 * @type {Resource<{ hasMore: boolean, leases: { id: string, owner: string | null,
 *   ttlMillis: number, remainingMillis: number, keys: string[], hasMore: boolean }[] }>}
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
          ["Lease", "TTL", "Expires within", "Keys", "Owner", ""],
          page.leases.map((it) => ({
            id: it.id,
            cells: [
              h("span.mono", {}, it.id),
              exactSeconds(it.ttlMillis),
              exactSeconds(it.remainingMillis),
              [it.keys.map((key) => h("div", {}, keyLink(atob(key)))), it.hasMore && "and more"],
              visible(it.owner ?? ""),
              button("Revoke", () => revoke(it.id, it.keys)),
            ],
          })),
        ),
    leasePager.render(page.hasMore ? page.leases.at(-1)?.id : null, leases.load),
  ],
  () => ({ id: leasePager.current }),
);

/**
 * @typedef {{ name: string,
 *   queue: { key: string, lease: string, token: string, value: string | null }[] }} Lock
 */

/** @type {Resource<{ isPartial: boolean, locks: Lock[] }>} */
const lockList = new Resource("locks");

/**
 * Returns the place of an entry in its queue. A read-write lock has the queues `NAME/read` and
 * `NAME/write`, which wait for each other. A plain lock may have such a name too.
 * @param {Lock[]} all @param {Lock} lock @param {number} at
 */
function placeIn(all, { name, queue }, at) {
  const [, stem, side] = /^(.*)\/(read|write)$/s.exec(atob(name)) ?? [];
  const otherName = side && btoa(`${stem}/${side === "read" ? "write" : "read"}`);
  const others = all.find((it) => it.name === otherName)?.queue ?? [];
  const older = others.filter((it) => BigInt(it.token) < BigInt(queue[at].token)).length;

  if (at + older === 0) return badge("holder", "good");
  // Readers hold a lock together, and their keys look like those of the waiters for a plain one.
  if (side === "read" && older === 0) return badge("in order of token");
  return badge(`waiter ${at + older}`);
}

const locks = subject("Locks", lockList, 2, (report) => [
  report.locks.length === 0
    ? empty("No lock is held, and no election has a leader.")
    : table(
        ["Lock", "Place", "Client", "Fencing token", "Key"],
        report.locks.flatMap((lock) =>
          lock.queue.map(({ key, token, value }, at) => ({
            id: key,
            cells: [
              h("b.mono", {}, visibleBytes(atob(lock.name))),
              placeIn(report.locks, lock, at),
              visibleBytes(atob(value ?? "")),
              token,
              keyLink(atob(key)),
            ],
          })),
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

/** @type {Resource<{ settings: { name: string, value: string, origin: string }[] }>} */
const settingList = new Resource("settings");

const settings = subject("Settings", settingList, 5, (report) => [
  table(
    ["Setting", "Value", "Origin"],
    report.settings.map(({ name, value, origin }) => ({
      id: name,
      cells: [
        h("span.mono", {}, name),
        value,
        origin === "cluster" ? badge(origin, "accent") : origin,
      ],
    })),
  ),
  note("To change one for all nodes, use ", h("code", {}, "kv-cli config set NAME VALUE"), "."),
]);

/**
 * @typedef {{ right: string, kind: string, key: string, end: string }} Permission
 * @type {Resource<{ isEnabled: boolean, users: { name: string, roles: string[] }[],
 *   roles: { name: string, permissions: Permission[], privileges: string[] }[] }>}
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
      report.roles.map(({ name, permissions, privileges }) => ({
        id: name,
        cells: [
          visible(name),
          name === "root"
            ? "everything"
            : [permissions.map(renderPermission), privileges.map((it) => h("div", {}, badge(it)))],
        ],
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
      `Recent logins and denials are only those of node ${node}. `,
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
  Object.entries({ doctor, limits, quotas, leases, locks, settings, users, audit, slow }),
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
