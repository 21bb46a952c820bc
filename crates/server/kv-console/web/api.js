// Sends calls to the node that has served the page.

/**
 * @typedef {object} Session
 * @property {string} node
 * @property {string} revision
 * @property {boolean} hasLeader
 * @property {string | null} user
 * @property {boolean} isRoot
 * @property {number} authChanges
 * @property {boolean} isPaced
 * @property {boolean} isDemo
 * @property {{ isCopying: boolean, lagMillis: number } | null} standby
 */

/** The statuses that the pages tell apart. `lost` means that there was no response. */
export const Status = { lost: 0, login: 401, denied: 403, conflict: 409 };

// The token stays in this tab. It is no cookie, so no other site can make the browser send it.
const TOKEN = "quorate-token";

/**
 * Returns a text that changes when what a page has read may have. Behind a load balancer, it may
 * have read from a node that lagged, so the text also changes now and then.
 * @param {Session} session
 */
export function stamp({ node, revision, authChanges }) {
  return [node, revision, authChanges, Math.floor(Date.now() / 30_000)].join();
}

/** `kv-cli console` sends the beginning of a command for its cluster. @type {string | null} */
let invocation = null;

/**
 * Adds the cluster to the `kv-cli undo` in a text. In any other cluster, the same revisions are
 * other changes.
 * @param {string} text
 */
export function nameCluster(text) {
  const { protocol, hostname, port } = location;
  const url = `${protocol}//${hostname}:${port || (protocol === "https:" ? 443 : 80)}`;
  // A shell would expand the brackets of an IPv6 address.
  const own = `kv-cli --endpoints ${url.includes("[") ? `'${url}'` : url}`;
  return text.replace(/kv-cli(?= (undo|rollback) --)/, () => invocation ?? own);
}

/** A browser reads each byte of a header as one character. @param {string | null} header */
function decodeHeader(header) {
  return header && new TextDecoder().decode(Uint8Array.from(header, (it) => it.charCodeAt(0)));
}

export class CallError extends Error {
  /** @param {number} status @param {string} message */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** @param {unknown} error @param {number} status */
export function hasStatus(error, status) {
  return error instanceof CallError && error.status === status;
}

/** Without a token, a certificate or `kv-cli console` names the user, who cannot log out. */
export function hasToken() {
  return sessionStorage.getItem(TOKEN) !== null;
}

/** @param {string | null} token */
export function setToken(token) {
  if (token === null) sessionStorage.removeItem(TOKEN);
  else sessionStorage.setItem(TOKEN, token);
}

/**
 * @template T
 * @param {string} name
 * @param {object} request
 * @returns {Promise<T>}
 */
export async function call(name, request = {}, timeoutMillis = 40_000) {
  const token = sessionStorage.getItem(TOKEN);
  let response, text;
  try {
    response = await fetch(`console/api/${name}`, {
      method: "POST",
      headers: { "Content-Type": "application/json", ...(token && { Authorization: token }) },
      body: JSON.stringify(request),
      signal: AbortSignal.timeout(timeoutMillis),
    });
    text = await response.text();
  } catch {
    throw new CallError(Status.lost, "the node does not respond");
  }
  invocation = decodeHeader(response.headers.get("Quorate-Invocation")) ?? invocation;
  if (response.ok) return JSON.parse(text);
  const type = response.headers.get("Content-Type") ?? "";
  if (type === "application/json")
    throw new CallError(response.status, nameCluster(JSON.parse(text).error));
  // The node sends no HTML here, and neither status.
  const hasGivenUp = [502, 504].includes(response.status);
  if (hasGivenUp || type.startsWith("text/html"))
    text = `a proxy responded ${response.status} ${response.statusText}`;
  if (hasGivenUp) throw new CallError(Status.lost, text);
  throw new CallError(response.status, text.slice(0, 300).trim());
}

/**
 * The latest response to a call that is repeated.
 * @template T
 */
export class Resource {
  /** @type {T | null} */
  value = null;
  /** @type {unknown} */
  error = null;
  #requests = 0;

  /** @param {string} name */
  constructor(name) {
    this.name = name;
  }

  /** Returns false if it has failed, or a later request has replaced it. */
  async load(request = {}) {
    const number = ++this.#requests;
    try {
      const value = /** @type {T} */ (await call(this.name, request));
      if (number !== this.#requests) return false;
      [this.value, this.error] = [value, null];
      return true;
    } catch (error) {
      if (number === this.#requests) this.error = error;
      return false;
    }
  }
}
