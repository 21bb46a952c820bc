import assert from "node:assert/strict";
import { after, test } from "node:test";

import {
  base64,
  press,
  sees,
  seesCount,
  seesToast,
  startNode,
  stopAll,
  withPage,
} from "./support.js";

after(stopAll);

const LEASES = "/registry/leases/kube-node-lease/";

const rows = (page, hasText) => page.locator(".timeline > li", { hasText });
const row = (page, { header }) => page.locator(`.timeline > [data-id="${header.revision}"]`);

async function renew(node, leases, rounds) {
  const keys = Array.from({ length: leases }, (_, at) => `${LEASES}node-${at}`);
  for (let round = 0; round < rounds; round++) {
    await Promise.all(keys.map((key) => node.put(key, `${round}`)));
  }
}

function putTogether(node, keys) {
  const success = keys.map((key) => ({ requestPut: { key: base64(key) } }));
  return node.etcd("kv/txn", { success });
}

test("updates are folded, but not creations, deletions or changes of two keys", async () => {
  const node = await startNode();
  for (const value of "123") await node.put("hot", value);
  const deletion = await node.etcd("kv/deleterange", { key: base64("hot") });
  const creation = await node.put("hot", "again");
  const both = await putTogether(node, ["hot", "rare"]);
  for (let at = 0; at < 50; at++) await node.put("hot", `${at}`);

  await withPage(`${node.url}#changes`, async (page) => {
    await sees(page, "50 updates since revision 8");
    await sees(page, "2 updates since revision 3");
    await sees(row(page, deletion), "deleted");
    await sees(row(page, creation), "created");
    await sees(row(page, both), "rare");

    const latest = await node.put("hot", "latest");
    await sees(row(page, latest), "51 updates since revision 8");
    await seesCount(rows(page), 6);
    await press(row(page, latest), "Show the last");
    await sees(row(page, latest).locator("ins"), "latest");

    await page.getByRole("link", { name: "51 updates" }).click();
    await rows(page).nth(19).waitFor();
  });
});

test("each update counts once, also with more busy keys than a page has rows", async () => {
  const node = await startNode();
  await renew(node, 25, 1);
  const edit = await node.put("rare", "1");
  await renew(node, 25, 4);

  await withPage(`${node.url}#changes`, async (page) => {
    // The click counts even while the page waits for a new change.
    await rows(page).nth(19).waitFor();
    const clickMeanwhile = async (route) => {
      await press(page, "Older");
      await route.continue();
    };
    await page.route("**/api/changes", clickMeanwhile, { times: 1 });
    await node.put("new/first", "1");
    await row(page, edit).waitFor();
    assert.equal(await rows(page, "4 updates").count(), 25);

    // New rows push folded rows off the page, so the next search covers counted revisions again.
    await page.mouse.move(0, 0);
    await page.evaluate(() => scrollTo(0, 0));
    for (const batch of ["a", "b"]) {
      for (let at = 0; at < 10; at++) await node.put(`new/${batch}${at}`, "1");
      await sees(page, `new/${batch}9`);
    }
    assert.equal(await row(page, edit).count(), 0);
    await press(page, "Older");
    await row(page, edit).waitFor();
    assert.equal(await rows(page, "4 updates").count(), 25);
  });
});

test("excluded prefixes stay hidden after a reload, unless the user asks for one", async () => {
  const node = await startNode();
  const both = await putTogether(node, ["rare", "nöise/a"]);
  await renew(node, 30, 2);

  await withPage(`${node.url}#changes`, async (page) => {
    await press(page, "Exclude Kubernetes' leases");
    await sees(row(page, both), "nöise/a");
    await page.getByLabel("Prefix to exclude").fill("nöise/");
    await press(page, "Exclude");

    await page.reload();
    await sees(row(page, both), "rare");
    assert.doesNotMatch(await page.locator(".timeline").innerText(), /nöise|leases/);

    await page.goto(`${node.url}#changes/${LEASES}node-7`);
    await sees(rows(page), "node-7");

    await page.getByRole("link", { name: "All keys" }).click();
    await press(page.locator(".exclusion", { hasText: "nöise/" }), "Include again");
    await sees(row(page, both), "nöise/a");
  });
});

test("a rollback keeps its own row among the updates of a busy key", async () => {
  const node = await startNode();
  await node.put("app/hot", "right");
  const marker = await node.put("app/marker", "1");
  await node.etcd("kv/deleterange", { key: base64("app/marker") });
  for (const value of "123") await node.put("app/hot", value);

  await withPage(`${node.url}#changes/app/`, async (page) => {
    await press(row(page, marker), "Roll back prefix…");
    await press(page, "Roll back");
    await press(page.getByRole("dialog"), "Roll back");
    await seesToast(page, "Reverted 1 key.");

    await node.put("app/hot", "4");
    await page.mouse.move(0, 0);
    await sees(page, "4 updates since");
    await sees(row(page, { header: { revision: 8 } }).locator("ins"), "right");
  });
});
