// The chart of a key's holds: a lane for each label, and a bar for each hold.

/** @import {Hold, Key, Past} from "./api.js" */
/** @typedef {{label: string, from: number, to: number, tone: string, text: string}} Bar */

import { badge, clock, count, duration, h, note } from "./dom.js";

/** The period that begins with the first remembered hold. */
export const ALL = Number.MAX_SAFE_INTEGER;
const DAY = 86400e3;
/** Further labels share one lane. */
const LANES_MAX = 12;
/** Characters at the end of a label that stay visible: there the labels of replicas differ. */
const LABEL_END = 16;
/** The distances between ticks, in milliseconds. */
const STEPS = [1, 2, 5, 15, 30, 60, 120, 300, 900, 1800, 3600, 7200, 21600].map((seconds) => seconds * 1000);

/**
 * Says how a hold ended.
 * @param {Hold} hold
 */
export function ending(hold) {
  if (hold.crash) return `abandoned after ${hold.crash}`;
  if (hold.reason === "forced") return `forced by ${hold.who ?? "?"}: ${hold.why ?? "?"}`;
  return hold.reason === "minimum_hold" ? "minimum hold ended" : hold.reason.replaceAll("_", " ");
}

/**
 * @param {Key} key
 * @param {Past} past
 * @param {number} within The period to show, in milliseconds.
 */
export function timeline(key, past, within) {
  const now = key.now_ms;
  const ended = new Set(past.holds.map((hold) => hold.token));
  /** @type {Bar[]} */
  const bars = [
    ...key.holders.filter(({ token }) => !ended.has(token)).map(({ label, since_ms, token }) => (
      { label, from: since_ms, to: now, tone: "good", text: `token ${token}, still held` })),
    ...past.holds.map((hold) => ({
      label: hold.label,
      from: hold.since_ms,
      to: hold.ended_ms,
      tone: hold.lost ? "bad" : "plain",
      text: `token ${hold.token}, ${ending(hold)}`,
    })),
  ];
  const start = Math.max(0, now - within);
  const reach = [
    past.complete_since_ms > start && ` Holds before ${clock(past.complete_since_ms, now)} may be missing.`,
    past.losses_since_ms > start && ` Losses before ${clock(past.losses_since_ms, now)} may be missing.`,
  ];
  if (!bars.length) return [note("No hold is remembered in this period.", ...reach)];
  const span = within === ALL ? Math.max(5000, ...bars.map((bar) => (now - bar.from) * 1.03)) : within;
  return [
    chart(bars, now - span, now, past.complete_since_ms),
    note(badge("good", "held"), " ", badge("plain", "ended"), " ", badge("bad", "○ lost"), ...reach),
  ];
}

/**
 * Gives lanes to the first holder, then to losses, then to other holders. Losses are drawn on top, and
 * the lanes are in the order of their first grants.
 * @param {Bar[]} bars
 * @returns {[string, Bar[]][]}
 */
function lanes(bars) {
  const ranked = ["bad", "good", "plain"].flatMap((tone) => bars.filter((bar) => bar.tone === tone));
  const holder = bars.filter((bar) => bar.tone === "good").slice(0, 1);
  const labels = [...new Set([...holder, ...ranked].map((bar) => bar.label))];
  const others = new Set(labels.splice(LANES_MAX));
  ranked.reverse();
  /** @type {[string, Bar[]][]} */
  const all = labels.map((label) => [label, ranked.filter((bar) => bar.label === label)]);
  /** @type {(own: Bar[]) => number} */
  const first = (own) => Math.min(...own.map((bar) => bar.from));
  all.sort(([, left], [, right]) => first(left) - first(right));
  if (others.size) all.push([count(others.size, "other"), ranked.filter((bar) => others.has(bar.label))]);
  return all;
}

/**
 * Creates a label that loses its middle if it is too long.
 * @param {string} label
 */
function shortened(label) {
  const letters = [...label];
  const end = letters.splice(-LABEL_END).join("");
  return h("span", { title: label }, h("span", {}, letters.join("")), h("span", {}, end));
}

/**
 * @param {Bar[]} bars
 * @param {number} start
 * @param {number} now
 * @param {number} completeSince Earlier times are shaded.
 */
function chart(bars, start, now, completeSince) {
  /** @type {(ms: number) => number} */
  const percent = (ms) => Math.min(100, Math.max(0, (100 * (ms - start)) / (now - start)));
  /** @type {(ms: number) => string} */
  const x = (ms) => `${percent(ms)}%`;
  const step = STEPS.find((ms) => (now - start) / ms <= 6) ?? Math.ceil((now - start) / 5 / DAY) * DAY;
  const ticks = Array.from({ length: 7 }, (_, index) => (Math.ceil(start / step) + index) * step)
    .filter((ms) => percent(ms) < 97);
  /** @type {(bar: Bar) => Element} */
  const draw = ({ label, from, to, tone, text }) => h("g", { class: tone },
    h("title", {}, `${label}, from ${clock(from, now)} for ${duration(to - from)}, ${text}`),
    h("rect", { x: x(from), width: `${Math.max(0.3, percent(to) - percent(from))}%`, y: 6, height: 14, rx: 3 }),
    tone === "bad" && h("circle", { cx: x(to), cy: 13, r: 7 }));
  return h("div", { class: "timeline", role: "img", "aria-label": "A chart of the holds in the tables below" },
    ...lanes(bars).flatMap(([label, own]) => [
      shortened(label),
      h("svg", {},
        h("rect", { class: "unknown", width: x(completeSince), height: "100%" }),
        ...ticks.map((ms) => h("line", { x1: x(ms), x2: x(ms), y2: "100%" })),
        ...own.map(draw)),
    ]),
    h("span", { class: "muted" }, "UTC"),
    h("svg", {}, ...ticks.map((ms) => h("text", { x: x(ms), y: 17 },
      step < DAY ? clock(ms) : new Date(ms).toISOString().slice(0, 10)))));
}
