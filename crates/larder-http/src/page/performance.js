// SPDX-License-Identifier: Apache-2.0
// The graphs of latency, throughput and errors.

/** Display names by API name, in the order of their styles. @typedef {Record<string, string>} Names */

/** @type {Names} */
const FRONT_ENDS = { s3: "S3", fuse: "FUSE", http: "HTTP", peer: "Peer" };
/** @type {Names} */
const SOURCES = { cache: "Cache", store: "Store", load: "Load jobs" };
/** @type {Names} */
const OUTCOMES = { hit: "This node", store: "Store", peer: "Peer" };
/** @type {Names} */
const ERRORS = { ...FRONT_ENDS, store: "Store", denied: "Denied" };
const PERCENTILES = /** @type {const} */ (["p50", "p90", "p99"]);

/** What all graphs of a timeline share. @param {Api["Timeline"]} timeline */
function timeAxis({ points, step_seconds }) {
  const most = Math.max(...points.map((it) => it.nodes));
  return {
    times: points.map((it) => it.at),
    step: step_seconds * 1000,
    unrecorded: points.map((it) => !it.nodes),
    notes: points.map(({ nodes }) => (!nodes ? NOT_RECORDED : nodes < most ? `Recorded by ${nodes} of ${most} nodes` : "")),
  };
}

/** One series for each name that occurs in `totals`.
 * @template T @param {Names} names @param {Record<string, T>} totals @param {(total: T) => string} format
 * @param {(name: string) => (number | null)[]} values @returns {Series[]} */
const seriesOf = (names, totals, format, values) =>
  Object.entries(names).flatMap(([key, name], style) => (key in totals ? [{ name, style, values: values(key), total: format(totals[key]) }] : []));

/** @param {Api["Overview"]} overview */
function latencyGraphs({ timeline }) {
  const { points, total } = timeline;
  const shared = { ...timeAxis(timeline), unit: UNITS.latency };
  const byFrontEnd = Object.entries(FRONT_ENDS).filter(([key]) => key in total.latency).map(([key, name]) => graph({
    ...shared,
    title: `${name} requests`,
    empty: "No requests",
    notes: points.map((it, at) => [it.nodes ? `Requests: ${count(it.latency[key]?.requests ?? 0)}` : "", shared.notes[at]].filter(Boolean).join(". ")),
    series: PERCENTILES.map((name, style) => ({
      name, style, values: points.map((it) => it.latency[key]?.[name] ?? null), total: latency(total.latency[key][name]),
    })),
  }));
  const series = seriesOf(OUTCOMES, total.read_latency, (it) => latency(it.p99), (key) => points.map((it) => it.read_latency[key]?.p99 ?? null));
  return [element("div", { class: "charts" }, graph({ ...shared, title: "Reads by where they waited, p99", empty: "No reads", series }), ...byFrontEnd)];
}

/** @param {Api["Overview"]} overview */
function trafficGraphs({ timeline }) {
  const { points, total } = timeline;
  const shared = timeAxis(timeline);
  /** @param {"bytes_per_second" | "requests_per_second" | "errors_per_second"} field */
  const rates = (field) => (/** @type {string} */ key) => points.map((it) => (it.nodes ? (it[field][key] ?? 0) : null));
  const bytes = seriesOf(SOURCES, total.bytes, size, rates("bytes_per_second"));
  const requests = seriesOf(FRONT_ENDS, total.latency, (it) => count(it.requests), rates("requests_per_second"));
  const errors = seriesOf(ERRORS, total.errors, count, rates("errors_per_second"));
  return [element("div", { class: "charts" },
    graph({ ...shared, title: "Throughput by source", unit: UNITS.byteRate, empty: "No reads", series: bytes }),
    graph({ ...shared, title: "Requests by front end", unit: UNITS.rate, empty: "No requests", series: requests }),
    graph({ ...shared, title: "Errors", unit: UNITS.rate, empty: "No errors", series: errors }))];
}
