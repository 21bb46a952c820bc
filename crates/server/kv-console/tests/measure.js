// Measures the console on three nodes with a million keys: how long its first page takes, and how
// much CPU time an open page costs its node. Linux only.

import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { freeAddresses, sees, startNode, stopAll, withPage } from "./support.js";

const SECONDS = 10;
const BENCH = "bench --keys 1000000 --total 1000000 --distribution sequential --keep-keys";

const addresses = await freeAddresses(6);
const cluster = addresses.slice(0, 3).join();
const nodes = await Promise.all(
  [0, 1, 2].map((at) =>
    startNode(["--node-id", `${at + 1}`, "--cluster", cluster], [addresses[at], addresses[3 + at]]),
  ),
);
const [node] = nodes;

/** Returns the node's share of a core in percent, while a key changes ten times a second. */
async function cpu() {
  // In hundredths of a second.
  const ticks = () =>
    readFileSync(`/proc/${node.child.pid}/stat`, "utf8")
      .split(" ")
      .slice(13, 15)
      .map(Number)
      .reduce((a, b) => a + b);
  const [before, end] = [ticks(), Date.now() + 1000 * SECONDS];
  while (Date.now() < end) await Promise.all([node.put("changing", `${Date.now()}`), sleep(100)]);
  return (ticks() - before) / SECONDS;
}

try {
  await node.cli(...BENCH.split(" "));
  await sleep(5000);
  const without = await cpu();
  console.log(`without a page: ${without} % of a core`);
  await withPage(`${node.url}#operations/settings`, async (page) => {
    const time = async (what, work) => {
      const start = performance.now();
      await work();
      console.log(`${what}: ${Math.round(performance.now() - start)} ms`);
    };
    await page.goto("about:blank");
    await time("from loading the page to 100 of a million keys", async () => {
      await page.goto(`${node.url}#keys`);
      while (!(await page.locator("a.row").nth(50).isVisible())) {
        await page.locator("button.row[aria-expanded=false], a.row >> nth=-1").waitFor();
        await page.evaluate(() =>
          document.querySelector("[aria-expanded=false] > .toggle")?.click(),
        );
      }
    });
    await time("a search through all of them", async () => {
      await page.getByLabel("Search keys").fill("absent");
      await sees(page, "No key contains");
    });
    await page.getByLabel("Search keys").fill("");
    for (const path of ["keys/changing", "cluster"]) {
      await page.goto(`${node.url}#${path}`);
      await sleep(1000);
      console.log(`#${path} adds ${((await cpu()) - without).toFixed(1)} % of a core`);
    }
  });
} finally {
  await stopAll();
}
