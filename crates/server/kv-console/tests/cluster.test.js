import assert from "node:assert/strict";
import { once } from "node:events";
import { after, before, test } from "node:test";

import { runs } from "../web/graphs.js";
import { logRows } from "../web/logs.js";
import {
  PATIENT,
  freeAddresses,
  logIn,
  press,
  sees,
  startNode,
  stopAll,
  withPage,
} from "./support.js";

const HOSTILE = `<img src=x onerror=alert(1)>\u202e${"n".repeat(80)}`;
const SHOWN = "<img src=x onerror=alert(1)>\\u{202e}";

let nodes, addresses;
const asRoot = (...words) => nodes[0].cli("--user", "root:secret", ...words);

before(async () => {
  addresses = await freeAddresses(6);
  const flags = (at) => [
    ...["--node-id", `${at + 1}`, "--cluster", addresses.slice(0, 3).join()],
    ...PATIENT,
    ...(at === 2 ? ["--name", HOSTILE] : []),
  ];
  nodes = await Promise.all(
    [0, 1, 2].map((at) => startNode(flags(at), [addresses[at], addresses[3 + at]])),
  );
  await nodes[0].cli("put", "key", "value");
  for (const [name, password] of [
    ["root", "secret"],
    ["ann", "hers"],
  ]) {
    // Users need the feature level, which rises soon after the first election.
    while (!(await nodes[0].etcd("auth/role/add", { name }).catch(() => null)));
    await nodes[0].etcd("auth/user/add", { name, password });
    await nodes[0].etcd("auth/user/grant", { user: name, role: name });
  }
  await nodes[0].etcd("auth/enable", {});
});
after(stopAll);

const card = (page, id) => page.getByRole("article", { name: `Node ${id}` });
const events = (page) => page.getByRole("region", { name: "Recent events" });
const problems = (page) => page.getByRole("list", { name: "Problems" });

/** Opens the first page of node 1 as a user who may read no key. */
function asAnn(use, options = {}) {
  const open = async (page) => {
    await logIn(page, "ann", "hers");
    await use(page);
  };
  return withPage(nodes[0].url, open, options);
}

/** Waits until the page shows a state, and checks that `kv-cli status` has the same. */
async function agree(page, label, health, exitCode) {
  await sees(page.locator(".headline .badge"), new RegExp(`^${label}$`));
  const { code, stdout } = await asRoot("status", "-o", "json").then(
    (stdout) => ({ code: 0, stdout }),
    (error) => error,
  );
  assert.deepEqual([JSON.parse(stdout).health, code], [health, exitCode]);
}

async function kill(node) {
  node.child.kill("SIGKILL");
  await once(node.child, "exit");
}

test("a limited user sees why writes are rejected, and is not audited for it", async () => {
  await asRoot("config", "set", "quota", "8KiB");
  await asRoot("put", "large", "x".repeat(20_000));
  await asAnn(async (page) => {
    await agree(page, "Rejects writes", "rejects_writes", 3);
    await sees(problems(page), "its quota is 8.0 KiB");
    await sees(problems(page), "kv-cli config set quota");
    await asRoot("config", "set", "quota", "1GiB");
    await agree(page, "Available", "available", 0);
    await sees(events(page), "The alarm NOSPACE was cleared");
    assert.equal(await events(page).getByText("NOSPACE was cleared").count(), 1);
    assert.equal(await page.getByRole("button", { name: "Make leader" }).count(), 0);
    await page.goto(`${nodes[0].url}#operations`);
    // On a busy machine, the doctor rightly finds a slow disk.
    await sees(page, /All 3 nodes are healthy|^Remedy$/);
    assert.equal(await page.getByText("its quota is").count(), 0);
  });
  assert.doesNotMatch(await asRoot("audit", "--by", "ann"), /denied/);
});

test("the former Members tab leads to cards that have all of it", async () => {
  await withPage(`${nodes[0].url}#operations/members`, async (page) => {
    await logIn(page, "root", "secret");
    await page.waitForURL(/#cluster$/);
    const fact = (label) => card(page, 3).locator(`dt:text-is("${label}") + dd`);
    await sees(card(page, 3), SHOWN);
    await sees(fact("Id"), /^3$/);
    await sees(fact("Raft address"), addresses[2]);
    await sees(fact("Client address"), addresses[5]);
    await sees(fact("Version"), /^\d+\.\d+\.\d+/);

    const follower = page.locator("article.follower").first();
    const id = await follower.getAttribute("data-id");
    await press(card(page, id), "Make leader");
    await press(page.getByRole("dialog"), "Transfer");
    await sees(page.locator(".headline"), `node ${id} leads`);
    await sees(events(page).getByRole("listitem").first(), `Node ${id} became the leader`);
  });
});

test("a page that has just opened has the past, and a node that is down has no line", async () => {
  const lines = (page) => page.getByRole("figure", { name: "Size" }).locator("polyline");
  await asAnn((page) => lines(page).nth(2).waitFor({ state: "attached" }));
  await asAnn(
    async (page) => {
      await page.getByRole("figure").first().waitFor();
      assert((await lines(page).count()) >= 3);
      await sees(page.getByRole("figure", { name: "Size" }), /^\d\d:\d\d$/);
      await sees(events(page), "Node 2 started");

      await kill(nodes[2]);
      await sees(page, `No data from ${SHOWN}`);
      await sees(events(page), "Node 3 does not respond");
      await agree(page, "Degraded", "degraded", 0);
      await sees(problems(page), "Node 3: unreachable");
      assert.equal(await page.locator("polyline.series2").count(), 0);
      assert.equal(await page.locator("main img").count(), 0);
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 375);

      await kill(nodes[1]);
      await sees(page.locator(".headline"), "Unavailable");
      await sees(problems(page), "a quorum needs 2 voters");
    },
    { viewport: { width: 375, height: 740 } },
  );
});

test("a line has a gap where a point or its value is missing, but not at zero", () => {
  const values = { 10: 5, 20: 0, 40: 7, 50: null, 60: 8 };
  const points = Object.entries(values).map(([at, value]) => [Number(at), value]);
  const times = runs(points, 1, 10).map((run) => run.map(([at]) => at));
  assert.deepEqual(times, [[10, 20], [40], [60]]);
});

test("bookkeeping shares a row, unless that would hide what is committed", () => {
  const labels = ["no-op", "feature level", "cluster id", "clock", "clock", "put a"];
  const log = labels.map((label, at) => ({ index: at + 1, term: 1, label }));
  const rows = logRows([6, 4].map((commit) => ({ log, commit, last: 6 })));
  const shown = rows.map(({ first, last, cells }) => `${first}-${last} ${cells[0]?.label ?? ""}`);
  const expected = ["1-1 no-op", "2-4 bookkeeping", "5-5 bookkeeping", "6-6 put a", "7-7 "];
  assert.deepEqual(shown.slice(0, 5), expected);
});
