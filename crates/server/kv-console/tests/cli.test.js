// Tests `kv-cli console`.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { request } from "node:http";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { after, before, test } from "node:test";

import {
  directory,
  press,
  sees,
  seesToast,
  startNode,
  startServer,
  stopAll,
  withPage,
} from "./support.js";

const file = (name) => join(directory, name);
const AS_ROOT = ["--cacert", file("ca.crt"), "--cert", file("root.crt"), "--key", file("root.key")];

function certify(name, flags = "") {
  const command =
    "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 " +
    `-subj /CN=${name} -keyout ${name}.key -out ${name}.crt ${flags}`;
  execFileSync("openssl", command.trim().split(" "), { cwd: directory, stdio: "pipe" });
}

/** Starts a node that demands client certificates, with kubeadm's flags. */
function startStrictNode() {
  return startNode([
    ...["--cert-file", file("node.crt"), "--key-file", file("node.key")],
    ...["--trusted-ca-file", file("ca.crt"), "--client-cert-auth"],
  ]);
}

/** Starts the command, and returns its URL. */
async function openConsole(nodes, flags = []) {
  const endpoints = nodes.map((it) => new URL(it.url).host).join();
  const command = startServer(["--endpoints", endpoints, ...flags, "console"], "kv-cli");
  const [url] = await command.next(/^http:\/\/127\.0\.0\.1:\d+\/[0-9a-f]{32}\/$/);
  return url;
}

/** Sends a call. Unlike `fetch`, this can set any header. */
async function call(url, name, extraHeaders = {}) {
  const headers = { "content-type": "application/json", ...extraHeaders };
  const sent = request(`${url}console/api/${name}`, { method: "POST", headers }).end("{}");
  const [response] = await once(sent, "response");
  return { status: response.statusCode, body: await text(response) };
}

before(() => {
  const leaf = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE";
  certify("ca");
  certify("root", leaf);
  certify("node", `${leaf} -addext subjectAltName=IP:127.0.0.1`);
  writeFileSync(file("password"), "secret");
  writeFileSync(file("other-password"), "other");
});
after(stopAll);

test("a browser without a certificate uses a node that demands one, but only by the URL", async () => {
  const node = await startStrictNode();
  await assert.rejects(node.cli("--cacert", file("ca.crt"), "console"), /certificate/);

  const url = await openConsole([node], AS_ROOT);
  await withPage(`${url}#keys/key`, async (page) => {
    await press(page, "Create it");
    await press(page, "Save");
    await seesToast(page, "Saved.");
    assert.deepEqual(await page.context().cookies(), []);

    const headers = (await page.reload()).headers();
    assert.equal(headers["referrer-policy"], "same-origin");
    assert.match(headers["content-security-policy"], /default-src 'none'/);
  });
  assert.equal(await node.cli(...AS_ROOT, "list"), "key\n");

  const { origin } = new URL(url);
  const denied = { status: 403, body: "open the URL that 'kv-cli console' has printed\n" };
  assert.equal((await call(url, "session", { origin })).status, 200);
  assert.equal((await fetch(origin)).status, 403);
  assert.deepEqual(await call(`${origin}/`, "session"), denied);
  assert.deepEqual(await call(`${origin}/${"0".repeat(32)}/`, "session"), denied);
  assert.deepEqual(await call(url, "session", { origin: new URL(node.url).origin }), denied);
  assert.deepEqual(await call(url, "session", { host: "other.example" }), denied);

  // On Linux, a listener on all interfaces would also respond at this address.
  await assert.rejects(call(url.replace("127.0.0.1", "127.0.0.2"), "session"));
});

test("the console has the rights of --user, and never those of the certificate", async () => {
  const node = await startStrictNode();
  const asRoot = (line, ...more) => node.cli(...AS_ROOT, ...line.split(" "), ...more);
  await asRoot("put shared 1");
  await asRoot("put hidden 2");
  await asRoot("role add reader");
  await asRoot("role grant reader read shared");
  await asRoot("user add root --no-password");
  await asRoot("user add ann --role reader --new-password-file", file("password"));

  // Before authentication is enabled, the command cannot get a token.
  const url = await openConsole([node], [...AS_ROOT, "--user", "ann:secret"]);
  await asRoot("auth enable");
  await withPage(`${url}#keys`, async (page) => {
    await sees(page.locator("header"), "ann");
    await sees(page, "shared");
    assert.doesNotMatch(await page.locator("body").innerText(), /hidden|Log out/);
    assert.equal((await call(url, "slow")).status, 403);

    // Setting the same password again invalidates only the token.
    await asRoot("user passwd ann --new-password-file", file("password"));
    assert.equal(JSON.parse((await call(url, "session")).body).user, "ann");

    await asRoot("user passwd ann --new-password-file", file("other-password"));
    await sees(page.getByRole("alert"), "rejects the credentials");
    assert.equal((await call(url, "slow")).status, 503);
  });
});

test("the login page names the command, which needs a login of its own", async () => {
  const node = await startNode();
  await node.cli("user", "add", "root", "--new-password-file", file("password"));
  await node.cli("auth", "enable");
  await withPage(node.url, (page) => sees(page, "kv-cli console"));
  await assert.rejects(node.cli("console"), { code: 6, stdout: "" });

  await node.cli("login", "root:secret");
  const url = await openConsole([node]);
  assert.equal(JSON.parse((await call(url, "session")).body).user, "root");
});

test("the console moves to the next endpoint when its node stops", async () => {
  const nodes = [await startNode(), await startNode()];
  const url = await openConsole(nodes);

  for (const [index, status] of [200, 502].entries()) {
    nodes[index].child.kill();
    await once(nodes[index].child, "exit");
    assert.equal((await call(url, "session")).status, status);
  }
  await nodes[0].start();
  assert.equal((await call(url, "session")).status, 200);
});

test("a suggested undo names the cluster, and not the address of the command", async () => {
  const node = await startNode();
  const lines = Array.from({ length: 5001 }, (_, at) => `K${at}=1\n`);
  writeFileSync(file("many.env"), lines.join(""));
  await node.cli("import", file("many.env"), "--prefix", "many/");
  await node.cli("delete", "--prefix", "many/");

  await withPage(`${await openConsole([node])}#changes`, async (page) => {
    await press(page, "Undo…");
    await sees(page, `use 'kv-cli --endpoints ${new URL(node.url).host} undo --prefix`);
  });
});
