import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { nextFrame } from "../web/raft.js";
import { press, sees, seesToast, startDemo, stopAll, withPage } from "./support.js";

let demo, url;
before(async () => {
  demo = await startDemo("debug");
  [, url] = await demo.next(/Console: (\S+)/);
  await demo.next(/etcdctl --endpoints/);
  await demo.next(/curl /);
  await type("get greeting", /^hello$/);
});
after(stopAll);

function type(line, response) {
  demo.child.stdin.write(`${line}\n`);
  return demo.next(response);
}

const card = (page, id) => page.getByRole("article", { name: `Node ${id}` });
const controls = (page, id) => page.getByRole("group", { name: `Controls of node ${id}` });

/**
 * Presses a control, and waits for its outcome. The page repeats a command whose response is lost,
 * so an unfinished Stop could otherwise undo the next restart.
 */
async function command(within, name) {
  await press(within, name);
  await seesToast(within.page(), /./);
}

/** Waits for a leader other than `former`, and returns its id. */
async function leader(page, former = "") {
  const headline = page.getByText(new RegExp(`node (?!${former} )\\d leads`));
  return /node (\d) leads/.exec(await headline.innerText())[1];
}

/** Collects what is drawn and said from now on: the page shows each only for a moment. */
async function observe(page) {
  await page.locator(".story").waitFor();
  await page.evaluate(() => {
    window.seen = new Set();
    new MutationObserver(() => {
      for (const it of document.querySelectorAll(".story li")) window.seen.add(it.textContent);
      for (const it of document.querySelectorAll(".message")) window.seen.add(it.className.baseVal);
    }).observe(document.body, { childList: true, subtree: true });
  });
  const saw = (text) => page.waitForFunction((it) => [...window.seen].join().includes(it), text);
  // Until playback has begun, the page skips steps as the past.
  await saw("heartbeat message");
  return saw;
}

test("a leader that is stopped from the page is replaced, vote by vote", async () => {
  await withPage(url, async (page) => {
    const [saw, first] = [await observe(page), await leader(page)];
    await command(controls(page, first), "Stop");
    await sees(card(page, first), "No response");
    await leader(page, first);
    for (const step of [
      "vote message",
      "votes for node",
      "is the leader of term",
      "append message",
      "commits",
    ]) {
      await saw(step);
    }
    await type("demo", new RegExp(`node ${first}: stopped`));

    await command(controls(page, first), "Restart");
    await sees(card(page, first), "follower");
    await saw(`Node ${first} starts as a follower with the log`);

    await press(page, "Pause");
    const story = () => page.locator(".story").innerText();
    const paused = await story();
    // The first press may only wait for a message that is in flight.
    while ((await story()) === paused) await press(page, "Back");
    await press(page, "Go live");
  });
});

test("the controls are in sight, never move or change, and the narration is not cut", async () => {
  await withPage(
    url,
    async (page) => {
      const first = await leader(page);
      await controls(page, first).waitFor();
      // Every layout that the controls have from now on, and whether a sentence was ever cut.
      await page.evaluate(() => {
        window.layouts = new Set();
        const note = () => {
          const buttons = [...document.querySelectorAll(".controls button")];
          const box = (it) => it.getBoundingClientRect();
          const places = buttons.map((it) => [it.textContent, box(it).x, box(it).bottom + scrollY]);
          const story = document.querySelector(".story");
          const isCut = story.scrollHeight > story.clientHeight;
          window.layouts.add(JSON.stringify({ places, isCut }));
        };
        note();
        new MutationObserver(note).observe(document.body, { childList: true, subtree: true });
      });
      await command(controls(page, first), "Partition");
      await sees(page, "the demo has cut it off");
      await leader(page, first);
      await command(page.locator(".controls"), "Heal");
      await command(controls(page, first), "Stop");
      await command(controls(page, first), "Restart");
      await sees(page.locator(".headline"), /^Available$/);

      const layouts = await page.evaluate(() => [...window.layouts]);
      assert.equal(layouts.length, 1, layouts.join("\n"));
      const { places, isCut } = JSON.parse(layouts[0]);
      assert(places.length === 13 && places.every(([, , bottom]) => bottom < 660) && !isCut);
    },
    { viewport: { width: 1366, height: 660 } },
  );
});

test("the console outlives the node that serves it", async () => {
  await withPage(url, async (page) => {
    const own = (await page.locator(".session .link").innerText()).at(-1);
    await command(controls(page, own), "Stop");
    await sees(card(page, own), "No response");
    await type(`demo restart ${own}`, /is running/);
    await sees(page, "3 of 3 nodes up");
  });
});

test("an entry of a partitioned leader is never committed, and is replaced", async () => {
  await withPage(url, async (page) => {
    const saw = await observe(page);
    let cutOff, key;
    // On a busy machine, the write may reach the node before the partition, or after it has stepped
    // down. The page is behind too, so only a later committed write shows that the entry is lost.
    for (let round = 1; ; round++) {
      assert(round <= 10, "no write stayed uncommitted on the node that was cut off");
      cutOff = await leader(page);
      await type(`demo partition ${cutOff}`, /is cut off/);
      [, key] = await type(`demo write ${cutOff}`, /was sent: put (\S+)/);
      await leader(page, cutOff);
      await type(`put later/${round} yes`, /./);
      await sees(page.locator(".entry.committed"), `later/${round}`);
      const copies = page.locator(".entry", { hasText: key });
      const states = await copies.evaluateAll((all) => all.map((it) => it.title));
      if (states.join() === "uncommitted") break;
      await type("demo heal", /reach each other/);
    }
    await command(page.locator(".controls"), "Heal");
    await saw(`Node ${cutOff} deletes its entries`);
    await page.locator(".entry", { hasText: key }).waitFor({ state: "detached" });
    const [found] = await type(`list ${key}\nget greeting`, /.+/);
    assert.equal(found, "hello");
  });
});

test("a slow browser keeps up by skipping heartbeats, and sentences only if it must", () => {
  /** Plays 100 frames, while the nodes produce `rate` for each. Every `gap`th has a sentence. */
  const play = (rate, gap) => {
    const [frames, skipped] = [[], []];
    let shown = 0;
    for (let round = 0; round < 100; round++) {
      for (let it = 0; it < rate; it++)
        frames.push({ sentences: frames.length % gap ? [] : ["a"] });
      const next = nextFrame(frames, shown);
      skipped.push(...frames.slice(shown, next));
      shown = next + 1;
      assert(frames.length - shown < 60, `${frames.length - shown} frames behind`);
    }
    return { frames: skipped.length, sentences: skipped.flatMap((it) => it.sentences).length };
  };
  assert.equal(play(1, 20).frames, 0);
  assert.equal(play(10, 20).sentences, 0);
  assert(play(10, 1).sentences > 0);
});
