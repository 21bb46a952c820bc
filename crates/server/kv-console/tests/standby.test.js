import { after, test } from "node:test";

import { sees, startNode, startServer, stopAll, withPage } from "./support.js";

after(stopAll);

test("a standby shows the changes of its source, and says that it is a standby", async () => {
  const [source, standby] = [await startNode(), await startNode()];
  const [from, to] = [source, standby].map((node) => new URL(node.url).host);
  await source.cli("put", "early", "1");

  await withPage(`${standby.url}#changes`, async (page) => {
    startServer(["--endpoints", to, "migrate", "mirror", "--from-etcd", from], "kv-cli");
    await sees(page.locator(".banner"), "Keys change and leases expire only at its source");
    await source.put("late", "2");
    await sees(page.locator(".timeline"), "late");

    await page.getByRole("link", { name: "Keys", exact: true }).click();
    await sees(page, "early");
    await page.getByRole("link", { name: "Cluster", exact: true }).click();
    await sees(page, "Read-only standby: mirroring, lag");
    await sees(page.locator(".headline"), "Available");
  });
});
