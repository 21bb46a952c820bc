import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { toPath } from "../web/bytes.js";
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

const MARKUP = `<img src=x onerror=alert(1)><script>alert(2)</script>"'`;
/** With a terminal's escape sequence, and an override that would reverse the text after it. */
const HOSTILE = `${MARKUP}\x1b[2J\u202e`;
const SHOWN = `${MARKUP}\\x1b[2J\\u{202e}`;

let node;
const asRoot = (...words) => node.cli("--user", "root:secret", ...words);

before(async () => {
  // With this timing, the node records its steps.
  node = await startNode(["--timing-mode", "debug"]);
  await node.cli("put", "team/key", "shared");
  for (const [name, password] of [
    ["root", "secret"],
    ["ann", "hers"],
    [HOSTILE, "any"],
  ]) {
    await node.etcd("auth/user/add", { name, password });
    await node.etcd("auth/role/add", { name });
    await node.etcd("auth/user/grant", { user: name, role: name });
  }
  const grant = (name, permType, key, end) =>
    node.etcd("auth/role/grant", {
      name,
      perm: { permType, key: base64(key), range_end: base64(end) },
    });
  await grant("ann", "READWRITE", "team/", "team0");
  await grant("ann", "READ", "mixed/readable", "");
  await grant(HOSTILE, "READWRITE", HOSTILE, "\0");
  for (const key of ["mixed/readable", "mixed/hidden", "vault/hidden"])
    await node.put(key, "classified");
  for (const ID of [0xa1, 0xa2]) {
    await node.etcd("lease/grant", { ID, TTL: 3600 });
    await node.put(`${HOSTILE}/${ID.toString(16)}`, HOSTILE, ID);
  }
  await node.put(Buffer.from([0xff, ...Buffer.from("<b>")]), JSON.stringify({ [MARKUP]: MARKUP }));
  await node.etcd("auth/enable", {});
});
after(stopAll);

test("a user logs in, sees only its keys, and is named in the history", async () => {
  await withPage(`${node.url}#keys/team/key`, async (page) => {
    await logIn(page, "ann", "wrong");
    await sees(page, "wrong user name or password");
    await logIn(page, "ann", "hers");
    await press(page, "Edit");
    await page.getByRole("textbox", { name: "Value" }).fill("by ann");

    // The draft survives the end of a login.
    const { token } = await node.etcd("auth/authenticate", { name: "root", password: "secret" });
    const body = JSON.stringify({ name: "ann", password: "new" });
    await fetch(`${node.url}v3/auth/user/changepw`, { method: "POST", body, headers: { token } });
    await sees(page, "Your login has expired");
    await logIn(page, "ann", "new");
    // The button moves when the errors of the expired login disappear.
    await page.locator(".value:not(:has([role=alert]))").waitFor();
    await press(page, "Save");
    await seesToast(page, "Saved.");
    assert.equal(await asRoot("get", "team/key"), "by ann\n");
    await sees(page.locator(".history .facts"), "ann");

    await seesCount(page.locator(".tree .row"), 3);
    const rows = await page.locator(".tree .row").allInnerTexts();
    assert.deepEqual(
      rows.map((it) => it.split(/\s+/).slice(0, 2).join(" ")),
      ["mixed/ 1", "team/ 1", "key 6"],
    );
    await page.getByLabel("Search keys").fill("hidden");
    await sees(page, "No key contains this text");

    await page.goto(`${node.url}#keys/vault/`);
    await sees(page, "This folder has no keys that you may read.");
    await page.goto(`${node.url}#keys/mixed/`);
    await sees(page, "do not cover this whole folder");
    await sees(page.locator(".listing"), "readable");
    // This action reads only the listed keys. The others need the whole folder.
    const enabled = await page.locator(".folder button:enabled").allInnerTexts();
    assert.deepEqual(enabled, ["Show values"]);

    // The history has an error of its own, which may come a poll earlier.
    const valueError = page.locator(".value > [role=alert]");
    await page.goto(`${node.url}#keys/vault/hidden`);
    await sees(valueError, "Permission denied");
    assert.doesNotMatch(await page.content(), /classified/);
    await page.goto(`${node.url}#keys/mixed/readable`);
    await sees(page.locator(".value"), "read-only");
    // No key changes with the rights, but the page must.
    await asRoot("role", "revoke", "ann", "mixed/readable");
    await sees(valueError, "Permission denied");
    assert.doesNotMatch(await page.content(), /classified/);
    await page.goto(`${node.url}#operations/slow`);
    await sees(page.locator(".operations"), "Permission denied");
    assert.match(await asRoot("audit", "--by", "ann"), /denied.*console/);

    await press(page, "Log out");
    await page.getByLabel("Password").waitFor();
  });
});

test("a login survives the late rejection of an earlier poll", async () => {
  await withPage(node.url, async (page) => {
    await page.getByLabel("Password").waitFor();
    const poll = await new Promise((hold) => page.route("**/api/session", hold, { times: 1 }));
    await logIn(page, "root", "secret");
    await sees(page, "Log out");

    const next = page.waitForRequest("**/api/session");
    await poll.continue();
    assert((await next).headers().authorization, "the page has dropped its token");
  });
});

/** Checks that a part of the page shows `text`, and that no text anywhere has become markup. */
async function showsAsText(page, selector, text = SHOWN) {
  await page.locator(selector).filter({ hasText: text }).first().waitFor();
  assert.equal(await page.locator("body script, body img:not(.brand img)").count(), 0);
  const all = await page.locator("body").textContent();
  assert(!all.includes("\x1b") && !all.includes("\u202e"), selector);
}

test("hostile keys, values and names stay text in every view", async () => {
  const key = `${HOSTILE}/a1`;
  await withPage(
    `${node.url}#keys/${toPath(Buffer.from(key).toString("latin1"))}`,
    async (page) => {
      await logIn(page, HOSTILE, "any");
      for (const selector of [".session", ".value h1", "pre.content", ".diff"])
        await showsAsText(page, selector);
      await showsAsText(page, ".tree .row", "<img src=x onerror=alert(1)><script>alert(2)</");
      await press(page, "Delete");
      await showsAsText(page, "dialog");
      await press(page, "Cancel");
      await press(page, "Edit");
      assert.equal(await page.getByRole("textbox", { name: "Value" }).inputValue(), HOSTILE);
      await press(page, "Save");
      await showsAsText(page, ".history .facts");
      await page.getByLabel("Search keys").fill("<b>");
      await page.getByRole("treeitem", { name: /^\\xff<b>/ }).click();
      await showsAsText(page, ".json-string", "<img src=x onerror");
      await press(page, "Hex");
      await showsAsText(page, "pre.content", '{"<img src=x one');
    },
  );
  await withPage(node.url, async (page) => {
    await logIn(page, "root", "secret");
    // The story has only the latest steps, and the node also writes entries of its own.
    await page.locator(".logs").waitFor();
    await Promise.all([
      showsAsText(page, ".story", "put new<img src=x"),
      asRoot("put", `new${HOSTILE}`, "1"),
    ]);
    await showsAsText(page, ".logs", "put new<img src=x");
    for (const subject of ["Leases", "Users and roles", "Audit", "Locks"]) {
      await page.getByRole("link", { name: "Operations" }).click();
      await page.getByRole("link", { name: subject }).click();
      await showsAsText(page, `[data-id="${subject}"] td`);
    }
  });
});

test("operations show locks, settings and findings, and revoke a lease", async () => {
  await withPage(`${node.url}#operations`, async (page) => {
    const open = (name) => page.getByRole("link", { name }).click();
    await logIn(page, "root", "secret");
    await sees(page, "with only one node");
    await asRoot("config", "set", "max-leases", "77");
    await open("Settings");
    await sees(page.getByRole("row", { name: "max-leases 77" }), "cluster");
    await open("Slow requests");
    await sees(page, "that took over 1 s");
    await open("Locks");
    await sees(page.getByRole("row", { name: "/a1" }), "holder");
    await sees(page.getByRole("row", { name: "/a2" }), "waiter 1");
    await open("Leases");
    await press(page.getByRole("row", { name: /^a1 / }), "Revoke");
    await press(page.getByRole("dialog"), "Revoke");
    await seesToast(page, "is revoked");
    await open("Locks");
    await sees(page.getByRole("row", { name: "/a2" }), "holder");
  });
});
