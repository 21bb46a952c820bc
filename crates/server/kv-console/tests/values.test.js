import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before, test } from "node:test";

import { base64, logIn, press, sees, seesToast, startNode, stopAll, withPage } from "./support.js";

const MARKUP = "<img src=x onerror=alert(1)>";

let node;
before(async () => (node = await startNode()));
after(stopAll);

const fixture = (name) => readFileSync(new URL(`kubernetes/${name}.bin`, import.meta.url));
const openKey = (key, use) => withPage(`${node.url}#keys/${key}`, use);
const text = async (key) => (await node.get(key))?.toString();

/** Returns the removed and the added lines of the latest change. */
async function latestChange(page) {
  await page.locator(".history .diff").first().waitFor();
  return page.locator(".history li").first().locator("del, ins").allTextContents();
}

/** Collects what the node sends to a page, with all base64 decoded. */
async function recordResponses(page) {
  const bodies = [];
  await page.route("**/api/*", async (route) => {
    const response = await route.fetch().catch(() => null);
    const body = (await response?.text().catch(() => "")) ?? "";
    bodies.push(body, ...(body.match(/[\w+/]{8,}/g) ?? []).map((it) => Buffer.from(it, "base64")));
    await route.fulfill({ response }).catch(() => {});
  });
  return () => bodies.join();
}

test("an object of Kubernetes is shown and compared by field", async () => {
  const key = "/registry/deployments/default/web";
  await node.put(key, fixture("deployment-1"));
  await node.put(key, fixture("deployment-2"));
  await node.put("widget", fixture("widget"));
  await node.put("sealed", fixture("encrypted"));
  await openKey(key, async (page) => {
    await sees(page.locator(".object"), "latest manager: autoscaler");
    assert.match(await page.locator(".object").innerText(), /^Deployment\s+web\s+in default/);
    await sees(page.locator("dl"), "spec.template.spec.containers[0].image");
    assert.deepEqual((await latestChange(page)).slice(2), [
      'metadata.annotations.foo: "bar"',
      "spec.replicas: 2",
      "spec.replicas: 0",
    ]);
    await press(page, "Hex");
    await sees(page, "6b 38 73 00");

    await page.goto(`${node.url}#keys/widget`);
    await sees(page.locator("dl"), "spec.teeth");
    await page.goto(`${node.url}#keys/sealed`);
    await sees(page, "Encrypted by Kubernetes (aescbc v1, key1)");
  });
});

test("a secret does not reach the browser until the user asks for it", async () => {
  const key = "/registry/secrets/default/db";
  await node.put(key, fixture("secret-1"));
  await node.put(key, fixture("secret-2"));
  await withPage(node.url, async (page) => {
    const received = await recordResponses(page);
    await page.goto(`${node.url}#keys/${key}`);
    await sees(page.locator("dl"), "data.password");
    assert((await latestChange(page)).includes("data.password: hidden"));
    await page.getByLabel("Search keys").fill("default/db");
    await sees(page.locator(".tree"), key);
    assert.match(received(), /data\.password/);
    assert.doesNotMatch(received(), /hunter2|swordfish/);

    await press(page, "Show secrets");
    await sees(page.locator("dl"), /^swordfish$/);
    await sees(page.locator(".history"), "hunter2");

    await page.getByRole("link", { name: "Operations" }).click();
    await page.locator(".operations").waitFor();
    await page.goBack();
    await sees(page.locator("dl"), "hidden");
    assert.doesNotMatch(await page.content(), /hunter2|swordfish/);
  });
});

test("a dialog hides the secrets of a manifest until the user asks for them", async () => {
  await node.put("manifests/db", "empty");
  await node.put("manifests/db", '{"kind": "Secret", "data": {"password": "hunter2"}}');
  await withPage(node.url, async (page) => {
    const received = await recordResponses(page);
    await page.goto(`${node.url}#keys/manifests/db`);
    for (const action of ["Delete", "Restore"]) {
      await press(page, action);
      await sees(page.getByRole("dialog"), "hidden");
      await press(page, "Cancel");
    }
    await press(page, "Undo…");
    await sees(page.locator(".undo"), "hidden");
    assert.doesNotMatch(received(), /hunter2/);

    await press(page, "Restore");
    await press(page.getByRole("dialog"), "Show secrets");
    await sees(page.getByRole("dialog"), "hunter2");
  });
});

test("hostile names and values of fields stay text", async () => {
  const hostile = `${MARKUP}\u202e`;
  const managedFields = [{ manager: hostile, time: "2026" }];
  const metadata = { name: hostile, namespace: hostile, managedFields };
  const object = { apiVersion: "v1", kind: hostile, metadata, [hostile]: { [hostile]: hostile } };
  await node.put("hostile", JSON.stringify(object));
  await openKey("hostile", async (page) => {
    for (const part of [".object", "dt", "dd", ".diff", ".comparison p"])
      await sees(page.locator(part), `${MARKUP}\\u{202e}`);
    await press(page, "Edit");
    await sees(page.locator("label"), `${MARKUP}\\u{202e}`);
    assert.equal(await page.locator("main img").count(), 0);
    assert(!(await page.locator("body").textContent()).includes("\u202e"));
  });
});

test("JSON is edited by field, and the rest of it stays as it was", async () => {
  const json = (second, port) =>
    `{ "id":12345678901234567890,\r\n\t"a": 1.0, "a": ${second}, "db.x" : {"ports":[1e3, ${port}]}}\r\n`;
  await node.put("form", json('"\\u0041"', 80));
  await openKey("form", async (page) => {
    await press(page, "Edit");
    const port = page.getByLabel('["db.x"].ports[1]');
    await port.fill("81, 82");
    await press(page, "Save");
    await seesToast(page, "is not JSON");
    await port.fill("8080");
    await page.getByLabel("a", { exact: true }).nth(1).fill('"B"');
    await press(page, "Text");
    assert.match(await page.getByRole("textbox", { name: "Value" }).inputValue(), /8080/);
    await press(page, "Fields");
    await press(page, "Save");
    await seesToast(page, "Saved.");
    assert.equal(await text("form"), json('"B"', 8080));
    assert.deepEqual(await latestChange(page), [
      'a: "\\u0041"',
      'a: "B"',
      '["db.x"].ports[1]: 80',
      '["db.x"].ports[1]: 8080',
    ]);
  });
});

test("spaces, a final newline and every change in long JSON are visible", async () => {
  for (const key of ["db/a b", "db/a  b", "db/port", "db/port ", "db/port\u00a0", "db/x /y"])
    await node.put(key, "secret");
  await node.put("db/port ", "secret\n");
  const long = Object.fromEntries(Array.from({ length: 400 }, (_, at) => [`f${at}`, "unchanged"]));
  await node.put("long", JSON.stringify(long));
  await node.put("long", JSON.stringify({ ...long, f0: 1, f399: 2 }));
  await openKey("db/port%20", async (page) => {
    assert.deepEqual(await latestChange(page), ["secret", "secret\\n"]);
    assert.equal(await page.locator(".value h1").innerText(), "db/port␣");
    assert.equal(await page.locator("pre.content").innerText(), "secret\\n");
    await sees(page.locator(".tree"), "x␣/");
    const names = await page.locator(".level .level .name").allInnerTexts();
    assert.deepEqual(names, ["a␣␣b", "a b", "port", "port␣", "port\\xa0", "x␣/"]);

    await page.goto(`${node.url}#keys/long`);
    await sees(page, "Changed lines that are not shown: 200.");
    assert.deepEqual(await latestChange(page), [
      'f0: "unchanged"',
      "f0: 1",
      'f399: "unchanged"',
      "f399: 2",
    ]);
  });
});

test("a limited user sees a key's remaining TTL, and no button that cannot work", async () => {
  const secured = await startNode();
  for (const name of ["root", "ann"]) {
    await secured.etcd("auth/user/add", { name, password: "password" });
    await secured.etcd("auth/role/add", { name });
    await secured.etcd("auth/user/grant", { user: name, role: name });
  }
  const perm = { permType: "READ", key: base64("mine") };
  await secured.etcd("auth/role/grant", { name: "ann", perm });
  // Because of the other key, she may not list leases.
  for (const [key, ID, TTL] of [
    ["other", 1, 600],
    ["mine", 2, 50 * 86_400],
  ]) {
    await secured.etcd("lease/grant", { ID, TTL });
    await secured.put(key, "value", ID);
  }
  await secured.etcd("auth/enable", {});
  await withPage(`${secured.url}#keys/mine`, async (page) => {
    await logIn(page, "ann", "password");
    await sees(page, "expires in 50 d (TTL 50 d)");
    await sees(page, "read-only");
    for (const name of ["Edit", "Delete", "Undo…"])
      assert(await page.getByRole("button", { name, exact: true }).isDisabled(), name);
  });
});

test("a restore says that a permanent value loses the lease of the mistake", async () => {
  await node.etcd("lease/grant", { ID: 71, TTL: 3600 });
  await node.put("permanent", "good");
  await node.put("permanent", "oops", 71);
  await openKey("permanent", async (page) => {
    await press(page, "Restore");
    await sees(page, "The key loses its lease");
    await press(page.getByRole("dialog"), "Yes");
    await seesToast(page, "has the value of");
    await press(page, "Restore");
    await sees(page, "does not regain the lease");
  });
  await node.etcd("lease/revoke", { ID: 71 });
  assert.equal(String(await node.get("permanent")), "good");
});

test("secrets are hidden again on the timeline and in the editor", async () => {
  const key = "manifests/again";
  await node.put(key, '{"kind": "Secret", "data": {"password": "hunter2"}}');
  await withPage(`${node.url}#changes/${key}`, async (page) => {
    const leaveAndReturn = async () => {
      await page.getByRole("link", { name: "Top", exact: true }).click();
      await sees(page, "Clients");
      await page.goBack();
      await sees(page, "Show secrets");
      assert.doesNotMatch(await page.locator("main").innerText(), /hunter2/);
    };
    await press(page, "Show secrets");
    await sees(page, "hunter2");
    await leaveAndReturn();
    await page.goto(`${node.url}#keys/${key}`);
    await press(page.locator(".value"), "Show secrets");
    await press(page, "Edit");
    await leaveAndReturn();
    assert.equal(await page.getByRole("button", { name: "Save" }).count(), 0);
  });
});
