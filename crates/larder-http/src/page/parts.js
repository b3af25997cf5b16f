// SPDX-License-Identifier: Apache-2.0
// Numbers, tables and charts. Text becomes text nodes only, never markup.

/** @typedef {Node | string} Part */

const BRIEF = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const WHEN = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });

/** @param {number} value */
const count = (value) => (value < 1e6 ? Math.round(value).toLocaleString("en") : BRIEF.format(value));
/** @param {number} value */
const money = (value) => (value > 0 && value < 0.01 ? "< 0.01" : value.toFixed(2));
/** Only the whole is 100 %. @param {number} part @param {number} whole */
const percent = (part, whole) => (whole ? `${Math.min(part < whole ? 99 : 100, Math.round((100 * part) / whole))}\u00a0%` : "–");
/** @param {number} seconds */
const lasting = (seconds) =>
  seconds < 120 ? `${seconds} s` : seconds < 7200 ? `${count(seconds / 60)} min` : `${count(seconds / 3600)} h`;

/** @param {number} bytes */
function size(bytes) {
  const power = Math.floor(Math.log2(Math.max(bytes, 1)) / 10);
  return `${+(bytes / 1024 ** power).toFixed(1)}\u00a0${["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power]}`;
}

/** @param {string} name @param {Record<string, string | number>} attributes @param {Part[]} parts */
function element(name, attributes, ...parts) {
  const isDrawn = ["svg", "rect", "title"].includes(name);
  const made = isDrawn ? document.createElementNS("http://www.w3.org/2000/svg", name) : document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, String(value));
  made.append(...parts);
  return made;
}

/** @param {Part} first @param {string} note */
const noted = (first, note) => element("div", {}, first, element("small", {}, note));
/** @param {string} mood @param {Part[]} parts */
const toned = (mood, ...parts) => element("span", { class: mood }, ...parts);
/** @param {string} label @param {number} value @param {number} max */
const bar = (label, value, max) => element("progress", { "aria-label": label, value, max: max || 1 });
/** @param {string} title @param {Part} content */
const folded = (title, content) => element("details", {}, element("summary", {}, title), content);
/** @param {Record<string, Part>} all */
const facts = (all) =>
  element("dl", {}, ...Object.entries(all).map(([name, it]) => element("div", {}, element("dt", {}, name), element("dd", {}, it))));

/** @param {string} label @param {string[]} heads @param {Part[][]} rows */
function table(label, heads, rows) {
  if (!rows.length) return element("p", {}, "None.");
  const cells = rows.map((row) =>
    row.map((it, at) => (at ? element("td", { "data-head": heads[at] }, it) : element("th", { scope: "row" }, it))));
  const head = element("thead", {}, element("tr", {}, ...heads.map((it) => element("th", { scope: "col" }, it))));
  const body = element("tbody", {}, ...cells.map((row) => element("tr", {}, ...row)));
  return element("div", { class: "rows", role: "region", tabindex: 0, "aria-label": label }, element("table", {}, head, body));
}

/** @param {string} label @param {string} top What a full column is. @param {{at: number, height: number, text: string}[]} columns */
function chart(label, top, columns) {
  const drawn = columns.map(({ at, height, text }, x) =>
    element("rect", { x: x + 0.1, y: 1 - height, width: 0.8, height }, element("title", {}, `${WHEN.format(at)}: ${text}`)));
  const frame = { viewBox: `0 0 ${columns.length} 1`, preserveAspectRatio: "none", role: "img", "aria-label": label };
  const times = [WHEN.format(columns[0].at), WHEN.format(columns[columns.length >> 1].at), "now"].map((it) => element("small", {}, it));
  const caption = element("figcaption", { class: "head" }, toned("", label), element("small", {}, top));
  return element("figure", {}, caption, element("svg", frame, ...drawn), element("div", { class: "times" }, ...times));
}

/** Changes only what differs, so that focus, scrolling and open details stay.
 * @param {Element} place @param {Part[]} parts */
function show(place, ...parts) {
  const present = [...place.childNodes];
  parts.forEach((part, at) => {
    const [old, next] = [present[at], typeof part === "string" ? new Text(part) : part];
    if (!old) return place.append(next);
    if (old.isEqualNode(next)) return;
    if (!(old instanceof Element && next instanceof Element && old.tagName === next.tagName)) return old.replaceWith(next);
    for (const name of old.getAttributeNames()) if (name !== "open" && !next.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of next.attributes) old.setAttribute(name, value);
    show(old, ...next.childNodes);
  });
  present.slice(parts.length).forEach((it) => it.remove());
}
