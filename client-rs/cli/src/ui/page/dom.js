// Elements and text. Strings only ever become text nodes or attribute values, never markup.

/** @typedef {Node | string | number | false | null | undefined} Child */

const SVG = new Set(["svg", "g", "rect", "line", "circle", "text", "title"]);
const HIDDEN = /[\p{Cc}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]/gu;

/**
 * Escapes invisible characters, with which one key could pass for another.
 * @param {string | number} text
 */
function printable(text) {
  return String(text).replace(HIDDEN, (letter) =>
    letter.split("").map((unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`).join(""));
}

/**
 * Creates an element.
 * @param {string} tag
 * @param {Record<string, string | number>} attributes
 * @param {...Child} children
 * @returns {Element}
 */
export function h(tag, attributes, ...children) {
  const element = SVG.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, printable(value));
  for (const child of children) {
    if (child || child === 0) element.append(child instanceof Node ? child : printable(child));
  }
  return element;
}

/**
 * Replaces an element's content. Unchanged nodes stay, and with them the focus and the selection.
 * @param {Element} target
 * @param {Child[]} children
 */
export function render(target, children) {
  patch(target, h("div", {}, ...children));
}

/**
 * @param {Element} target
 * @param {Element} source
 */
function patch(target, source) {
  const [before, after] = [[...target.childNodes], [...source.childNodes]];
  after.forEach((node, index) => {
    const old = before[index];
    if (!old) {
      target.append(node);
    } else if (old instanceof Element && node instanceof Element && old.cloneNode().isEqualNode(node.cloneNode())) {
      patch(old, node);
    } else if (!old.isEqualNode(node)) {
      old.replaceWith(node);
    }
  });
  before.slice(after.length).forEach((old) => old.remove());
}

/**
 * Creates a table, unless there are no rows.
 * @param {string[]} texts The titles of the columns on the left, which wrap.
 * @param {string[]} figures The titles of the narrow columns on the right.
 * @param {Child[][]} rows
 */
export function table(texts, figures, rows) {
  /** @type {(tag: string, cells: Child[]) => Element} */
  const row = (tag, cells) =>
    h("tr", {}, ...cells.map((cell, index) => h(tag, index < texts.length ? {} : { class: "figure" }, cell)));
  return rows.length > 0 && h("table", {},
    h("thead", {}, row("th", [...texts, ...figures])),
    h("tbody", {}, ...rows.map((cells) => row("td", cells))));
}

/** @type {(tone: string, text: string) => Element} */
export const badge = (tone, text) => h("span", { class: `badge ${tone}` }, text);

/** @type {(...children: Child[]) => Element} */
export const note = (...children) => h("p", { class: "muted" }, ...children);

/** @type {(number: number, noun: string) => string} */
export const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;

/**
 * Formats a duration in its two largest units.
 * @param {number} ms
 */
export function duration(ms) {
  if (ms < 1000) return `${Math.max(0, Math.round(ms))}ms`;
  const [seconds, minutes, hours, days] = [1e3, 60e3, 3600e3, 86400e3].map((unit) => Math.floor(ms / unit));
  if (days) return `${days}d ${hours % 24}h`;
  if (hours) return `${hours}h ${minutes % 60}m`;
  return minutes ? `${minutes}m ${seconds % 60}s` : `${seconds}s`;
}

/**
 * Formats a time in UTC, as the nodes' logs do, with the date if that differs from the date of `now`.
 * @param {number} ms
 * @param {number} now
 */
export function clock(ms, now = ms) {
  const [date, time] = new Date(ms).toISOString().split(/[T.]/);
  return new Date(now).toISOString().startsWith(date) ? time : `${date} ${time}`;
}
