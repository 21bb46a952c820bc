// Draws the steps that the nodes have recorded: their messages, their logs, and what they mean.
//
// Steps that happen together form a frame. Playing a frame moves its messages to their receivers,
// and then shows what those made of them. The picture is therefore about a second behind.

import { call } from "./api.js";
import { h, redraw } from "./dom.js";
import { explain, routine } from "./explain.js";
import { time } from "./format.js";
import { renderLogs } from "./logs.js";
import { roleOf } from "./members.js";
import { button, visible } from "./widgets.js";

/**
 * @typedef {import("./explain.js").Step} Step
 * @typedef {import("./explain.js").Message} Message
 * @typedef {import("./members.js").Member} Member
 * @typedef {import("./dom.js").Child} Child
 * @typedef {{ id: string, role: string, term?: number, ring?: Child }} Circle
 * @typedef {object} Frame
 * @property {number} at In microseconds.
 * @property {Map<string, Step & { isDown?: boolean }>} nodes The last step of each node.
 * @property {{ message: Message, isLost: boolean }[]} flights
 * @property {string[]} sentences
 */

const POLL_MILLIS = 300;
const FLIGHT_MILLIS = 600;
const FRAME_MICROS = 100_000;
const [MAX_FRAMES, MAX_BACKLOG] = [1000, 40];
const SHOWN_SENTENCES = 5;

/** @type {Frame[]} */
let frames = [];
/** The number of frames that have been shown. */
let shown = 0;
let [isPaused, isFlying, isPolling] = [false, false, false];
/** By node, the time of its last step. @type {Record<string, number>} */
const cursors = {};

/** For the steps before the first poll, it is not known which nodes were down. */
let hasPolled = false;

/** Whether nobody has watched the steps that the next poll returns. A lost call does not count. */
let wasAway = true;

/** Stands for a node that has been down since the page was opened. @type {Step} */
const UNKNOWN = {
  at: 0,
  isFirst: false,
  received: [],
  dropped: [],
  sent: [],
  events: [],
  timerMillis: 0,
  state: {
    role: "down",
    term: 0,
    vote: null,
    leader: null,
    voters: 0,
    commit: 0,
    last: 0,
    log: [],
    matched: {},
  },
};

/** @param {number} millis */
function sleep(millis) {
  return new Promise((resolve) => setTimeout(resolve, millis));
}

/** @param {number} at */
function addFrame(at) {
  /** @type {Frame} */
  const frame = { at, nodes: new Map(frames.at(-1)?.nodes), flights: [], sentences: [] };
  frames.push(frame);
  return frame;
}

/** @param {Record<string, Step[] | null>} reports */
function record(reports) {
  const steps = Object.entries(reports).flatMap(([id, own]) =>
    (own ?? []).map((step) => ({ id, step })),
  );
  /** @type {Frame | null} */
  let frame = null;
  for (const { id, step } of steps.sort((a, b) => a.step.at - b.step.at)) {
    // A reply must not fly together with its request.
    const isCaused = frame?.flights.some(({ message }) =>
      step.received.some((it) => it.from === message.to),
    );
    if (frame === null || isCaused || step.at - frame.at > FRAME_MICROS) frame = addFrame(step.at);
    const isDown = (/** @type {Message} */ it) => reports[it.to] === null && hasPolled;
    const lost = [...step.dropped, ...step.sent.filter(isDown)];
    frame.flights.push(...step.received.map((message) => ({ message, isLost: false })));
    frame.flights.push(...lost.map((message) => ({ message, isLost: true })));
    frame.sentences.push(...explain(id, step, frame.nodes.get(id)));
    frame.nodes.set(id, step);
    cursors[id] = step.at;
  }
  hasPolled = true;
  const known = frames.at(-1)?.nodes ?? new Map();
  for (const id of known.keys()) if (!(id in reports)) addFrame(1000 * Date.now()).nodes.delete(id);
  for (const id of Object.keys(reports)) {
    const [step, isDown] = [known.get(id) ?? UNKNOWN, reports[id] === null];
    if (isDown === Boolean(step.isDown)) continue;
    const change = addFrame(1000 * Date.now());
    change.nodes.set(id, { ...step, isDown });
    if (isDown) change.sentences.push(`Node ${id} is down.`);
  }
  const excess = Math.max(0, frames.length - MAX_FRAMES);
  [frames, shown] = [frames.slice(excess), Math.max(0, shown - excess)];
}

/** Polls for steps for as long as the picture is visible. */
export async function followSteps() {
  if (isPolling) return;
  isPolling = true;
  try {
    do {
      record(await call("steps", { after: cursors }));
      // The past is there to step back into, not to wait for.
      if (wasAway && !isPaused) {
        shown = frames.length;
        redraw();
      }
      wasAway = false;
      void play();
      await sleep(POLL_MILLIS);
    } while (!document.hidden && document.querySelector(".raft"));
    wasAway = true;
  } catch {
    // The page reports a lost node, and calls this again.
  } finally {
    isPolling = false;
  }
}

/**
 * Returns the index of the frame to play after the first `count`. A slow browser draws fewer frames
 * than the nodes produce, so it skips those without a sentence, and the others only if it must.
 * @param {Frame[]} all @param {number} count
 */
export function nextFrame(all, count) {
  if (all.length - count <= MAX_BACKLOG) return count;
  const narrated = all.slice(count).filter((it) => it.sentences.length > 0);
  const skipsAll = narrated.length === 0 || narrated.length > MAX_BACKLOG;
  return skipsAll ? all.length - 1 : all.indexOf(narrated[0]);
}

async function play() {
  while (!isPaused && !isFlying && shown < frames.length) {
    shown = nextFrame(frames, shown);
    // Faster when it falls behind.
    await advance(FLIGHT_MILLIS / Math.max(1, (frames.length - shown) / 2));
  }
}

/** Shows the next frame. @param {number} millis */
async function advance(millis) {
  const frame = frames[shown];
  if (!frame || isFlying) return;
  isFlying = true;
  const ids = [...frame.nodes.keys()].sort();
  // A frame without messages takes as long, or a timeout would appear before its ring is empty.
  await Promise.all([sleep(millis), ...frame.flights.map((flight) => fly(flight, ids, millis))]);
  // The picture may have jumped to the present meanwhile.
  if (frames[shown] === frame) shown++;
  isFlying = false;
  redraw();
}

/** Returns the centre of a node in the picture. @param {string} id @param {string[]} ids */
function place(id, ids) {
  const angle = (2 * Math.PI * ids.indexOf(id)) / ids.length;
  return {
    x: 170 + 112 * Math.sin(angle),
    y: (ids.length === 3 ? 158 : 140) - 104 * Math.cos(angle),
  };
}

/** @param {Frame["flights"][0]} flight @param {string[]} ids @param {number} millis */
async function fly({ message, isLost }, ids, millis) {
  const layer = document.querySelector(".flights");
  if (!layer || !ids.includes(message.from) || !ids.includes(message.to)) return;
  const [from, to] = [place(message.from, ids), place(message.to, ids)];
  const at = (/** @type {number} */ part) =>
    `translate(${from.x + part * (to.x - from.x)}px, ${from.y + part * (to.y - from.y)}px)`;
  const family = message.kind.replace(/^pre-|-reply$/g, "");
  const mark = message.ok === undefined ? message.count : message.ok ? "✓" : "✕";
  const dot = h(
    "g.message",
    { class: family },
    h("circle", { r: family === "heartbeat" ? 5 : 10 }),
    h("text", {}, mark || null),
  );
  layer.append(dot);
  const end = { transform: at(isLost ? 0.55 : 0.83), opacity: isLost ? 0 : 1 };
  const isCalm = matchMedia("(prefers-reduced-motion: reduce)").matches;
  const path = isCalm
    ? [{ transform: at(0.5) }, { transform: at(0.5) }]
    : [{ transform: at(0.17) }, end];
  dot.animate(path, { duration: millis, easing: "ease-in-out", fill: "both" });
  // An animation stands still in a hidden tab.
  await sleep(millis);
  dot.remove();
}

/**
 * Draws a node's election timer as a ring that runs out.
 * @param {Step} step The node's last step. @param {number} now The time of the frame.
 */
function renderRing({ at, timer, timerMillis }, now) {
  const length = timer?.lengthMillis ?? timerMillis;
  const remaining = timerMillis - (now - at) / 1000;
  const ring = /** @type {SVGElement} */ (h("circle.timer", { r: 32, pathLength: 1 }));
  // The style is no attribute, which the content security policy would forbid.
  ring.style.animationDuration = `${length}ms`;
  ring.style.animationDelay = `${remaining - length}ms`;

  // Each frame replaces the ring, so that the ring keeps pace with a paused or faster playback.
  return h("g", { "data-id": now, "data-own": true }, ring);
}

/** @param {Circle[]} nodes @param {string[]} partitioned @param {Child} controls */
function picture(nodes, partitioned, controls) {
  const ids = nodes.map((it) => it.id).sort();
  const links = ids.flatMap((a, at) =>
    ids.slice(at + 1).map((b) => {
      const [from, to] = [place(a, ids), place(b, ids)];
      const isCut = partitioned.includes(a) || partitioned.includes(b);
      return h("line", { x1: from.x, y1: from.y, x2: to.x, y2: to.y, class: isCut && "cut" });
    }),
  );
  const circles = nodes.map(({ id, role, term, ring }) => {
    const [{ x, y }, isDown] = [place(id, ids), role === "down"];
    return h(
      "g.node",
      { "data-id": id, class: role, transform: `translate(${x} ${y})` },
      h("circle", { r: 27 }),
      ring,
      h("text.id", {}, id.length > 3 ? `…${id.slice(-2)}` : id),
      h("text.role", { y: y < 100 ? -43 : 46 }, isDown ? role : `${role} · term ${term}`),
    );
  });
  return h(
    "div.scene",
    {},
    h(
      "svg.picture",
      { viewBox: `0 0 340 ${ids.length === 3 ? 270 : 300}`, "aria-hidden": true },
      links,
      circles,
      h("g.flights", { "data-own": true, "data-id": "flights" }),
    ),
    controls,
  );
}

function story() {
  const past = frames.slice(0, shown);
  const said = past.flatMap(({ at, sentences }) => sentences.map((text) => ({ at, text })));
  const heartbeats = past.slice(-4).flatMap((it) => it.flights.filter(({ isLost }) => !isLost));
  const isQuiet = past.slice(-4).every((it) => it.sentences.length === 0);
  const quiet = isQuiet && routine(heartbeats.map((it) => it.message));
  const count = Math.max(SHOWN_SENTENCES - (quiet ? 1 : 0), past.at(-1)?.sentences.length ?? 0);
  const latest = said.slice(-count).reverse();
  return h(
    "ol.story",
    { "aria-label": "What has happened", "aria-live": "polite" },
    quiet && h("li", { "data-id": "routine" }, h("time", {}, "now"), h("span", {}, quiet)),
    latest.map(({ at, text }) =>
      h("li", { "data-id": `${at} ${text}` }, h("time", {}, time(at / 1000)), visible(text)),
    ),
  );
}

/** Pauses at the previous or the next frame that has something to say. @param {-1 | 1} direction */
async function step(direction) {
  isPaused = true;
  if (isFlying) return redraw();
  let target = shown - 1 + direction;
  while (frames[target]?.sentences.length === 0) target += direction;
  if (frames[target] && direction > 0) {
    shown = target;
    await advance(FLIGHT_MILLIS);
  } else if (frames[target]) shown = target + 1;
  redraw();
}

function togglePause() {
  isPaused = !isPaused;
  if (!isPaused) shown = frames.length;
  redraw();
}

/** @param {Member[]} members */
function cutOff(members) {
  return members.filter((it) => it.isCutOff).map((it) => it.id);
}

/** Draws a demo that is too fast for its steps. @param {Member[]} members @param {Child} controls */
export function renderRoles(members, controls) {
  const nodes = members.map((it) => ({ id: it.id, role: roleOf(it), term: it.status?.term }));
  return h(
    "section.card.roles",
    {},
    picture(nodes, cutOff(members), controls),
    h(
      "p.footnote",
      {},
      "To see each vote, append and commit as it happens, run ",
      h("code", {}, "kv-server demo --timing-mode demo"),
      ".",
    ),
  );
}

/** @param {Member[]} members @param {Child} controls */
export function renderRaft(members, controls) {
  const frame = frames[Math.max(0, shown - 1)];
  const nodes = [...(frame?.nodes ?? [])].map(([id, last]) => {
    const role = last.isDown ? "down" : last.state.role;
    const ring = role !== "down" && role !== "leader" && renderRing(last, frame.at);
    return { id, role, term: last.state.term, ring };
  });
  const key = (/** @type {string} */ kind, /** @type {string} */ text) =>
    h("li", {}, h("i", { class: kind }), text);
  return h(
    "section.card.raft",
    { "data-id": "raft", class: isPaused && "paused" },
    h(
      "div.bar",
      {},
      h("h2", {}, "Raft, step by step"),
      h(
        "div.actions",
        {},
        button("Back", () => step(-1)),
        button(isPaused ? "Go live" : "Pause", togglePause, { "data-id": "pause" }),
        button("Step", () => step(1), { disabled: !isPaused }),
      ),
    ),
    frame &&
      h(
        "div.stage",
        {},
        picture(nodes, isPaused ? [] : cutOff(members), controls),
        renderLogs(frame.nodes),
      ),
    h(
      "ul.legend",
      {},
      key("vote", "vote"),
      key("append", "append"),
      key("heartbeat", "heartbeat"),
      key("committed", "known to be committed"),
      key("uncommitted", "not yet"),
      h("li", {}, "T: term"),
      h("li", {}, "ring: election timer"),
    ),
    story(),
  );
}
