// SPDX-License-Identifier: Apache-2.0
// The selected period and node. The URL is their only store, so that reload, back and a shared link work.

/** The length in seconds and the name of each period, by its name in the URL. @type {Map<string, [number, string]>} */
const PERIODS = new Map([
  ["5m", [300, "5 minutes"]], ["15m", [900, "15 minutes"]], ["1h", [3600, "hour"]], ["6h", [21_600, "6 hours"]],
  ["1d", [86_400, "day"]], ["7d", [604_800, "week"]], ["30d", [2_592_000, "month"]],
]);
/** The period of a URL that names none. It shrinks to the one for which there is data. */
let defaultPeriod = "1d", isFitted = false;
/** Longer than any id or address. */
const NODE_LENGTH_MAX = 300;

/** An unknown period counts as the default, and an empty node as all nodes. */
function currentView() {
  const query = new URLSearchParams(location.search);
  const period = PERIODS.has(query.get("period") ?? "") ? `${query.get("period")}` : defaultPeriod;
  const [seconds, periodName] = /** @type {[number, string]} */ (PERIODS.get(period));
  return { period, seconds, periodName, node: [...(query.get("node") ?? "")].slice(0, NODE_LENGTH_MAX).join("") };
}

/** Shrinks the default period to the first traffic, and returns whether it has changed. @param {Api["Overview"]} overview */
function fitDefaultPeriod({ now, steps }) {
  if (isFitted || new URLSearchParams(location.search).has("period")) return false;
  const first = steps.findIndex(({ figures }) => figures.reads || figures.store_requests);
  const seconds = first < 0 ? 0 : (now - (steps[first + 1]?.at ?? now)) / 1000;
  // The steps of a day are too coarse to choose a period below an hour.
  const least = defaultPeriod === "1d" ? 3600 : 0, before = defaultPeriod;
  defaultPeriod = [...PERIODS].find(([, [length]]) => length >= Math.max(seconds, least))?.[0] ?? before;
  isFitted = defaultPeriod === before;
  return !isFitted;
}

/** The URL of the current view with a change. @param {{period?: string, node?: string}} change */
function viewUrl(change) {
  const { period, node } = { ...currentView(), ...change };
  return `?${new URLSearchParams(node ? { period, node } : { period })}`;
}

/** @param {string} node @param {string} text */
const nodeLink = (node, text) => element("a", { "data-node": node, href: viewUrl({ node }) }, text);
/** @param {Api["Node"]} node */
const nodeName = (node) => node.address || "This node";
/** @param {Api["Overview"]} overview */
const selectedNodes = ({ nodes, node }) => nodes.filter((it) => !node || it.id === node);
/** @param {Api["Node"]} a @param {Api["Node"]} b */
const byAddress = (a, b) => a.address.localeCompare(b.address, "en", { numeric: true });
