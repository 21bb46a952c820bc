import assert from "node:assert/strict";
import { once } from "node:events";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import {
  base64,
  logIn,
  press,
  sees,
  seesCount,
  seesToast,
  startNode,
  stopAll,
  withPage,
} from "./support.js";

const HOSTILE = "app/<img src=x onerror=alert(1)>\u202e";
const SHOWN = "app/<img src=x onerror=alert(1)>\\u{202e}";

after(stopAll);

const entry = (page, { header }) => page.locator(`.timeline > [data-id="${header.revision}"]`);
const remove = (node, key, end = "") =>
  node.etcd("kv/deleterange", { key: base64(key), range_end: base64(end) });

async function putMany(node, prefix, count, value) {
  const put = (at) => ({ requestPut: { key: base64(prefix + at), value: base64(value) } });
  let last;
  for (let first = 0; first < count; first += 100) {
    const success = Array.from({ length: Math.min(100, count - first) }, (_, at) =>
      put(first + at),
    );
    last = await node.etcd("kv/txn", { success });
  }
  return last;
}

async function call(node, name, request, token) {
  const headers = { "Content-Type": "application/json", ...(token && { Authorization: token }) };
  const body = JSON.stringify(request);
  const response = await fetch(`${node.url}console/api/${name}`, { method: "POST", headers, body });
  return { status: response.status, ...(await response.json()) };
}

async function confirm(page, verb) {
  await press(page, verb);
  await press(page.getByRole("dialog"), verb);
}

test("the timeline has diffs and deleted keys, follows the store, and is filtered", async () => {
  const node = await startNode();
  await node.put(HOSTILE, '{"port": 80, "host": "a"}');
  const edit = await node.put(HOSTILE, '{"port": 81, "host": "a"}');
  await putMany(node, "bulk/", 1500, "v");
  const purge = await remove(node, "bulk/", "bulk0");
  for (let at = 0; at < 30; at++) await node.put("other", `${at}`);
  await withPage(`${node.url}#changes`, async (page) => {
    await page.getByLabel("Fold repeated changes").uncheck();
    await sees(page, "Searched back to");
    const deletion = await remove(node, HOSTILE);
    await sees(entry(page, deletion), SHOWN);
    await sees(entry(page, deletion).locator("del"), "81");
    await seesCount(page.locator(".timeline > li"), 20);
    await press(page, "Older");
    await sees(entry(page, purge), "1,500 keys deleted");
    const revisions = await page.$$eval(".timeline > li", (all) => all.map((it) => +it.dataset.id));
    assert.deepEqual(
      revisions,
      revisions.map((_, at) => revisions[0] - at),
    );

    await page.getByLabel("Key prefix").fill("app/");
    await press(page, "Filter");
    await sees(entry(page, edit).locator("ins"), "port: 81");
    await seesCount(page.locator(".timeline > li"), 3);

    // Under the pointer, no row moves.
    await entry(page, edit).hover();
    const late = await node.put("app/late", "1");
    await sees(page, "Paused");
    assert.equal(await entry(page, late).count(), 0);
    await page.mouse.move(0, 0);
    await entry(page, late).waitFor();
  });
});

test("a prefix is rolled back, but never over a change that the preview has not shown", async () => {
  const node = await startNode();
  const large = "x".repeat(1_200_000);
  await Promise.all([
    node.put("app/kept", "old"),
    node.put("app/gone", large),
    node.put("apple", "1"),
  ]);
  await node.etcd("lease/grant", { ID: 7, TTL: 3600 });
  const mistake = await node.put("app/kept", "wrong");
  await Promise.all([remove(node, "app/gone"), node.put(HOSTILE, "new"), node.put("apple", "2")]);
  await node.put("app/lock", "held", 7);
  await withPage(`${node.url}#changes/app/`, async (page) => {
    await press(entry(page, mistake), "Roll back prefix…");
    await sees(page, "This will recreate 1 key, restore 1 key and delete 1 key");
    await sees(page, "its lease has expired: app/lock");
    await sees(page, "This is not atomic");
    await sees(page.locator(".undo"), SHOWN);
    await node.put("app/gone", "unseen");
    await confirm(page, "Roll back");
    await sees(page, "Nothing was changed");
    assert.equal(String(await node.get("app/kept")), "wrong");

    await press(page, "Preview again");
    await sees(page.locator("del"), "unseen");
    await node.put("app/later", "stays");
    await confirm(page, "Roll back");
    await sees(page, "Changed since the preview: app/later");

    await press(page, "Skip 1 key");
    await confirm(page, "Roll back");
    await seesToast(page, "Reverted 3 keys.");
  });
  const keys = ["app/kept", "app/gone", HOSTILE, "app/lock", "app/later", "apple"];
  const values = await Promise.all(keys.map(async (key) => (await node.get(key))?.toString()));
  assert.deepEqual(values, ["old", large, undefined, "held", "stays", "2"]);
});

test("a rollback finds a conflict before it writes, and rejects a compacted or a vast past", async () => {
  const node = await startNode();
  const { header } = await putMany(node, "app/", 300, "right");
  await putMany(node, "app/", 300, "wrong");
  const request = { prefix: base64("app/"), to: header.revision };
  const { seen, transactions } = await call(node, "plan", request);
  assert.equal(transactions, 3);
  await node.put("app/99", "the last key in order");
  const { done, changed } = await call(node, "undo", { ...request, seen });
  assert.deepEqual([done, changed.map(atob)], [0, ["app/99"]]);

  await putMany(node, "app/more", 5000, "v");
  assert.match((await call(node, "plan", request)).error, /more than 5000 keys.*kv-cli rollback/);
  await node.etcd("kv/compaction", { revision: seen });
  assert.match((await call(node, "undo", { ...request, seen })).error, /compacted/);
  assert.equal(String(await node.get("app/98")), "wrong");
});

test("without users, times survive a crash, and lead to a moment", async () => {
  const node = await startNode();
  await node.cli("put", "app/key", "first");
  // The record and the input have a resolution of a second.
  const between = 1000 * Math.ceil(Date.now() / 1000) + 2000;
  // The page sends the age of the moment, so a slow request arrives at a later moment.
  await sleep(between + 4000 - Date.now());
  const second = await node.put("app/key", "second");
  await sleep(1500);
  const ageOf = async () =>
    (await call(node, "changes", { prefix: "" })).entries[0].author.ageMillis;
  const age = await ageOf();
  node.child.kill("SIGKILL");
  await once(node.child, "exit");
  await node.start();
  await node.cli("get", "app/key");
  assert(age > 0 && (await ageOf()) > age);

  // After midnight, the page would add the date to the time.
  const zone =
    new Date().getUTCHours() < 12
      ? { id: "Asia/Kolkata", hours: 5.5 }
      : { id: "Pacific/Marquesas", hours: -9.5 };
  await withPage(
    `${node.url}#changes/app/`,
    async (page) => {
      await sees(entry(page, second), /^\d\d:\d\d:\d\d$/);
      const local = new Date(between + zone.hours * 3_600_000).toISOString().slice(0, 19);
      await page.getByLabel("Up to").fill(local.replace(/:00$/, ""));
      await entry(page, second).waitFor({ state: "detached" });
      await press(page, "Roll back to this moment…");
      await confirm(page, "Roll back");
      await seesToast(page, "Reverted 1 key.");
    },
    { timezoneId: zone.id },
  );
  assert.equal(String(await node.get("app/key")), "first");
});

/** Rolls `app/` back to the time that the row of a change shows. */
async function rollBackToRow(page, change, later) {
  const shown = await entry(page, change).locator("b").first().innerText();
  const today = await page.evaluate(() => new Date().toLocaleDateString("sv"));
  await page.getByLabel("Up to").fill(`${today}T${shown}`.replace(/:00$/, ""));
  await entry(page, later).waitFor({ state: "detached" });

  await press(page, "Roll back to this moment…");
  await confirm(page, "Roll back");
  await seesToast(page, "Reverted 1 key.");
}

/** Waits until the clock shows these milliseconds of a second, one or two seconds from now. */
const reach = (millis) => sleep(1000 * Math.ceil(Date.now() / 1000) + 1000 + millis - Date.now());

/** A zone in which it is about noon, so that no row gets a date. */
function noon() {
  const hours = new Date().getUTCHours() - 12;
  return { timezoneId: `Etc/GMT${hours < 0 ? "" : "+"}${hours}` };
}

test("a rollback to the time of a row keeps the change of that row", async () => {
  const node = await startNode();
  await node.put("app/key", "old");
  await reach(300);
  const good = await node.put("app/key", "good");
  // The page sends the age of the moment, so a slow request arrives at a later moment.
  await sleep(5000);
  const bad = await node.put("app/key", "bad");

  const use = async (page) => {
    await page.getByLabel("Fold repeated changes").uncheck();
    await rollBackToRow(page, good, bad);
  };
  await withPage(`${node.url}#changes/app/`, use, noon());
  assert.equal(String(await node.get("app/key")), "good");
});

test("with users, the time of a row holds although the next second has a write", async () => {
  const node = await startNode();
  await node.etcd("auth/user/add", { name: "ann", password: "secret" });
  await node.put("app/key", "old");
  // The nodes' own records give both writes the time of the second.
  await reach(700);
  const good = await node.put("app/key", "good");
  await sleep(800);
  await node.put("other", "");
  await sleep(5000);
  const bad = await node.put("app/key", "bad");

  const use = async (page) => {
    await page.getByLabel("Fold repeated changes").uncheck();
    await rollBackToRow(page, good, bad);
  };
  await withPage(`${node.url}#changes/app/`, use, noon());
  assert.equal(String(await node.get("app/key")), "good");
});

test("a limited user sees only its keys, with their authors but without addresses", async () => {
  const node = await startNode();
  for (const name of ["root", "ann"]) {
    await node.etcd("auth/user/add", { name, password: "secret" });
    await node.etcd("auth/role/add", { name });
    await node.etcd("auth/user/grant", { user: name, role: name });
  }
  const perm = { permType: "READ", key: base64("app/"), range_end: base64("app0") };
  await node.etcd("auth/role/grant", { name: "ann", perm });
  const success = ["app/open", "vault/hidden"].map((key) => ({ requestPut: { key: base64(key) } }));
  const both = await node.etcd("kv/txn", { success });
  await node.etcd("auth/enable", {});
  for (const key of ["app/open", "vault/hidden"])
    await node.cli("--user", "root:secret", "put", key, "1");

  await withPage(`${node.url}#changes`, async (page) => {
    await logIn(page, "ann", "secret");
    await sees(page, "by root");
    await seesCount(page.locator(".timeline > li"), 2);
    assert.doesNotMatch(await page.locator("main").innerText(), /vault|127\.0\.0\.1|2 keys/);
    await press(page.locator(".timeline"), "Undo…");
    await sees(page, "You have no permission to write: app/open");
  });
  const login = async (name) =>
    (await node.etcd("auth/authenticate", { name, password: "secret" })).token;
  const plan = await call(node, "plan", { revision: both.header.revision }, await login("ann"));
  assert.deepEqual([plan.keys, plan.overwritten.map(atob)], [[], ["app/open"]]);
  const undo = { revision: String(Number(both.header.revision) + 1), seen: plan.seen };
  assert.equal((await call(node, "undo", undo, await login("ann"))).status, 403);
  const hidden = {
    prefix: base64("vault/"),
    key: base64("vault/hidden"),
    from: "1",
    to: "2",
    reveal: true,
  };
  for (const name of ["compare", "plan"]) {
    assert.equal((await call(node, name, hidden, await login("ann"))).status, 403);
  }
  for (const name of ["changes", "moment", "top"]) {
    const request = { prefix: "", millis: 1, time: "", order: "bytes", seconds: 60 };
    assert.equal((await call(node, name, request)).status, 401);
  }
  const { entries } = await call(node, "changes", { prefix: "" }, await login("root"));
  assert.match(entries[0].author.address, /^127\.0\.0\.1:/);
});

test("a rollback leaves alone what has changed its lease, and sees a key come and go", async () => {
  const node = await startNode();
  for (const ID of [7, 8]) await node.etcd("lease/grant", { ID, TTL: 3600 });
  const leased = ["app/handed-over", "app/permanent", "app/released"];
  for (const key of leased) await node.put(key, "ann", 7);
  const { header } = await node.put("app/job", "old");
  await node.put(leased[0], "bob", 8);
  await node.put(leased[1], "ann");
  for (const key of [leased[2], "app/job"]) await remove(node, key);
  const request = { prefix: base64("app/"), to: header.revision };
  const plan = await call(node, "plan", request);
  assert.deepEqual([plan.keys.length, plan.leased.map(atob)], [1, leased]);
  await node.put("app/job", "new");
  await remove(node, "app/job");
  const { done, changed } = await call(node, "undo", { ...request, seen: plan.seen });
  assert.deepEqual([done, changed.map(atob)], [0, ["app/job"]]);
});

test("a rollback that stops half way has deleted no moved value", async () => {
  const node = await startNode();
  const { header } = await putMany(node, "app/old/", 200, "v");
  await remove(node, "app/old/", "app/old0");
  await putMany(node, "app/new/", 200, "v");
  const request = { prefix: base64("app/"), to: header.revision };
  const { seen } = await call(node, "plan", request);

  // The user may recreate the old keys, but may not delete the new ones.
  for (const name of ["root", "ann"]) {
    await node.etcd("auth/user/add", { name, password: "secret" });
    await node.etcd("auth/role/add", { name });
    await node.etcd("auth/user/grant", { user: name, role: name });
  }
  await node.cli("role", "grant", "ann", "read", "app/", "--prefix");
  await node.cli("role", "grant", "ann", "write", "app/old/", "--prefix");
  await node.etcd("auth/enable", {});
  const { token } = await node.etcd("auth/authenticate", { name: "ann", password: "secret" });

  const { done, error } = await call(node, "undo", { ...request, seen }, token);
  assert(done === 128 && error, `${done}: ${error}`);
  assert.equal(await node.cli("--user", "ann:secret", "list", "app/", "--count-only"), "328\n");
});

test("the last write before a crash is not dated at the restart", async () => {
  const node = await startNode();
  await node.cli("put", "app/a", "1");
  for (const value of "234") await node.put("app/a", value);
  node.child.kill("SIGKILL");
  await once(node.child, "exit");
  const downAt = Date.now();
  await sleep(2000);
  await node.start();
  await node.cli("get", "app/a");
  const downFor = Date.now() - downAt;
  const { ageMillis } = (await call(node, "changes", { prefix: "" })).entries[0].author;
  assert(ageMillis === null || ageMillis >= downFor, `${ageMillis}`);
});

test("a preview names the keys that the user may only read, and offers to skip them", async () => {
  const node = await startNode();
  const success = ["own/key", "shared/key"].map((key) => ({ requestPut: { key: base64(key) } }));
  const both = await node.etcd("kv/txn", { success });
  for (const name of ["root", "ann"]) {
    await node.etcd("auth/user/add", { name, password: "secret" });
    await node.etcd("auth/role/add", { name });
    await node.etcd("auth/user/grant", { user: name, role: name });
  }
  await node.cli("role", "grant", "ann", "readwrite", "own/key");
  await node.cli("role", "grant", "ann", "read", "shared/key");
  await node.etcd("auth/enable", {});

  await withPage(`${node.url}#changes`, async (page) => {
    await logIn(page, "ann", "secret");
    await press(entry(page, both), "Undo…");
    await sees(page, "You have no permission to write: shared/key");
    await press(page, "Skip 1 key");
    await confirm(page, "Undo");
    await seesToast(page, "Reverted 1 key.");
  });
  assert.equal(await node.cli("--user", "root:secret", "list"), "shared/key\n");
});
