import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { after, test } from "node:test";

import { freeAddresses, press, sees, seesToast, startNode, stopAll, withPage } from "./support.js";

after(stopAll);

/** Lets `use` reach a node through a proxy that replaces `Host`, as nginx does by default. */
async function withProxy(address, node, use) {
  const proxy = createServer((incoming, outgoing) => {
    const url = new URL(incoming.url, node.url);
    const options = { method: incoming.method, headers: { ...incoming.headers, host: url.host } };
    const forward = (it) => it.pipe(outgoing.writeHead(it.statusCode, it.headers));
    incoming.pipe(request(url, options, forward)).on("error", () => outgoing.destroy());
  });
  await once(proxy.listen(address.split(":")[1], "127.0.0.1"), "listening");
  try {
    await withPage(`http://${address}/#keys/key`, use);
  } finally {
    proxy.close();
    proxy.closeAllConnections();
  }
}

test("behind a proxy, the page and the log name the flag with which it works", async () => {
  const [address] = await freeAddresses(1);
  const remedy = `--allow-origin http://${address}`;
  const strict = await startNode();
  await withProxy(address, strict, async (page) => {
    await sees(page.getByRole("alert"), remedy);
    for (let polls = 0; polls < 2; polls += 1)
      assert.equal((await page.waitForResponse("**/api/session")).status(), 403);
    assert.equal(strict.log().split(remedy).length - 1, 1, strict.log());
  });

  const allowing = await startNode(remedy.split(" "));
  await withProxy(address, allowing, async (page) => {
    await press(page, "Create it");
    await press(page, "Save");
    await seesToast(page, "Saved.");
  });
});
