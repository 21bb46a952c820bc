import assert from "node:assert/strict";
import { once } from "node:events";
import { after, test } from "node:test";

import {
  PATIENT,
  base64,
  freeAddresses,
  logIn,
  press,
  sees,
  startNode,
  stopAll,
  withPage,
} from "./support.js";

const HOSTILE = "hot/<img src=x onerror=alert(1)>\x1b[2J";
const SHOWN = "hot/<img src=x onerror=alert(1)>\\x1b[2J";

after(stopAll);

const firstRow = (page, name) => page.getByRole("region", { name }).locator("tbody tr").first();
const top = async (node, ...words) => JSON.parse(await node.cli("-o", "json", "top", ...words));

test("the busiest keys of all nodes are counted once, and lead to their changes", async () => {
  const addresses = await freeAddresses(6);
  const flags = (at) => [
    ...["--node-id", `${at + 1}`, "--cluster", addresses.slice(0, 3).join()],
    ...PATIENT,
  ];
  const nodes = await Promise.all(
    [0, 1, 2].map((at) => startNode(flags(at), [addresses[at], addresses[at + 3]])),
  );
  for (const node of nodes) await node.cli("put", "ready", "yes");
  // Two thirds of them are forwarded.
  for (let at = 0; at < 30; at++) await nodes[at % 3].put(HOSTILE, `{"same": 1, "counter": ${at}}`);
  await nodes[0].put("large/value", "x".repeat(50_000));
  for (const node of nodes) await node.get("large/value");
  const watch = { create_request: { key: base64("watched/"), range_end: base64("watched0") } };
  const stream = await fetch(`${nodes[1].url}v3/watch`, {
    method: "POST",
    body: JSON.stringify(watch),
  });
  const reader = stream.body.getReader();
  await reader.read();

  const [hot] = (await top(nodes[2], "--hour")).keys;
  assert.deepEqual([hot.key, hot.writes, hot.changes, hot.grown_keys], [HOSTILE, 30, 30, 1]);
  const [large] = (await top(nodes[2], "--hour", "--by", "bytes")).prefixes;
  assert.deepEqual([large.key, large.reads, Math.round(large.bytes / 50_000)], ["large/", 3, 4]);
  const text = await nodes[0].cli("top", "--hour", "hot/");
  assert(text.includes(SHOWN) && !text.includes("large/") && text.includes("127.0.0.1"), text);

  await withPage(`${nodes[0].url}#top`, async (page) => {
    await press(page, "Last hour");
    for (const [order, prefix] of [
      ["Watches", "watched/"],
      ["Growth", "large/"],
      ["Changes", "hot/"],
    ]) {
      await press(page, order);
      await sees(firstRow(page, "Prefixes"), prefix);
    }
    await sees(firstRow(page, "Keys"), "Last changed: counter");
    await reader.cancel();
    nodes[2].child.kill();
    await once(nodes[2].child, "exit");
    await sees(page, "The clients of node 3 are missing");
    await firstRow(page, "Keys").getByText(SHOWN).click();
    await sees(page.locator(".timeline ins"), "counter: 29");
  });
  assert.deepEqual((await top(nodes[0])).missing_nodes, [3]);
});

test("a limited user sees its own requests, and others only on keys that it may read", async () => {
  const node = await startNode();
  for (const name of ["root", "ann"]) {
    await node.etcd("auth/user/add", { name, password: "secret" });
    await node.etcd("auth/role/add", { name });
    await node.etcd("auth/user/grant", { user: name, role: name });
  }
  const perm = { permType: "READWRITE", key: base64("team/"), range_end: base64("team0") };
  await node.etcd("auth/role/grant", { name: "ann", perm });
  await node.etcd("auth/enable", {});
  const as = (user, ...words) => node.cli("--user", `${user}:secret`, ...words);
  for (const key of ["team/theirs", "vault/hidden"]) await as("root", "put", key, "1");
  await as("ann", "put", "team/mine", "1");

  assert.match(await as("root", "top", "--hour"), /vault\/hidden[^]*root at 127/);
  await assert.rejects(node.cli("top"));
  const texts = [await as("ann", "top", "--hour")];
  await withPage(`${node.url}#top`, async (page) => {
    await logIn(page, "ann", "secret");
    // The ranking of the last minute has the same rows, but is about to be replaced.
    const hour = page.waitForResponse((it) => it.request().postDataJSON()?.seconds === 3600);
    await press(page, "Last hour");
    await hour;
    await sees(page, "Other clients");
    texts.push(await page.locator("main").innerText());

    // Unlike the console's other reads, a denied read has the browser's address.
    await page.goto(`${node.url}#keys/vault/denied`);
    await sees(page, "Permission denied");
    // The login form may appear before the reload, which would empty it.
    await Promise.all([page.waitForEvent("load"), press(page, "Log out")]);
    await logIn(page, "root", "secret");
    await page.getByRole("link", { name: "Operations" }).click();
    await page.getByRole("link", { name: "Audit" }).click();
    await sees(page.locator("tr", { hasText: "vault/denied" }), "127.0.0.1");
  });
  for (const text of texts) {
    assert.match(text, /team\/theirs[^]*ann at 127/);
    assert.match(text, /other clients/i);
    assert.doesNotMatch(text, /vault|root/);
  }
});

test("the console's own reads are not counted, but its writes are", async () => {
  const node = await startNode();
  const { header } = await node.put("viewed", "x".repeat(50_000));
  await node.get("viewed");
  const request = { key: base64("viewed"), value: base64("new"), expected: header.revision };
  for (const name of ["get", "history", "save"]) {
    const response = await fetch(`${node.url}console/api/${name}`, {
      method: "POST",
      headers: { "Content-Type": "application/json" },
      body: JSON.stringify(request),
    });
    assert(response.ok, await response.text());
  }

  const [{ reads, writes, bytes }] = (await top(node, "--hour")).keys;
  assert.deepEqual([reads, writes, Math.round(bytes / 50_000)], [1, 2, 2]);
});
