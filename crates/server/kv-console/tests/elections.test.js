// The manual's first two exercises. In their timing, a closed port always shortens a timer.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { press, sees, startDemo, stopAll, withPage } from "./support.js";

let url;
before(async () => {
  const demo = await startDemo("demo");
  [, url] = await demo.next(/Console: (\S+)/);
});
after(stopAll);

/**
 * Runs in the page. Collects how full each node's ring is in each frame, and the sentences. Each
 * sentence begins with its time in microseconds.
 */
function collect() {
  window.sentences = new Set();
  window.rings = [];
  const note = () => {
    const items = [...document.querySelectorAll(".story li")].reverse();
    for (const item of items) window.sentences.add(item.dataset.id);

    for (const ring of document.querySelectorAll(".follower .timer")) {
      const length = parseFloat(ring.style.animationDuration);
      const elapsed = -parseFloat(ring.style.animationDelay);
      const at = ring.parentElement.dataset.id / 1000;
      window.rings.push({ node: ring.closest(".node").dataset.id, at, length, elapsed });
    }
  };
  note();
  new MutationObserver(note).observe(document.body, { childList: true, subtree: true });
}

/** Waits until the picture, which is behind, shows the present leader at work. Returns its id. */
async function settledLeader(page) {
  const leader = await page.waitForFunction(() => {
    const headline = document.querySelector(".headline").textContent;
    const [, id, term] = /Available.*node (\d) leads in term (\d+)/.exec(headline) ?? [];
    const roles = document.querySelectorAll(`.leader[data-id="${id}"] .role, .follower .role`);
    const current = [...roles].filter((it) => it.textContent.endsWith(`term ${term}`));
    const isAtWork = document.querySelector(".node.leader ~ .flights .heartbeat");
    return current.length === 3 && isAtWork && id;
  });
  return leader.jsonValue();
}

/** Presses a button of the leader, and returns what the page tells up to the next candidate. */
async function depose(page, leader, control) {
  const earlier = await page.evaluate(() => window.sentences.size);

  await press(page.getByRole("group", { name: `Controls of node ${leader}` }), control);
  const told = await page.waitForFunction((count) => {
    const text = [...window.sentences].slice(count).join("\n");
    return text.includes("becomes a candidate") && text;
  }, earlier);
  return told.jsonValue();
}

/** Returns the problems that are reported as soon as two nodes have elected a leader. */
async function problemsAfterStop(page, stopped) {
  const problems = [];
  const ask = async () => {
    const response = await page.request.post(`${url}console/api/cluster`, { data: {} });
    const { state, members, findings } = await response.json();
    if (state === "degraded" && members.some((it) => it.id === stopped && !it.status)) {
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

    const partition = await depose(page, await settledLeader(page), "Partition");
    const timeout = /(\d+) Node (\d) has heard from no leader for a whole election/;
    const [, micros, first] = timeout.exec(partition);
    assert.doesNotMatch(partition, /fast failover|shortens/);

    // The lost heartbeats, two seconds apart, must not refill the ring. A stall can leave out any
    // frame, so the last ring is extrapolated to the timeout.
    const timeoutAt = micros / 1000;
    const rings = await page.evaluate(() => window.rings);
    const ring = rings.findLast((it) => it.node === first && it.at < timeoutAt);
    const remaining = ring.length - ring.elapsed - (timeoutAt - ring.at);
    assert(ring.length >= 5000, `the ring is not that of a full timeout: ${ring.length} ms`);
    assert(remaining < ring.length / 4, `the ring has not run down: ${remaining} ms remain`);

    await sees(page.locator(".headline"), /^Degraded$/);
    await press(page, "Heal");
    const leader = await settledLeader(page);

    const [stop, problems] = await Promise.all([
      depose(page, leader, "Stop"),
      problemsAfterStop(page, leader),
    ]);
    assert.doesNotMatch(problems, /it has no leader/);
    assert.match(stop, /closed.*shortens its election timer[^]*starts a fast failover/);
    assert.doesNotMatch(stop, /silence/);
  });
});
