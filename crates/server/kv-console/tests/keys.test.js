import assert from "node:assert/strict";
import { once } from "node:events";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { base64, press, sees, seesToast, startNode, stopAll, withPage } from "./support.js";

let node;
before(async () => (node = await startNode()));
after(stopAll);

const openKey = (key, use, options) => withPage(`${node.url}#keys/${key}`, use, options);
const editor = (page) => page.getByRole("textbox", { name: "Value" });
const text = async (key) => (await node.get(key))?.toString();

test("an edit appears in the history as a line diff, and can be undone", async () => {
  await node.put("app/config", "a\nb\nc\n");
  await openKey("app/config", async (page) => {
    await press(page, "Edit");
    await editor(page).fill("a\nB\nc\n");
    await press(page, "Save");
    await seesToast(page, "Saved.");
    assert.equal(await text("app/config"), "a\nB\nc\n");
    const [latest, first] = await page.locator(".history li").all();
    assert.deepEqual(await latest.locator("del, ins").allInnerTexts(), ["b", "B"]);
    assert.match(await first.innerText(), /created[^]*ago/);

    await press(page, "Restore");
    await press(page.getByRole("dialog"), "Yes");
    await seesToast(page, "has the value of");
    assert.equal(await text("app/config"), "a\nb\nc\n");

    await press(page, "Delete");
    await press(page.getByRole("dialog"), "Delete");
    await sees(page, "This key does not exist");
    await sees(page.locator(".history"), "deleted");
    await press(page, "Restore");
    await press(page.getByRole("dialog"), "Yes");
    await page.locator(".history li").nth(4).waitFor();
    assert.equal(await text("app/config"), "a\nb\nc\n");
  });
});

test("a restore keeps a live lease, and asks before a lock returns without one", async () => {
  for (const ID of [1, 2]) await node.etcd("lease/grant", { ID, TTL: 3600 });
  await node.put("held", "first", 1);
  await node.etcd("lease/revoke", { ID: 1 });
  await node.put("held", "second", 2);
  await openKey("held", async (page) => {
    await press(page, "Restore");
    await press(page.getByRole("dialog"), "Yes");
    await seesToast(page, "has the value of");
    assert.equal(await text("held"), "first");
    // The history stands still while the pointer is on one of its buttons.
    await page.mouse.move(0, 0);
    await node.etcd("lease/revoke", { ID: 2 });
    await page.locator(".history li").nth(4).waitFor();
    await press(page, "Restore");
    await press(page.getByRole("dialog"), "Yes");
    await sees(page.getByRole("dialog"), "held for ever");
    await press(page, "Cancel");
    assert.equal(await text("held"), undefined);

    // The key comes and goes while the question is open.
    await press(page, "Restore");
    await page.getByRole("dialog").waitFor();
    await node.put("held", "unseen");
    await node.etcd("kv/deleterange", { key: base64("held") });
    await press(page.getByRole("dialog"), "Yes");
    await seesToast(page, "Nothing was written");
    await sees(page.locator(".history"), "unseen");
  });
});

test("an edit asks before it makes an expired key permanent", async () => {
  await node.etcd("lease/grant", { ID: 3, TTL: 3600 });
  await node.put("registration", "up", 3);
  await openKey("registration", async (page) => {
    await press(page, "Edit");
    await editor(page).fill("draining");
    await node.etcd("lease/revoke", { ID: 3 });
    await sees(page, "deleted this key since");

    for (const [choice, expected] of [
      ["Cancel", undefined],
      ["Save without a lease", "draining"],
    ]) {
      await press(page, "Save");
      await press(page.getByRole("dialog"), "Overwrite their change");
      await sees(page.getByRole("dialog"), "stays until it is deleted");
      await press(page.getByRole("dialog"), choice);
      if (expected) await seesToast(page, "Saved.");
      assert.equal(await text("registration"), expected);
    }
  });
});

test("a save whose response is lost is recognised as the user's own", async () => {
  await node.put("lossy", "old");
  await openKey("lossy", async (page) => {
    await page.route("**/api/save", async (save) => {
      await save.fetch();
      // The next poll becomes due while the page reads the outcome.
      await page.route("**/api/get", (get) => sleep(2000).then(() => get.continue()));
      await save.abort();
    });
    await press(page, "Edit");
    await editor(page).fill("new");
    await press(page, "Save");
    await seesToast(page, "Saved.");
  });
});

test("a conflict loses neither the other write nor the draft", async () => {
  await node.put("contended", "first");
  await openKey("contended", async (page) => {
    await press(page, "Edit");
    await editor(page).fill("mine");
    // The other write comes at the last moment, so only the server can notice it.
    const overtake = (route) => node.put("contended", "theirs").then(() => route.continue());
    await page.route("**/api/save", overtake, { times: 1 });
    await press(page, "Save");
    await sees(page, "since you began to edit");
    await sees(page.locator(".history"), "theirs");
    assert.deepEqual(
      [await text("contended"), await editor(page).inputValue()],
      ["theirs", "mine"],
    );

    // Only the version that the question shows is overwritten.
    const dialog = page.getByRole("dialog");
    await press(page, "Save");
    await sees(dialog.locator("del"), "theirs");
    await node.put("contended", "later");
    const rejection = page.waitForResponse("**/api/save");
    await press(dialog, "Overwrite their change");
    assert.equal((await rejection).status(), 409);
    await sees(page.locator(".history"), "later");
    assert.equal(await text("contended"), "later");

    await press(page, "Save");
    await press(dialog, "Overwrite their change");
    await seesToast(page, "Saved.");
    assert.equal(await text("contended"), "mine");
  });
});

test("Save stays in its place, and no click there or on Discard loses anything", async () => {
  await node.put("aimed", "first");
  await openKey("aimed", async (page) => {
    await press(page, "Edit");
    await editor(page).fill("mine");
    const save = page.getByRole("button", { name: "Save", exact: true });
    const box = await save.boundingBox();
    await node.put("aimed", "theirs");
    await sees(page, "since you began to edit");
    assert.deepEqual(await save.boundingBox(), box);

    // This click hits the question in the moment in which it opens.
    await page.evaluate(() => {
      const { document, MutationObserver } = globalThis;
      const click = () => document.querySelector("dialog .danger")?.click();
      new MutationObserver(click).observe(document.body, { childList: true });
    });
    await save.click();
    await press(page.getByRole("dialog"), "Cancel");
    await press(page, "Discard");
    await press(page.getByRole("dialog"), "Cancel");
    assert.deepEqual([await text("aimed"), await editor(page).inputValue()], ["theirs", "mine"]);
  });
});

test("Undo keeps its meaning under the pointer, and spares the later change", async () => {
  await node.put("moving", "one");
  await node.put("moving", "two");
  await openKey("moving", async (page) => {
    await page.getByRole("button", { name: "Undo" }).hover();
    await node.put("moving", "three");
    await sees(page, "paused");
    await page.mouse.down();
    await page.mouse.up();
    await sees(page, "a later revision has changed the key: moving");
    await sees(page, "There is nothing to revert.");
  });
});

test("a value older than the retained changes returns, and compacted ones are not offered", async () => {
  await node.put("aged", "ancient");
  const { header } = await node.put("unrelated", "");
  await node.etcd("kv/compaction", { revision: header.revision });
  for (const value of ["wrong", "worse"]) await node.put("aged", value);
  await openKey("aged", async (page) => {
    await press(page.locator(".history li", { hasText: "the value before" }), "Restore");
    await press(page.getByRole("dialog"), "Yes");
    await seesToast(page, "has the value of");
    assert.equal(await text("aged"), "ancient");

    await page.mouse.move(0, 0);
    const { revision } = (await node.etcd("kv/range", { key: base64("aged") })).header;
    await node.etcd("kv/compaction", { revision });
    await sees(page, `Changes up to revision ${revision} have been compacted`);
    assert.equal(await page.locator(".history button").count(), 0);
  });
});

test("a value above 1 MiB returns", async () => {
  const large = "0123456789".repeat(150_000);
  await node.put("large", large);
  await node.etcd("kv/deleterange", { key: base64("large") });
  await openKey("large", async (page) => {
    await press(page, "Restore");
    await press(page.getByRole("dialog"), "Yes");
    await seesToast(page, "has the value of");
    assert((await text("large")) === large);
  });
});

test("an edit keeps line endings, a byte order mark, binary bytes and the lease", async () => {
  const { ID } = await node.etcd("lease/grant", { TTL: 3600 });
  const cases = [
    ["\ufeffa\r\nb\r\n", "c\n", "\ufeffa\r\nb\r\nc\r\n"],
    ["a\r\nb\n", " 63", "a\r\nb\nc"],
    [[0xff, 0], "\nFe", [0xff, 0, 0xfe]],
  ];
  for (const [at, [value, typed, expected]] of cases.entries()) {
    await node.put(`bytes/${at}`, value, ID);
    await openKey(`bytes/${at}`, async (page) => {
      await press(page, "Edit");
      await page.keyboard.press("Control+End");
      await page.keyboard.type(typed);
      await page.keyboard.press("Control+Enter");
      await seesToast(page, "Saved.");
      await sees(page, /^lease [0-9a-f]+$/);
      assert.deepEqual(await node.get(`bytes/${at}`), Buffer.from(expected));
    });
  }
});

test("JSON is indented without rounding, and is not broken by accident", async () => {
  await node.put("doc", '{"id":12345678901234567890,"s":"a\\",[","none":{}}');
  await openKey("doc", async (page) => {
    const shown = () => page.locator("pre.content").innerText();
    assert.equal(
      await shown(),
      '{\n  "id": 12345678901234567890,\n  "s": "a\\",[",\n  "none": {}\n}',
    );
    await press(page, "Hex");
    assert.match(await shown(), /^000000 {2}7b 22 69 64/);
    await press(page, "Text");
    await press(page, "Edit");
    await editor(page).fill("{broken");
    await press(page, "Save");
    await press(page.getByRole("dialog"), "Cancel");
    assert.match(await text("doc"), /^\{"id"/);
  });
});

test("the tree pages, searches, follows changes, and works by keyboard", async () => {
  const put = (at) => ({ request_put: { key: base64(`many/${1000 + at}`), value: base64("v") } });
  await node.etcd("kv/txn", { success: Array.from({ length: 120 }, (_, at) => put(at)) });
  await withPage(`${node.url}#keys`, async (page) => {
    const many = page.getByRole("treeitem", { name: /^many\// });
    await sees(many, "KiB");
    assert.match(await many.innerText(), /120 keys\s+1\.1 KiB/);
    await many.focus();
    await page.keyboard.press("ArrowRight");
    await sees(page, /^1099$/);
    await page.keyboard.press("ArrowDown");
    await node.put("many/0", "new");
    await sees(many, "121 keys");
    await sees(page.locator(".tree"), /^0$/);
    // The focus has stayed on its row, although that has moved down.
    await page.keyboard.press("Enter");
    await sees(page.locator(".value h1"), "many/1000");
    await node.put("many/1000", "changed elsewhere");
    await sees(page.locator("pre.content"), "changed elsewhere");
    await page.getByRole("treeitem", { name: "Next keys" }).click();
    await sees(page, /^1119$/);

    await page.keyboard.press("/");
    await page.keyboard.type("NY/111");
    await sees(page, "many/1119");
    await page.waitForFunction(() => document.querySelectorAll(".tree .row").length === 10);

    await page.getByLabel("Name of a new key").fill("näme with 100%25");
    await page.keyboard.press("Enter");
    await editor(page).fill("fresh");
    await press(page, "Save");
    await seesToast(page, "Saved.");
    assert.equal(await text("näme with 100%25"), "fresh");
  });
});

test("no page is wider than a phone", async () => {
  await node.put(`wide/${"k".repeat(300)}`, "v".repeat(3000));
  const pages = {
    cluster: "Requests and size",
    changes: "created",
    top: "Clients",
    "operations/settings": "quota",
    [`keys/wide/${"k".repeat(300)}`]: /^created$/,
  };
  await withPage(
    node.url,
    async (page) => {
      for (const [path, content] of Object.entries(pages)) {
        await page.goto(`${node.url}#${path}`);
        await sees(page, content);
        assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360, path);
      }
    },
    { viewport: { width: 360, height: 740 } },
  );
});

test("the page says when it has lost its node, which has no controls of a demo", async () => {
  await withPage(node.url, async (page) => {
    await sees(page, "Available");
    assert.equal(await page.getByRole("button", { name: /Stop|Partition/ }).count(), 0);
    node.child.kill("SIGKILL");
    await once(node.child, "exit");
    await sees(page, "The connection to node 1 was lost");
    await node.start();
    await page.getByRole("alert").first().waitFor({ state: "detached" });
  });
});
