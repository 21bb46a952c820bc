import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";

import { base64, press, sees, seesToast, startNode, stopAll, withPage } from "./support.js";

after(stopAll);

const node = await startNode();

const entry = (page, { header }) => page.locator(`.timeline > [data-id="${header.revision}"]`);
const put = (key, value) => ({ requestPut: { key: base64(key), value: base64(value) } });
const remove = (key) => ({ requestDeleteRange: { key: base64(key) } });
const commit = (...success) => node.etcd("kv/txn", { success });
const values = (...keys) => Promise.all(keys.map(async (it) => (await node.get(it))?.toString()));

async function confirm(page, verb, counts) {
  await press(page, verb);
  await sees(page.getByRole("dialog"), `This will ${counts}.`);
  await press(page.getByRole("dialog"), verb);
}

test("an undo reverts one revision, and names a key that was written again", async () => {
  await commit(put("db", "good"), put("db-port", "1"));
  const mistake = await commit(put("db", "bad"), put("db-port", "2"), put("db-typo", "x"));
  await commit(put("db-replica", "unrelated"), put("db-port", "3"));

  await withPage(`${node.url}#changes`, async (page) => {
    await entry(page, mistake).waitFor();
    assert.equal(await page.getByRole("button", { name: /Roll back/ }).count(), 0);
    await press(entry(page, mistake), "Undo…");
    await sees(page, "a later revision has changed the key: db-port");
    await sees(page, "only a part of the change, and skips 1 key");
    await confirm(page, "Undo", "restore 1 key and delete 1 key");
    await seesToast(page, "Reverted 2 keys.");
  });
  const found = await values("db", "db-port", "db-typo", "db-replica");
  assert.deepEqual(found, ["good", "3", undefined, "unrelated"]);
});

test("the list shows an undo, although the pointer rests on the list", async () => {
  // These rows make the list reach the place of the dialog's button.
  for (let at = 0; at < 10; at++) await node.put(`row/${at}`, "first");
  // The undo will be the third update in a row, which would count as routine and lose its diff.
  await node.put("row/0", "good");
  const mistake = await node.put("row/0", "bad");
  const undone = { header: { revision: Number(mistake.header.revision) + 1 } };

  await withPage(`${node.url}#changes`, async (page) => {
    await press(entry(page, mistake), "Undo…");
    await confirm(page, "Undo", "restore 1 key");

    await page.locator(".timeline:hover").waitFor();
    await sees(entry(page, undone).locator("ins"), "good");
  });
});

test("a rollback discards no moved value, and an undo moves it back", async () => {
  await node.put("old/a", "only copy");
  const move = await commit(remove("old/a"), put("new/a", "only copy"));

  await withPage(`${node.url}#changes/new/`, async (page) => {
    await press(entry(page, move), "Roll back prefix…");
    await sees(page, "has moved a value from old/a to new/a");
    assert.equal(await page.locator("button.danger").count(), 0);

    await press(page, `Undo revision ${move.header.revision} instead…`);
    await confirm(page, "Undo", "recreate 1 key and delete 1 key");
    await seesToast(page, "Reverted 2 keys.");
  });
  assert.deepEqual(await values("old/a", "new/a"), ["only copy", undefined]);
});

test("Undo on the Keys page reverts both halves of a move", async () => {
  await node.put("here", "only copy");
  await commit(remove("here"), put("there", "only copy"));

  await withPage(`${node.url}#keys/there`, async (page) => {
    await page.getByRole("button", { name: "Undo" }).click();
    await confirm(page, "Undo", "recreate 1 key and delete 1 key");
    await sees(page, "This key does not exist");
  });
  assert.deepEqual(await values("here", "there"), ["only copy", undefined]);
});

test("Restore warns before it discards a moved value", async () => {
  await commit(put("source", "only copy"), put("target", "old"));
  await commit(remove("source"), put("target", "only copy"));

  await withPage(`${node.url}#keys/target`, async (page) => {
    await press(page, "Restore");
    await sees(page.getByRole("dialog"), "has moved a value from source to target");
  });
});

test("a lease with objects of Kubernetes cannot be revoked", async () => {
  await node.etcd("lease/grant", { ID: 5, TTL: 3600 });
  await node.put("/registry/masterleases/10.0.0.1", "k8s\0", 5);

  await withPage(`${node.url}#operations/leases`, async (page) => {
    await press(page, "Revoke");
    await seesToast(page, "Lease 5 holds objects of Kubernetes");
    assert.equal(await page.getByRole("dialog").count(), 0);
  });
});

test("a key that keeps changing is named, and can be skipped", async () => {
  await commit(put("app/host", "good"), put("app/beat", "1"));
  const mistake = await commit(put("app/host", "bad"), put("app/beat", "2"));

  await withPage(`${node.url}#changes/app/`, async (page) => {
    await press(entry(page, mistake), "Roll back prefix…");
    await sees(page, "This will");
    await node.put("app/beat", "3");
    await confirm(page, "Roll back", "restore 2 keys");
    await sees(page, "Changed since the preview: app/beat");

    await press(page, "Skip 1 key");
    await sees(page, "Skipped at your request: app/beat");
    await node.put("app/beat", "4");
    await confirm(page, "Roll back", "restore 1 key");
    await seesToast(page, "Reverted 1 key.");
  });
  assert.deepEqual(await values("app/host", "app/beat"), ["good", "4"]);
});

test("a rollback stops if other keys of its prefix have changed since the preview", async () => {
  await node.etcd("lease/grant", { ID: 9, TTL: 3600 });
  await commit(put("rb/a", "good"), put("rb/b", "good"));
  const mistake = await node.put("rb/a", "bad");

  await withPage(`${node.url}#changes/rb/`, async (page) => {
    await press(entry(page, mistake), "Roll back prefix…");
    await sees(page, "This will");
    await commit(put("rb/b", "later"), put("rb/c", "later"));
    await confirm(page, "Roll back", "restore 1 key");
    await sees(page, "Changed since the preview: rb/b, rb/c");
    assert.deepEqual(await values("rb/a"), ["bad"]);

    // Neither a lock nor a key outside the prefix would be reverted, so they stop nothing.
    await press(page, "Preview again");
    await sees(page, "This will");
    await node.put("rb/lock/9", "", 9);
    await node.put("rb-other", "later");
    await confirm(page, "Roll back", "restore 2 keys and delete 1 key");
    await seesToast(page, "Reverted 3 keys.");
  });
  const found = await values("rb/a", "rb/b", "rb/c", "rb/lock/9");
  assert.deepEqual(found, ["good", "good", undefined, ""]);
});

test("the objects of Kubernetes are read-only, and lead to the runbook", async () => {
  const fixture = (name) => readFileSync(new URL(`kubernetes/${name}.bin`, import.meta.url));
  await commit(put("/k8s/live", fixture("widget")), put("/k8s/gone", fixture("configmap")));
  const plain = await node.put("/k8s/plain", "text");
  const deletion = await commit(remove("/k8s/gone"));

  await withPage(`${node.url}#changes//k8s/`, async (page) => {
    const writers = { name: /^(Edit|Delete|Undo|Restore|Create it|Roll back)/, disabled: false };
    const link = entry(page, deletion).getByRole("link", { name: "Recover a deleted namespace" });
    const [runbook] = await Promise.all([page.waitForEvent("popup"), link.click()]);
    await sees(runbook, "quorate-recover-namespace");
    await runbook.close();
    assert.equal(await entry(page, deletion).getByRole("button", writers).count(), 0);

    await press(entry(page, plain), "Roll back prefix…");
    await sees(page, "belongs to Kubernetes: /k8s/gone");
    await confirm(page, "Roll back", "delete 1 key");
    await seesToast(page, "Reverted 1 key.");

    for (const key of ["/k8s/live", "/k8s/gone", "/registry/namespaces/new"]) {
      await page.goto(`${node.url}#keys/${key}`);
      const card = page.locator(`.value[data-id="${base64(key)}"]`);
      await card.locator(".history").waitFor({ state: "attached" });
      await sees(card, "read-only here");
      assert.equal(await card.getByRole("button", writers).count(), 0, key);
    }
  });
  assert.equal(await node.get("/k8s/gone"), null);
});

test("an undo that would need too much of the node's memory names the command to run", async () => {
  // A plan abbreviates values, but not keys.
  for (let batch = 0; batch < 40; batch++) {
    const success = Array.from({ length: 100 }, (_, at) => ({
      requestPut: { key: base64(`large/${batch}/${at}/${"x".repeat(4000)}`) },
    }));
    await node.etcd("kv/txn", { success });
  }
  const range = { key: base64("large/"), range_end: base64("large0") };
  const { revision } = (await node.etcd("kv/deleterange", range)).header;

  // A large deletion enters the history in the background, and a watch waits for that.
  const createRequest = { key: base64("marker"), startRevision: revision };
  await node.put("marker", "");
  const body = JSON.stringify({ createRequest });
  for await (const chunk of (await fetch(`${node.url}v3/watch`, { method: "POST", body })).body) {
    if (Buffer.from(chunk).includes("events")) break;
  }

  const response = await fetch(`${node.url}console/api/plan`, {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify({ revision }),
  });
  const command = `kv-cli undo --prefix --revision ${revision}-${revision} ""`;
  assert.equal((await response.json()).error, `more than 32 MiB have changed: use '${command}'`);
});

test("an undo says that its revision is one of several transactions of a command", async () => {
  const first = await commit(...Array.from({ length: 128 }, (_, at) => put(`parts/${at}`, "v")));
  await node.put("elsewhere", "v");
  const last = await commit(put("parts/a", "v"), put("parts/b", "v"));
  const separate = await commit(put("parts/c", "v"), put("parts/d", "v"));

  await withPage(`${node.url}#changes/parts/`, async (page) => {
    for (const [own, other] of [
      [first, last],
      [last, first],
    ]) {
      await press(entry(page, own), "Undo…");
      await sees(page, `only a part of a change: revision ${other.header.revision} may belong`);
      await press(page, "Close");
    }

    await press(entry(page, separate), "Undo…");
    await sees(page, "This will delete 2 keys.");
    assert.doesNotMatch(await page.locator(".undo").innerText(), /only a part/);
  });
});

test("two changes of a long value are undone newest first", async () => {
  const versions = [];
  for (const digit of "123") versions.push(await node.put("twice/a", digit.repeat(2000)));

  await withPage(`${node.url}#changes/twice/a`, async (page) => {
    await page.getByLabel("Fold repeated changes").uncheck();
    let revision = Number(versions[2].header.revision);
    for (const version of [versions[2], versions[1]]) {
      await press(entry(page, version), "Undo…");
      await confirm(page, "Undo", "restore 1 key");
      await entry(page, { header: { revision: ++revision } }).waitFor();
    }
  });
  assert.deepEqual(await values("twice/a"), ["1".repeat(2000)]);
});
