// Turns answers into elements.

/** @import {Claim, Group, Hold, Holder, Key, Keys, Losses, Status} from "./api.js" */
/** @import {Child} from "./dom.js" */

import { badge, clock, count, duration, h, note, table } from "./dom.js";
import { ALL, ending, timeline } from "./timeline.js";

/** The periods of a timeline, in milliseconds. */
export const PERIODS = new Map([["10s", 10e3], ["1m", 60e3], ["10m", 600e3], ["1h", 3600e3], ["All", ALL]]);

/** @type {Record<string, [string, string]>} */
const HEALTH = {
  healthy: ["good", "Healthy"],
  degraded: ["warn", "Degraded"],
  full: ["bad", "Full"],
  quarantined: ["warn", "Quarantine"],
  no_majority: ["bad", "No quorum"],
};

/** The states of nodes that take no part. */
const ABSENT = new Set(["unreachable", "rolled back", "wiped", "revoked", "refused"]);

/** @type {(route: Record<string, string>) => string} */
export const href = (route) => `#${new URLSearchParams(route)}`;

/** @type {(key: string, isCurrent?: boolean) => Element} */
const keyLink = (key, isCurrent = false) =>
  h("a", { href: href({ key }), "aria-current": String(isCurrent) }, h("code", {}, key));

/** @type {(...children: Child[]) => Element} */
const heading = (...children) => h("div", { class: "heading" }, ...children);

/** @type {(name: string, ...badges: Child[]) => Element} */
const title = (name, ...badges) =>
  heading(h("h2", {}, h("code", {}, name)), ...badges, h("a", { href: "#" }, "Recent losses"));

/** @type {(name: string, shown: number, total: number) => Child} */
const section = (name, shown, total) =>
  total > 0 && heading(h("h3", {}, name), shown < total && h("span", { class: "muted" }, `${shown} of ${total}`));

/** @type {(...children: Child[]) => Element} */
export const empty = (...children) => h("p", { class: "empty" }, ...children);

/** @type {(claim: Claim) => string} */
const mode = (claim) => (claim.permits ? count(claim.permits, "permit") : claim.mode);

/** @type {(hold: Hold) => Element} */
const end = (hold) => badge(hold.lost ? "bad" : "plain", ending(hold));

/**
 * A worker of a group also holds two keys for bookkeeping.
 * @type {(hold: Hold) => boolean}
 */
const isOfWork = (hold) => !/\/\{group\}\/(size|worker-[0-9a-f]{16})$/.test(hold.key);

/** @param {Status} status */
export function nodes(status) {
  const [tone, name] = HEALTH[status.health] ?? ["warn", status.health];
  return [
    h("div", { class: `card verdict ${tone}` }, heading(h("h3", {}, name)), status.summary,
      ...status.problems.filter((text) => !status.summary.includes(text)).map((text) => h("div", {}, text)),
      h("div", { class: "muted" }, status.tolerance)),
    ...status.nodes.map(({ id, state, address, version, zone, leads }) => h("div", { class: "card" },
      heading(
        h("h3", {}, `Node ${id}`),
        leads > 0 && h("span", { class: "muted" }, `leads ${count(leads, "shard")}`),
        badge(state === "healthy" ? "good" : ABSENT.has(state) ? "bad" : "warn", state)),
      h("span", { class: "muted" }, address, version && ` · ${version}`, zone && ` · zone ${zone}`))),
  ];
}

/**
 * @param {Keys} list
 * @param {string} search
 * @param {string | null} selected
 */
export function keys(list, search, selected) {
  return [
    list.truncated && note(badge("warn", "incomplete"), " There are more keys. Give leasehold ui a prefix."),
    list.groups.length > 0 && h("div", { class: "chips muted" }, "Partition groups",
      ...list.groups.map((group) => h("a", { class: "badge plain", href: href({ group }) }, group))),
    table(["Key", "Holder"], ["Held for", "Waiters"], list.rows.map((row) => [
      keyLink(row.key, row.key === selected),
      h("span", {}, row.label, row.holders > 1 && ` +${row.holders - 1}`, " ",
        row.delays > 0 && badge("warn", "lock-delay")),
      row.since_ms !== null && duration(list.now_ms - row.since_ms),
      row.waiters > 0 && badge("warn", row.waiters.toLocaleString("en")),
    ])) || (search
      ? empty("No key in use matches. Open the timeline of ", keyLink(search), ".")
      : empty("No key is held or waited for.")),
  ];
}

/** @param {Losses} answer */
export function losses({ holds, more, losses_since_ms, now_ms }) {
  const since = losses_since_ms ? `${clock(losses_since_ms, now_ms)} UTC` : "the cluster began";
  return [
    heading(h("h2", {}, "Recent losses")),
    note(more ? `The last ${holds.length} holds` : "Holds", " that expired, were abandoned or were forced to end",
      more ? "." : ` since ${since}.`),
    table(["Key", "Holder", "End"], ["Ended (UTC)"], holds.filter(isOfWork).reverse().map((hold) => (
      [keyLink(hold.key), hold.label, end(hold), clock(hold.ended_ms, now_ms)]
    ))) || empty("No lock was lost. Select a key to see its timeline."),
  ];
}

/**
 * @param {Holder} holder
 * @param {Key} state
 */
function holderRow({ asked, value, value_hex, ...holder }, state) {
  return [
    h("span", {}, holder.label, " ",
      holder.forced && badge("bad", "forced to end"),
      state.past?.minimum_holds.includes(holder.token) && badge("plain", "minimum hold"),
      asked && badge("warn", `${asked.who} requests a release: ${asked.why}`)),
    h("div", {}, h("code", {}, value ?? `0x${value_hex}`)),
    mode(holder),
    holder.token,
    duration(state.now_ms - holder.since_ms),
    holder.remaining_ms === null ? "?" : duration(holder.remaining_ms),
  ];
}

/**
 * @param {Key} state
 * @param {number} within
 */
export function key(state, within) {
  const { holders, waiters, delays, past, now_ms } = state;
  const holds = past?.holds ?? [];
  return [
    title(state.key,
      holders.length ? badge("good", "held") : delays.length ? badge("warn", "lock-delay") : badge("plain", "free"),
      state.limit !== undefined && badge("plain", `${state.taken} of ${count(state.limit, "permit")}`)),
    heading(h("h3", {}, "Timeline"), h("nav", { "aria-label": "Period" }, ...[...PERIODS].map(([period, ms]) =>
      h("a", { href: href({ key: state.key, period }), "aria-current": String(ms === within) }, period)))),
    ...(past ? timeline(state, past, within) : [note(`The history is not available: ${state.past_error}.`)]),
    section("Holders", holders.length, state.holders_total),
    table(["Holder", "Value"], ["Mode", "Fencing token", "Held for", "Lease left"],
      holders.map((holder) => holderRow(holder, state))),
    ...delays.map(({ token, remaining_ms, delay_ms }) => note(badge("warn", "lock-delay"),
      ` The place of fencing token ${token} stays taken for ${duration(remaining_ms ?? delay_ms)}.`)),
    section("Queue", waiters.length, state.waiters_total),
    table(["Waiter"], ["Mode", "Waiting for"], waiters.map((waiter, index) => {
      const wait = past?.waits[index];
      const waited = wait ? duration(now_ms - wait.since_ms) : "?";
      return [`${index + 1}. ${waiter.label}`, mode(waiter), waited];
    })),
    section("Past holds", holds.length, holds.length),
    table(["Holder", "End"], ["Fencing token", "Held for", "Ended (UTC)"], holds.map((hold) => (
      [hold.label, end(hold), hold.token, duration(hold.ended_ms - hold.since_ms), clock(hold.ended_ms, now_ms)]))),
  ];
}

/**
 * @param {string} name
 * @param {Group} answer
 */
export function group(name, { partitions, workers, unowned, standbys }) {
  /** @type {(index: number) => string} */
  const tone = (index) => `worker-${index % 6}`;
  const cells = [
    ...unowned.map((number) => ({ number, label: "no owner", tone: "bad" })),
    ...workers.flatMap(({ label, partitions }, index) =>
      partitions.map((number) => ({ number, label, tone: tone(index) }))),
  ].sort((left, right) => left.number - right.number);
  return [
    title(name, unowned.length > 0 && badge("bad", `${unowned.length} without an owner`)),
    note(`${count(partitions, "partition")}, ${count(workers.length, "worker")}, ${standbys} standing by.`),
    h("div", { class: "partitions" }, ...cells.map(({ number, label, tone }) =>
      h("a", { class: tone, title: label, href: href({ key: `${name}/{group}/${number}` }) }, number))),
    table(["Worker", "Partitions"], ["Count"], workers.map((worker, index) => [
      h("span", {}, badge(tone(index), worker.label), !worker.member && " not a member"),
      h("div", {}, worker.partitions.join(", ")),
      worker.partitions.length,
    ])) || empty("This group has no worker."),
  ];
}
