// The frame of the console: navigation, the login, and the polling that keeps a page current.

import { Status, call, hasStatus, hasToken, setToken } from "./api.js";
import { changesPage } from "./changes.js";
import { clusterPage } from "./cluster.js";
import { focus, h, mount, redraw } from "./dom.js";
import { time } from "./format.js";
import { discardDrafts } from "./key.js";
import { refreshLag, renderLag, renderStandby } from "./lag.js";
import { operationsPage } from "./operations.js";
import { topPage } from "./top.js";
import { keysPage } from "./tree.js";
import { badge, button, explain, problem, renderToast, visible } from "./widgets.js";

/**
 * @typedef {import("./api.js").Session} Session
 * @typedef {object} Page
 * @property {string} title
 * @property {(session: Session, path: string) => Promise<unknown>} refresh
 * @property {(session: Session, path: string) => import("./dom.js").Child} render
 */

const POLL_MILLIS = 1000;

/** A node that takes longer to tell its status counts as lost. */
const LOST_AFTER_MILLIS = 4000;

/** @type {Map<string, Page>} */
const PAGES = new Map([
  ["cluster", clusterPage],
  ["keys", keysPage],
  ["changes", changesPage],
  ["top", topPage],
  ["operations", operationsPage],
]);

/** @type {Session | null} */
let session = null;
let [needsLogin, isChangingUser] = [false, false];
/** @type {unknown} */
let loginError = null;
/** @type {{ since: number, error: unknown } | null} */
let lost = null;
/** The addresses whose pages are being refreshed. @type {Set<string>} */
const refreshing = new Set();
let sessionRequests = 0;

function route() {
  const [name, ...path] = location.hash.slice(1).split("/");
  return { page: PAGES.get(name) ?? clusterPage, path: path.join("/") };
}

async function refreshPage() {
  const [{ page, path }, { hash }] = [route(), location];
  if (session === null || needsLogin || refreshing.has(hash)) return;
  refreshing.add(hash);
  try {
    await page.refresh(session, path);
  } finally {
    refreshing.delete(hash);
    redraw();
  }
}

/** Starts afresh, because the pages hold what the previous user was allowed to read. */
async function changeUser() {
  if (isChangingUser) return;
  isChangingUser = true;
  if (await discardDrafts()) return location.reload();
  setToken(null);
  isChangingUser = false;
}

async function refreshSession() {
  const number = ++sessionRequests;
  try {
    /** @type {Session} */
    const fresh = await call("session", {}, LOST_AFTER_MILLIS);
    if (session && fresh.user && session.user !== fresh.user) return await changeUser();
    [session, needsLogin, lost] = [fresh, false, null];
    void refreshPage();
    void refreshLag();
  } catch (error) {
    // The rejection of a request from before a login must not end that login.
    if (number !== sessionRequests) return;

    const isNew = !needsLogin && hasStatus(error, Status.login);
    if (hasStatus(error, Status.login)) [needsLogin, lost] = [true, null];
    else lost = { since: lost?.since ?? Date.now(), error };
    if (isNew) {
      setToken(null);
      focus("#user");
    }
  }
  redraw();
}

async function poll() {
  // A hidden tab costs the node nothing.
  if (!document.hidden) await refreshSession();
  setTimeout(poll, POLL_MILLIS);
}

/** @param {SubmitEvent} event */
async function logIn(event) {
  event.preventDefault();
  const form = new FormData(/** @type {HTMLFormElement} */ (event.target));
  try {
    /** @type {{ token: string }} */
    const { token } = await call("login", Object.fromEntries(form));
    setToken(token);
    loginError = null;
  } catch (error) {
    loginError = error;
  }
  await refreshSession();
}

async function logOut() {
  if (!(await discardDrafts())) return;
  setToken(null);
  location.reload();
}

function loginForm() {
  return h(
    "form.card.login",
    { onsubmit: logIn },
    h("h1", {}, "Log in"),
    session?.user && h("p.muted", {}, "Your login has expired. Unsaved edits are still here."),
    h(
      "label",
      {},
      "User",
      h("input", {
        id: "user",
        name: "user",
        autocomplete: "username",
        autocapitalize: "none",
        required: true,
      }),
    ),
    h(
      "label",
      {},
      "Password",
      h("input", {
        name: "password",
        type: "password",
        autocomplete: "current-password",
        required: true,
      }),
    ),
    problem(loginError),
    h("button.primary", {}, "Log in"),
    h(
      "p.muted",
      {},
      "No password? Run ",
      h("code", {}, "kv-cli console"),
      " with your --credentials or certificate, and open the URL that it prints.",
    ),
  );
}

/** @param {Page} current */
function header(current) {
  const known = needsLogin ? null : session;
  const links = [...PAGES].map(([name, page]) =>
    h("a", { href: `#${name}`, "aria-current": page === current ? "page" : null }, page.title),
  );
  return h(
    "header",
    {},
    h("a.brand", { href: "#cluster" }, h("img", { src: "console/icon.svg", alt: "" }), "Quorate"),
    known && h("nav", { "aria-label": "Pages" }, links),
    known &&
      h(
        "div.session",
        {},
        known.isDemo && badge("demo", "accent"),
        h(
          "span.link",
          { class: lost ? "bad" : known.hasLeader ? "good" : "warn" },
          `node ${known.node}`,
        ),
        known.user && [visible(known.user), hasToken() && button("Log out", logOut)],
      ),
  );
}

function warning() {
  // Every user may ask for the session, so the node has denied the page itself.
  if (lost && hasStatus(lost.error, Status.denied)) {
    return h(
      "p.banner.bad",
      { role: "alert", "data-id": "origin" },
      "The node does not accept calls from this address. If it is your proxy, start the nodes with ",
      h("code", {}, `--allow-origin ${location.origin}`),
      ".",
    );
  }
  if (lost) {
    const reason = hasStatus(lost.error, Status.lost) ? "" : ` ${explain(lost.error)}`;
    const node = session ? `node ${session.node}` : "the node";
    return h(
      "p.banner.bad",
      { role: "alert", "data-id": "lost" },
      `The connection to ${node} was lost at ${time(lost.since)}.${reason}`,
      " What you see is outdated. Retrying…",
    );
  }
  // The cluster page shows the leader and each member's lag by itself.
  if (!session || needsLogin || route().page === clusterPage) return null;
  if (session.hasLeader) return renderLag() ?? renderStandby(session);
  return h(
    "p.banner.warn",
    { role: "status" },
    `Node ${session.node} has no leader. Its data may be outdated, and changes cannot be saved.`,
  );
}

function render() {
  const { page, path } = route();
  document.title = `${needsLogin ? "Log in" : page.title} · Quorate`;
  return [
    header(page),
    warning(),
    h(
      "main",
      { "data-id": needsLogin ? "login" : page.title, class: lost && "outdated" },
      needsLogin ? loginForm() : session && page.render(session, path),
    ),
    renderToast(),
  ];
}

addEventListener("hashchange", () => {
  void refreshPage();
  redraw();
});
mount(render);
void poll();
