// Starts real servers and a real Chromium. `KV_BIN` names the directory with kv-server and kv-cli,
// and `CHROMIUM` the browser. `cargo xtask ci console` sets both.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { chromium } from "playwright-core";

import { freeAddresses } from "./ports.js";

export { freeAddresses };

const BIN = process.env.KV_BIN ?? "../../../target/debug";

/** Only a test that fails waits this long. */
const TIMEOUT_MILLIS = 90_000;

/** Flags with which a machine that stalls for a few seconds causes no election. */
export const PATIENT = ["--election-timeout-min", "5s", "--election-timeout-max", "8s"];

export const directory = mkdtempSync(join(tmpdir(), "quorate-console-"));
// No saved login or context of the person who runs the tests applies.
const env = { PATH: process.env.PATH, HOME: directory, TMPDIR: directory, KV_TIMEOUT: "60s" };
const processes = [];
let browser;

export async function stopAll() {
  await browser?.close();
  for (const child of processes.filter((it) => it.exitCode === null && it.signalCode === null)) {
    child.kill();
    await once(child, "exit");
  }
  rmSync(directory, { recursive: true });
}

/** Starts a server. `next(pattern)` waits for a line of its output, and returns the match. */
export function startServer(args, binary = "kv-server") {
  const child = spawn(join(BIN, binary), args, { env });
  processes.push(child);
  let log = "";
  child.stderr.on("data", (text) => (log += text));
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  const next = async (pattern) => {
    for (;;) {
      // A command that fails prints only to standard error.
      const timeout = sleep(TIMEOUT_MILLIS, null, { ref: false });
      const line = await Promise.race([lines.next(), timeout]);
      assert(line, `the server did not print ${pattern}: ${log}`);
      const { value, done } = line;
      assert(!done, `the server has exited: ${log}`);
      if (pattern.test(value)) return pattern.exec(value);
    }
  };
  return { child, next, log: () => log };
}

export async function startDemo(timingMode) {
  // The nodes take the three ports after that of the console.
  const [address] = await freeAddresses(4);
  return startServer(["demo", "--timing-mode", timingMode, "--port", address.split(":")[1]]);
}

export async function cli(...words) {
  return (await promisify(execFile)(join(BIN, "kv-cli"), words, { env })).stdout;
}

/** Starts a node, by default as a cluster of one. */
export async function startNode(flags = [], addresses = null) {
  const [raft, address] = addresses ?? (await freeAddresses(2));
  const data = mkdtempSync(join(directory, "node-"));
  const args = ["--bind", raft, "--client-bind", address, "--data-dir", data, ...flags];
  const node = {
    url: `http://${address}/`,
    async start() {
      const server = startServer(args);
      node.child = server.child;
      node.log = server.log;
      await server.next(/ready/);
    },
    cli: (...words) => cli("--endpoints", address, ...words),
    /** Calls etcd's JSON API, which takes any bytes. */
    async etcd(path, request) {
      const body = JSON.stringify(request);
      const response = await fetch(`${node.url}v3/${path}`, { method: "POST", body });
      assert(response.ok, await response.clone().text());
      return response.json();
    },
    put: (key, value, lease) =>
      node.etcd("kv/put", { key: base64(key), value: base64(value), lease }),
    async get(key) {
      const { kvs } = await node.etcd("kv/range", { key: base64(key) });
      return kvs ? Buffer.from(kvs[0].value ?? "", "base64") : null;
    },
  };
  await node.start();
  return node;
}

export function base64(bytes) {
  return Buffer.from(bytes).toString("base64");
}

/** Runs in the page. Queues the text of each toast, because a toast disappears after seconds. */
function recordToasts() {
  window.toasts = [];
  let previous;
  new MutationObserver(() => {
    const toast = document.querySelector(".toast p");
    const text = toast?.checkVisibility() && toast.textContent;
    if (text && text !== previous) window.toasts.push(text);
    previous = text;
  }).observe(document, { characterData: true, childList: true, subtree: true });
}

/** Opens a page for a test, which fails if a script throws or the security policy is violated. */
export async function withPage(url, use, options = {}) {
  browser ??= await chromium.launch({
    executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
  });
  const page = await browser.newPage(options);
  page.setDefaultTimeout(TIMEOUT_MILLIS);
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.stack));
  page.on("request", (it) => it.url().startsWith(new URL(url).origin) || faults.push(it.url()));
  // The browser logs every response with an error status.
  page.on("console", (it) => /^Failed to load resource/.test(it.text()) || faults.push(it.text()));
  try {
    await page.addInitScript(recordToasts);
    await page.goto(url);
    await use(page);
  } catch (error) {
    console.error(faults, await page.locator("body").innerText());
    throw error;
  } finally {
    await page.close();
  }
  assert.deepEqual(faults, []);
}

export async function press(within, name) {
  const button = within.getByRole("button", { name, exact: true }).first();
  await button.click();

  // The page acts on the choice in a dialog only a frame later, when it removes the dialog.
  await button.page().locator("dialog:not([open])").waitFor({ state: "detached" });
}

/** Unlike Playwright's own matching of a string, this respects case and splits no number. */
function toPattern(text) {
  if (text instanceof RegExp) return text;

  const start = /^\d/.test(text) ? "(?<!\\d)" : "";
  const end = /\d$/.test(text) ? "(?!\\d)" : "";
  return new RegExp(start + text.replace(/[$()*+.?[\\\]^{|}]/g, "\\$&") + end);
}

/** Waits until an element shows `text`. For a toast, use `seesToast`. */
export function sees(within, text) {
  return within.getByText(toPattern(text)).first().waitFor();
}

/** Waits for a toast with `text` that is newer than the toast of the previous call. */
export async function seesToast(page, text) {
  const take = (pattern) => {
    const at = window.toasts.findIndex((it) => pattern.test(it));
    return window.toasts.splice(0, at + 1).length > 0;
  };
  await page.waitForFunction(take, toPattern(text));
}

/** Waits until a list that loads in parts has `count` items, and checks that it has no more. */
export async function seesCount(items, count) {
  await items.nth(count - 1).waitFor();
  assert.equal(await items.count(), count);
}

export async function logIn(page, user, password) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await press(page, "Log in");
}
