// SPDX-License-Identifier: Apache-2.0
// Formatting of numbers and tables. Strings are inserted as text nodes, never as markup.

/** @typedef {Node | string} Part */

const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const DATE_TIME = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });

/** @param {number} value */
const count = (value) => (value < 1e6 ? Math.round(value).toLocaleString("en") : COMPACT.format(value));
/** @param {number} value */
const money = (value) => (value > 0 && value < 0.01 ? "<\u00a00.01" : value.toFixed(2));
/** Never rounds up to 100 %. @param {number} part @param {number} whole */
const percent = (part, whole) => (whole ? `${Math.min(part < whole ? 99 : 100, Math.round((100 * part) / whole))}\u00a0%` : "–");
/** @param {number} seconds */
const duration = (seconds) =>
  seconds < 120 ? `${seconds} s` : seconds < 7200 ? `${count(seconds / 60)} min` : `${count(seconds / 3600)} h`;

/** @param {number} bytes */
function size(bytes) {
  const power = Math.floor(Math.log2(Math.max(bytes, 1)) / 10);
  return `${+(bytes / 1024 ** power).toFixed(1)}\u00a0${["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power]}`;
}

/** The histograms' last bucket has no upper bound, so 60 s stands for any longer time too. @param {number} seconds */
function latency(seconds) {
  const rounded = +seconds.toPrecision(3);
  const [factor, unit] = rounded < 1e-3 ? [1e6, "µs"] : rounded < 1 ? [1e3, "ms"] : [1, "s"];
  return `${seconds === 60 ? "≥\u00a0" : ""}${+(rounded * factor).toPrecision(3)}\u00a0${unit}`;
}

/** @param {string} id */
const byId = (id) => /** @type {HTMLInputElement} */ (document.getElementById(id));

/** @param {string} name @param {Record<string, string | number>} attributes @param {Part[]} parts */
function element(name, attributes, ...parts) {
  const isSvg = ["svg", "g", "line", "path", "circle", "text"].includes(name);
  const created = isSvg ? document.createElementNS("http://www.w3.org/2000/svg", name) : document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) created.setAttribute(key, String(value));
  created.append(...parts);
  return created;
}

/** @param {Part} first @param {string} note */
const withNote = (first, note) => element("div", {}, first, element("small", {}, note));
/** @param {string} className @param {Part[]} parts */
const styled = (className, ...parts) => element("span", { class: className }, ...parts);
/** @param {string} label @param {number} value @param {number} max */
const bar = (label, value, max) => element("progress", { "aria-label": label, value, max: max || 1 });
/** @param {string} title @param {Part} content */
const collapsible = (title, content) => element("details", {}, element("summary", {}, title), content);
/** @param {Record<string, Part>} all */
const definitionList = (all) =>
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

/** Updates only the nodes that differ, to preserve focus, scroll position and open details.
 * @param {Element} target @param {Part[]} parts */
function show(target, ...parts) {
  const present = [...target.childNodes];
  parts.forEach((part, at) => {
    const [old, next] = [present[at], typeof part === "string" ? new Text(part) : part];
    if (!old) return target.append(next);
    if (old.isEqualNode(next)) return;
    if (!(old instanceof Element && next instanceof Element && old.tagName === next.tagName)) return old.replaceWith(next);
    for (const name of old.getAttributeNames()) if (name !== "open" && !next.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of next.attributes) old.setAttribute(name, value);
    show(old, ...next.childNodes);
  });
  present.slice(parts.length).forEach((it) => it.remove());
}
