// The manual's first two exercises. In their timing, a closed port always shortens a timer.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { press, sees, startServer, stopAll, withPage } from "./support.js";

let url;
before(async () => {
  const demo = startServer(["demo", "--timing-mode", "demo"]);
  [, url] = await demo.next(/Console: (\S+)/);
});
after(stopAll);

/** Runs in the page. Collects the sentences, and how full each node's ring is in each frame. */
function collect() {
  window.sentences = new Set();
  window.rings = [];
  const note = () => {
    const items = [...document.querySelectorAll(".story li")].reverse();
    for (const item of items) window.sentences.add(item.textContent);

    for (const ring of document.querySelectorAll(".follower .timer")) {
      const length = parseFloat(ring.style.animationDuration);
      const elapsed = -parseFloat(ring.style.animationDelay);
      window.rings.push({ node: ring.closest(".node").dataset.id, length, elapsed });
    }
  };
  note();
  new MutationObserver(note).observe(document.body, { childList: true, subtree: true });
}

/** Presses a button of the leader, and returns what the page tells up to the next candidate. */
async function depose(page, control) {
  await page.locator(".node.leader").waitFor();
  await page.locator(".message.heartbeat").first().waitFor();
  const leader = await page.locator(".node.leader").getAttribute("data-id");
  const earlier = await page.evaluate(() => window.sentences.size);

  await press(page.getByRole("group", { name: `Controls of node ${leader}` }), control);
  const told = await page.waitForFunction((count) => {
    const text = [...window.sentences].slice(count).join("\n");
    return text.includes("becomes a candidate") && text;
  }, earlier);
  return told.jsonValue();
}

/** Returns the problems that are reported as soon as two nodes have elected a leader. */
async function problemsAfterStop(page) {
  const problems = [];
  const ask = async () => {
    const response = await page.request.post(`${url}console/api/cluster`, { data: {} });
    const { state, members, findings } = await response.json();
    if (state === "degraded" && members.some((it) => !it.status)) {
      problems.push(...findings.map((it) => it.problem));
    }
  };

  // The calls overlap, so that one begins in each phase of the election.
  const calls = [];
  while (problems.length === 0) {
    assert(calls.length < 300, "no leader was elected");
    // The stopped node may have been serving the call.
    calls.push(ask().catch(() => {}));
    await page.waitForTimeout(300);
  }
  await Promise.all(calls);
  return problems.join("\n");
}

test("timers run out after a partition, and a stop is explained as a fast failover", async () => {
  await withPage(url, async (page) => {
    await sees(page.locator(".headline"), /^Available$/);
    await page.evaluate(collect);

    const partition = await depose(page, "Partition");
    const [, first] = /Node (\d) has heard from no leader for a whole election/.exec(partition);
    assert.doesNotMatch(partition, /fast failover|shortens/);

    // The lost heartbeats, two seconds apart, must not refill the ring.
    const rings = await page.evaluate(() => window.rings);
    const ring = rings.findLast((it) => it.node === first && it.elapsed > it.length / 2);
    assert(ring?.length >= 5000, "no ring of a full timeout has run down");

    await sees(page.locator(".headline"), /^Degraded$/);
    await press(page, "Heal");
    await sees(page.locator(".headline"), /^Available$/);
    await page.locator(".node.follower").nth(1).waitFor();

    const [stop, problems] = await Promise.all([depose(page, "Stop"), problemsAfterStop(page)]);
    assert.doesNotMatch(problems, /it has no leader/);
    assert.match(stop, /closed.*shortens its election timer[^]*starts a fast failover/);
    assert.doesNotMatch(stop, /silence/);
  });
});
