// Connects the controls and the URL's fragment to queries, and reports stale data.

/** @import {Group, Key, Keys, Losses, Status} from "./api.js" */

import { Feed } from "./api.js";
import { badge, clock, count, h, render } from "./dom.js";
import { ALL } from "./timeline.js";
import * as views from "./views.js";

/** @type {(id: string) => HTMLElement} */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const route = () => new URLSearchParams(location.hash.slice(1));

const search = /** @type {HTMLInputElement} */ (byId("search"));
const order = /** @type {HTMLSelectElement} */ (byId("order"));
const feeds = ["status", "keys", "detail"].map((id) => new Feed(byId(id), showFreshness));
const [status, keys, detail] = feeds;
let page = 0;

function showFreshness() {
  for (const feed of feeds) {
    feed.element.classList.toggle("stale", feed.isStale);
    if (!feed.hasData) render(feed.element, [views.empty(feed.error || "Loading…")]);
  }
  const stale = feeds.filter((feed) => feed.isStale);
  const oldest = Math.min(...stale.map((feed) => feed.currentAt ?? 0));
  render(byId("freshness"), [stale.length ? badge("warn", "Stale") : status.hasData && badge("good", "● Live")]);
  render(byId("alert"), stale.length === 0 ? [] : [
    h("strong", {}, "The grey parts are stale. "),
    oldest
      ? `They are at least as new as ${clock(oldest, Date.now())} UTC. `
      : "A node cannot tell how old its data is. ",
    stale.find((feed) => feed.error)?.error,
  ]);
}

/** @param {Status} answer */
function showStatus(answer) {
  const { cluster, cluster_id, identity, prefix } = answer;
  render(byId("identity"), [
    h("span", { title: cluster_id }, `cluster ${cluster}`),
    identity && ` · as ${identity}`,
    prefix && ` · prefix ${prefix}`,
  ]);
  render(status.element, views.nodes(answer));
}

/** @param {Keys} list */
function showKeys(list) {
  page = list.page;
  render(keys.element, views.keys(list, search.value, route().get("key")));
  render(byId("count"), [
    list.matches < list.total && `${list.matches.toLocaleString("en")} of `,
    `${count(list.total, "key")} · ${count(list.waiters, "waiter")}`,
    list.pages > 1 && ` · page ${page + 1} of ${list.pages}`,
  ]);
  byId("previous").toggleAttribute("disabled", page === 0);
  byId("next").toggleAttribute("disabled", page + 1 === list.pages);
}

function followKeys() {
  keys.follow({ view: "keys", text: search.value, order: order.value, page }, showKeys);
}

/** @param {number} number */
function turnTo(number) {
  page = Math.max(0, number);
  keys.element.scrollTop = 0;
  followKeys();
}

function navigate() {
  const [key, group, period] = ["key", "group", "period"].map((name) => route().get(name));
  const within = views.PERIODS.get(period ?? "") ?? ALL;
  const target = detail.element;
  detail.hasData = false;
  detail.error = "";
  if (key) {
    detail.follow({ view: "key", name: key, within_ms: within },
      (/** @type {Key} */ answer) => render(target, views.key(answer, within)));
  } else if (group) {
    detail.follow({ view: "group", name: group },
      (/** @type {Group} */ answer) => render(target, views.group(group, answer)));
  } else {
    detail.follow({ view: "losses" }, (/** @type {Losses} */ answer) => render(target, views.losses(answer)));
  }
  followKeys();
  showFreshness();
}

search.addEventListener("input", () => turnTo(0));
order.addEventListener("change", () => turnTo(0));
byId("previous").addEventListener("click", () => turnTo(page - 1));
byId("next").addEventListener("click", () => turnTo(page + 1));
byId("find").addEventListener("submit", (event) => {
  event.preventDefault();
  location.hash = views.href({ key: search.value });
});
addEventListener("hashchange", navigate);
setInterval(showFreshness, 1000);
status.follow({ view: "status" }, showStatus);
navigate();
