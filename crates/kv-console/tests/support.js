// Starts real servers and a real Chromium. `KV_BIN` names the directory with kv-server and kv-cli,
// and `CHROMIUM` the browser. `cargo xtask ci console` sets both.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { chromium } from "playwright-core";

const BIN = process.env.KV_BIN ?? "../../target/debug";

/** Only a test that fails waits this long. */
const TIMEOUT_MILLIS = 90_000;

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

export async function freeAddresses(count) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((it) => once(it, "listening")));
  const addresses = servers.map((it) => `127.0.0.1:${it.address().port}`);
  await Promise.all(servers.map((it) => once(it.close(), "close")));
  return addresses;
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
    async cli(...words) {
      const all = ["--endpoints", address, ...words];
      return (await promisify(execFile)(join(BIN, "kv-cli"), all, { env })).stdout;
    },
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

export function press(within, name) {
  return within.getByRole("button", { name, exact: true }).first().click();
}

export function sees(within, text) {
  return within.getByText(text).first().waitFor();
}

export async function logIn(page, user, password) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await press(page, "Log in");
}
