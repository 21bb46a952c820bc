import { once } from "node:events";
import { connect, createServer } from "node:net";
import { after, test } from "node:test";

import { freeAddresses, sees, startNode, stopAll, withPage } from "./support.js";

after(stopAll);

/** Forwards connections to a local address, except between `cut` and `heal`. */
async function startLink(target) {
  const sockets = [];
  let isCut = false;
  const server = createServer((caller) => {
    if (isCut) return caller.destroy();
    const callee = connect(Number(target.split(":")[1]), "127.0.0.1");
    caller.on("error", () => callee.destroy());
    callee.on("error", () => caller.destroy());
    caller.pipe(callee).pipe(caller);
    sockets.push(caller, callee);
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");

  return {
    address: `127.0.0.1:${server.address().port}`,
    cut() {
      isCut = true;
      for (const socket of sockets) socket.destroy();
    },
    heal: () => (isCut = false),
  };
}

test("a node that knows its leader but lacks its changes says so until it catches up", async () => {
  const addresses = await freeAddresses(6);
  const link = await startLink(addresses[2]);
  const cluster = [addresses[0], addresses[1], link.address];
  const start = (at, seconds) => {
    const flags = [
      ...["--node-id", `${at + 1}`, "--cluster", cluster.join(), "--advertise", cluster[at]],
      ...["--election-timeout-min", `${seconds}s`, "--election-timeout-max", `${2 * seconds}s`],
    ];
    return startNode(flags, [addresses[at], addresses[at + 3]]);
  };
  // The third node does not give its leader up during the test.
  const [first, , lagging] = await Promise.all([start(0, 5), start(1, 5), start(2, 300)]);
  await first.cli("transfer-leader", "1");
  await first.cli("put", "early", "1");

  await withPage(`${lagging.url}#changes`, async (page) => {
    await sees(page.locator(".timeline"), "early");
    link.cut();
    await Promise.all(["late/1", "late/2"].map((key) => first.put(key, "1")));
    await sees(page, "Node 3 is at least 2 revisions behind the leader");

    link.heal();
    await sees(page.locator(".timeline"), "late/2");
    await page.locator(".banner").waitFor({ state: "detached" });
  });
});
