import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";

import {
  base64,
  cli,
  directory,
  press,
  sees,
  seesToast,
  startNode,
  stopAll,
  withPage,
} from "./support.js";

/** More than the console can undo, and enough for a deletion that is swept later. */
const MANY = 10_000;

let node;
before(async () => {
  node = await startNode();
  const file = join(directory, "many.env");
  writeFileSync(file, Array.from({ length: MANY }, (_, at) => `k${10_000 + at}=v\n`).join(""));
  await node.cli("import", file, "--prefix", "many/");
});
after(stopAll);

async function download(page, start) {
  const [saved] = await Promise.all([page.waitForEvent("download"), start()]);
  const file = join(directory, saved.suggestedFilename());
  await saved.saveAs(file);
  return file;
}

test("a folder is exported exactly, deleted only as previewed, and restored", async () => {
  const { ID } = await node.etcd("lease/grant", { TTL: 3600 });
  await node.put("app/", "");
  await node.put(`app/<img src=x>${"k".repeat(200)}`, '\ufeff"é"\r\n\0');
  await node.put(Buffer.from("app/deep/\xff", "latin1"), [0xfe, 0]);
  await node.put("app/leased", "v", ID);
  await node.put("app0", "neighbour");
  const original = await node.cli("export", "app/");

  const use = async (page) => {
    const file = await download(page, () => press(page, "Export"));
    assert.equal(readFileSync(file, "utf8"), original);

    await press(page, "Delete…");
    await sees(page, "1 key has a lease");
    await sees(page.locator(".deletion"), "app/<img src=x>");
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360);
    await node.put("app/unseen", "v");
    await press(page, "Delete 4 keys");
    await press(page.getByRole("dialog"), "Delete");
    await sees(page, "Nothing was deleted");
    const complete = await node.cli("export", "app/");

    await press(page, "Delete…");
    await press(page, "Delete 5 keys");
    await press(page.getByRole("dialog"), "Delete");
    await sees(page, "This folder has no keys.");
    assert(await node.get("app0"));

    await press(page, "Undo…");
    await press(page, "Undo");
    await press(page.getByRole("dialog"), "Undo");
    await seesToast(page, "Reverted 5 keys.");
    assert.equal(await node.cli("export", "app/"), complete);

    await page.getByRole("link", { name: "(the prefix itself)" }).click();
    await sees(page, "History");

    await node.etcd("kv/deleterange", { key: base64("app/"), range_end: base64("app0") });
    await node.cli("import", file);
    assert.equal(await node.cli("export", "app/"), original);
  };
  await withPage(`${node.url}#keys/app/`, use, { viewport: { width: 360, height: 740 } });
});

test("Kubernetes' objects are not deleted, and Secrets are exported only on request", async () => {
  await node.put("/registry/secrets/shop/db", "classified");
  await withPage(`${node.url}#keys//registry/`, async (page) => {
    await press(page, "Delete…");
    await sees(page, "read-only here");
    assert.equal(await page.locator(".deletion").count(), 0);

    await press(page, "Export");
    const file = await download(page, () => press(page, "Export with secrets"));
    assert.match(readFileSync(file, "utf8"), /classified/);
    await page.locator("[data-id=Export]:focus").waitFor();
  });
});

test("a link scrolls to its key, and the tree is one tab stop", async () => {
  await withPage(`${node.url}#keys`, async (page) => {
    for (const name of ["k10090", "k15000"]) {
      await page.goto(`${node.url}#keys/many/${name}`);
      await page.waitForFunction((name) => {
        const row = document.querySelector(".tree [aria-current]");
        if (!row?.textContent.startsWith(name)) return false;
        const { x, y } = row.getBoundingClientRect();
        return row.contains(document.elementFromPoint(x + 10, y + 10));
      }, name);
    }

    await page.getByLabel("Search keys").focus();
    for (const [key, focused] of [
      ["Tab", ":has-text('k15000')"],
      ["ArrowDown", ":has-text('k15001')"],
      ["End", ":has-text('Next keys')"],
      ["Enter", ":has-text('k15100')"],
      ["ArrowLeft", ":has-text('many/')"],
      ["ArrowRight", ":has-text('Previous keys')"],
      ["m", "[aria-expanded=true]"],
      ["Enter", "[aria-current]"],
      ["Tab", "[name=key]"],
      ["Shift+Tab", ":has-text('many/')"],
      ["ArrowLeft", "[aria-expanded=false]"],
    ]) {
      await page.keyboard.press(key);
      await page.locator(`.tree :focus:is(${focused})`).waitFor();
    }

    // A click begins with the focus, and is lost if that removes the row.
    const keepsRow = await page.getByLabel("Search keys").evaluate((search) => {
      const row = document.querySelector(".tree .row");
      search.focus();
      search.value = "many";
      search.dispatchEvent(new Event("input"));
      row.focus();
      return row.isConnected;
    });
    assert(keepsRow);
  });
});

test("a large folder is exported at one revision, and its deletion names the way back", async () => {
  const original = await node.cli("export", "many/");
  await withPage(`${node.url}#keys/many/`, async (page) => {
    await page.route("**/api/pairs", async (route) => {
      if (route.request().postDataJSON().from) await node.put("many/k15000", "later");
      await route.fallback();
    });
    const file = await download(page, () => press(page, "Export"));
    assert(readFileSync(file, "utf8") === original);

    await page.unroute("**/api/pairs");
    await press(page, "Delete…");
    await sees(page, "Only kv-cli can undo");
    await press(page, "Delete 10,000 keys");
    await press(page.getByRole("dialog"), "Delete");
    const command = await page.locator(".outcome code").innerText();
    assert(command.startsWith(`kv-cli --endpoints ${new URL(node.url).origin} undo `), command);
    await cli(...command.split(" ").slice(1));
    assert.equal(String(await node.get("many/k15000")), "later");
  });
});

test("an undo sees a large deletion immediately, and names the command for it", async () => {
  const range = { key: base64("many/"), range_end: base64("many0") };
  const { header } = await node.etcd("kv/deleterange", range);
  const planError = async (request) => {
    const response = await fetch(`${node.url}console/api/plan`, {
      method: "POST",
      headers: { "Content-Type": "application/json", Origin: new URL(node.url).origin },
      body: JSON.stringify(request),
    });
    return (await response.json()).error;
  };
  assert.match(await planError({ revision: header.revision }), /more than 5000 keys have changed/);

  const error = await planError({ prefix: range.key, to: String(header.revision - 1) });
  const [, words] = /use 'kv-cli (.*)'/.exec(error);
  await node.cli(...words.split(" "));
  assert(await node.get("many/k10000"), error);
});

test("a folder shows the quota that its keys count for", async () => {
  await node.cli("quota", "set", "tenants/", "--each-child", "--keys", "2");
  await node.put("tenants/a/deep/1", "v");

  await withPage(`${node.url}#keys/tenants/a/deep/`, async (page) => {
    await sees(page, "The quota of tenants/a/: 1 of 2 keys.");
    await node.put("tenants/a/2", "v");
    await sees(page, "It is full, so new keys are rejected.");

    await page.goto(`${node.url}#keys/tenants/`);
    await sees(page, "Each child has its own quota. That of the other keys in tenants/: 0 of 2");

    await page.goto(`${node.url}#operations/quotas`);
    await sees(page.getByRole("row", { name: "tenants/a/ full" }), "2 of 2");
  });
});

test("a lock whose name ends in /write has a holder, unless an older reader is there", async () => {
  for (const [ID, name] of [
    [0xb1, "db/write"],
    [0xb2, "db/write"],
    [0xb3, "file/read"],
    [0xb4, "file/write"],
  ]) {
    await node.etcd("lease/grant", { ID, TTL: 629 });
    await node.put(`${name}/${ID.toString(16)}`, "", ID);
  }

  await withPage(`${node.url}#operations/locks`, async (page) => {
    await sees(page.getByRole("row", { name: "db/write/b1" }), "holder");
    await sees(page.getByRole("row", { name: "db/write/b2" }), "waiter 1");
    await sees(page.getByRole("row", { name: "file/read/b3" }), "holder");
    await sees(page.getByRole("row", { name: "file/write/b4" }), "waiter 1");
  });
});

test("short values appear as text after a press, follow changes, and are hidden again", async () => {
  await node.put("shown/host", "<b>db1</b>");
  await node.put("shown/long", "x".repeat(201));
  await node.put("shown/raw", [0xff]);
  await node.put("shown/secret", '{"apiVersion":"v1","kind":"Secret","data":{"a":"hunter2"}}');

  await withPage(`${node.url}#keys/shown/`, async (page) => {
    const folder = page.locator(".folder");
    await sees(folder, "host");
    assert.doesNotMatch(await folder.innerText(), /db1/);

    await press(folder, "Show values");
    for (const text of ["<b>db1</b>", "(long)", "(binary)", "(secret)"]) await sees(folder, text);
    assert.doesNotMatch(await folder.innerText(), /hunter2|xxx/);

    await node.put("shown/host", "db2");
    await sees(folder, "db2");
    await press(folder, "Hide values");
    await sees(folder, "Show values");
    assert.doesNotMatch(await folder.innerText(), /db2/);
  });
});
