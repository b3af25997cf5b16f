// SPDX-License-Identifier: Apache-2.0
// Renders API responses into the content of each section. ./check generates `Api` from openapi.json.

/** @typedef {import("api").components["schemas"]} Api */

const DISK_STATES = { serving: "ok", comparing: "ok", full: "filled by other data", draining: "draining", drained: "drained", faulty: "failed" };

/** @param {number | null} [at] */
const since = (at) => (at ? ` since ${DATE_TIME.format(at)}` : "");
/** @param {Api["Figures"]} figures */
const hits = (figures) => percent(figures.hits, figures.reads);
/** @param {Api["Finding"]} it */
const finding = (it) =>
  styled(it.is_failure ? "bad" : "warn", `${it.what}${since(it.since)}. Run `, element("code", {}, it.command), ".");

/** @param {Api["Disk"]} it @param {number} at */
function disk(it, at) {
  const name = it.directory || `Disk ${at + 1}`;
  if (it.state === "faulty") return withNote(styled("bad", `${name} has failed`), it.fault ?? "");
  const corrupt = it.scrub?.rotten_pages ? `, ${count(it.scrub.rotten_pages)} corrupt pages` : "";
  const usage = styled("", bar(name, it.resident_bytes, it.limit_bytes), `${size(it.resident_bytes)} of ${size(it.limit_bytes)}`);
  return withNote(usage, `${name}: ${DISK_STATES[it.state]}${corrupt}`);
}

/** The cells for a node's latency, and for the requests that it failed. @param {Api["Node"]} node */
function nodeActivity({ activity }) {
  if (!activity) return ["", ""];
  const used = Object.keys(FRONT_ENDS).filter((it) => it in activity.latency);
  const errors = used.reduce((sum, it) => sum + (activity.errors[it] ?? 0), 0);
  const latencies = used.map((it) => `${FRONT_ENDS[it]}\u00a0${latency(activity.latency[it].p99)}`);
  return [element("div", { class: "latencies" }, latencies.join(", ")), styled(errors ? "bad" : "", count(errors))];
}

/** @param {string} head @param {Api["Row"][]} rows */
const missTable = (head, rows) =>
  table(`Misses: ${head}`, [head, "Bytes missed", "Reads missed", "Hits", "Bytes read"], rows.map((it) => [
    withNote(it.name, it.key ?? ""), size(it.missed_bytes), count(it.misses), percent(it.reads - it.misses, it.reads), size(it.bytes),
  ]));

/** The smallest hit ratio drop to report, and the minimum number of reads before and after it. */
const DROP_MIN = 0.1, READS_MIN = 1000;

/** Finds the time step that best separates a high hit ratio from a later low one. @param {Api["Overview"]} overview */
function hitRatioDrop({ steps, total }) {
  let [reads, hit, best, message] = [0, 0, 0, ""];
  for (const { at, figures } of steps) {
    const [laterReads, laterHit] = [total.reads - reads, total.hits - hit];
    const by = hit / reads - laterHit / laterReads;
    const weight = by * by * reads * laterReads;
    if (figures.reads && Math.min(reads, laterReads) >= READS_MIN && by >= DROP_MIN && weight > best) {
      [best, message] = [weight, `The hit ratio fell from ${percent(hit, reads)} to ${percent(laterHit, laterReads)}${since(at)}. `];
    }
    reads += figures.reads;
    hit += figures.hits;
  }
  return message ? [styled("warn", message), element("a", { href: "#misses" }, "See the top cache misses.")] : [];
}

/** @param {Api["Job"]} it */
function job(it) {
  const [done, all] = it.bytes_found ? [it.bytes, it.bytes_found] : [it.files, it.files_found];
  const progress = styled("", bar(`Job ${it.id}`, done, all), percent(done, all), it.is_listed ? "" : " of the files listed so far");
  const left = it.rate?.seconds_left ? `, ${duration(it.rate.seconds_left)} left` : "";
  const state = styled(it.needs_care ? "warn" : "", it.outcome, it.failed_files ? `, ${count(it.failed_files)} failed ` : " ");
  const [verb, value] = it.state === "running" ? ["Pause", "paused"] : ["Resume", "running"];
  if (["running", "paused"].includes(it.state)) {
    state.append(element("button", { class: "owned", name: it.id, value, "aria-label": `${verb} job ${it.id}` }, verb));
  }
  return [
    withNote(it.what, it.id),
    withNote(progress, `${count(it.files)} of ${count(it.files_found)} files, ${size(it.bytes)} of ${size(it.bytes_found)}`),
    withNote(state, it.why ?? (it.rate ? `${size(it.rate.bytes_per_second)}/s${left}` : "")),
  ];
}

/** The renderer of each section, by element id. @type {Record<string, (overview: Api["Overview"]) => Part[]>} */
const SECTIONS = {
  verdict: ({ findings }) => [findings.length ? finding(findings[0]) : styled("good", "All is well.")],

  findings({ findings: [, ...more] }) {
    const list = element("ul", {}, ...more.map((it) => element("li", {}, finding(it))));
    return more.length ? [more.length > 4 ? collapsible(`${more.length} more`, list) : list] : [];
  },

  savings(overview) {
    const { total, steps, has_prices } = overview;
    const minutes = (steps[1].at - steps[0].at) / 60_000;
    const step = minutes < 60 ? "minute" : minutes === 60 ? "hour" : `${minutes / 60} hours`;
    const shared = { times: steps.map((it) => it.at), step: minutes * MINUTE, hasColumns: true };
    const ratios = steps.map(({ figures: it }) => (it.reads ? Math.min(1, it.hits / it.reads) : null));
    const fetched = steps.map(({ figures: it }) => (it.reads || it.store_bytes ? it.store_bytes : null));
    const busy = steps.filter(({ figures }) => figures.reads || figures.store_requests).reverse();
    return [
      definitionList({
        Hits: withNote(hits(total), `of ${count(total.reads)} reads`),
        "Requests saved": withNote(count(total.saved_requests), `of reads and lookups; ${count(total.store_requests)} sent to stores`),
        "Bytes saved": withNote(size(total.saved_bytes), `${size(total.store_bytes)} fetched from stores`),
        "Money saved": has_prices ? withNote(money(total.saved_cost), `${money(total.cost)} spent`) : withNote("–", "no mount has prices"),
      }),
      element("p", {}, ...hitRatioDrop(overview)),
      element("div", { class: "charts" },
        graph({ ...shared, title: "Reads that hit the cache", unit: UNITS.ratio, empty: "No reads", series: [{ name: "Hits", style: 0, values: ratios }] }),
        graph({ ...shared, title: `Bytes from stores per ${step}`, unit: UNITS.bytes, empty: "No reads", series: [{ name: "Fetched", style: 0, values: fetched }] })),
      collapsible("As a table", table("History", ["From", "Reads", "Hits", "Saved", "From stores"],
        busy.map(({ at, figures: it }) => [DATE_TIME.format(at), count(it.reads), hits(it), size(it.saved_bytes), size(it.store_bytes)]))),
    ];
  },

  scope(overview) {
    if (!overview.node) return [];
    const [node] = selectedNodes(overview);
    const text = node.figures ? `Statistics of ${nodeName(node)} only. ` : styled("warn", `No statistics: ${nodeName(node)} is not responding. `);
    return [text, nodeLink("", "Show all nodes")];
  },

  missing: missingFromGraphs,
  latency: latencyGraphs,
  traffic: trafficGraphs,

  nodes(overview) {
    const { nodes } = overview;
    /** @param {Api["Node"]} node */
    const isUnhealthy = (node) => !node.figures || node.disks.some((it) => ["faulty", "full"].includes(it.state) || it.scrub?.rotten_pages);
    const sorted = selectedNodes(overview).sort((a, b) => +isUnhealthy(b) - +isUnhealthy(a) || byAddress(a, b));
    const rows = sorted.map((it) => [
      withNote(nodes.length > 1 ? nodeLink(it.id, nodeName(it)) : nodeName(it), it.zone),
      it.disks.some((one) => one.state === "faulty") ? styled("bad", "a disk has failed")
        : styled(it.state === "away" ? "warn" : "", it.state === "here" ? "ok" : it.state, since(it.away_since)),
      percent(it.share, 1000),
      it.figures ? count(it.figures.reads) : "",
      ...nodeActivity(it),
      element("div", {}, ...it.disks.map(disk)),
    ]);
    const summary = nodes.length > 1 ? `${nodes.filter((it) => it.state !== "away").length} of ${nodes.length} nodes are reachable.` : "";
    return [element("p", {}, summary), table("Nodes", ["Node", "State", "Share of data", "Reads", "Latency, p99", "Errors", "Disks"], rows)];
  },

  mounts: ({ mounts }) => [
    table("Mounts", ["Mount", "Store", "Limits", "Hits", "Requests", "From store"], mounts.map(({ figures, ...it }) => [
      withNote(it.name, it.uri),
      it.error ? styled("bad", it.error) : "ok",
      it.held_reads || figures.throttled ? styled("warn", `${count(figures.throttled)} throttled, ${it.held_reads} waiting`) : "not reached",
      hits(figures), count(figures.store_requests), size(figures.store_bytes),
    ])),
  ],

  top: (overview) => signer ? [
    missTable("Prefix", overview.prefixes),
    collapsible("By access key", missTable("Access key", overview.keys)),
    collapsible("By prefix and access key", missTable("Prefix and access key", overview.readers)),
    overview.is_owner ? collapsible("By client address", missTable("Client", overview.clients)) : "",
  ] : [],

  teams({ teams, rules, has_prices }) {
    const shares = new Map(rules.filter((it) => it.path.startsWith("key ")).map((it) => [it.path.slice(4), it]));
    const rows = [...new Set([...shares.keys(), ...Object.keys(teams)])].map((key) => {
      const [share, { reads = 0, misses = 0, cost = 0, waited = {} }] = [shares.get(key), teams[key] ?? {}];
      const waits = Object.entries(waited).sort((a, b) => b[1] - a[1]).map(([cause, seconds]) => `${cause}\u00a0${latency(seconds)}`);
      const limit = `of ${size(share?.quota_bytes ?? 0)}${share?.is_cluster_wide ? "" : " on each node"}`;
      return [key, share ? withNote(size(share.resident_bytes), limit) : "no share", percent(reads - misses, reads), has_prices ? money(cost) : "–", waits.join(", ")];
    });
    return [table("Teams", ["Access key", "Cached", "Hits", "Cost", "Reads waited for"], rows)];
  },

  jobs: ({ jobs }) => [table("Jobs", ["Job", "Progress", "State"], jobs.map(job))],

  refusals({ total, refusals }) {
    const rows = refusals.map((it) => [it.name === "/" ? "Unknown key or wrong signature" : it.name, it.key ?? "", count(it.refusals)]);
    const message = total.refusals ? `Denied requests: ${count(total.refusals)}.` : "None.";
    return [element("p", {}, message), rows.length ? table("Denied requests", ["Prefix", "Access key", "Count"], rows) : ""];
  },
};

/** @param {Api["Snapshot"][]} all */
const snapshots = (all) =>
  table("Snapshots", ["Snapshot", "Created", "Files", "Size"], all.map((it) => [withNote(it.name, it.path), DATE_TIME.format(it.created), count(it.files), size(it.bytes)]));

/** @param {[string, Api["Dataset"] | Error][]} all */
const datasets = (all) =>
  table("Datasets", ["Dataset", "Cached in the cluster", "Pinned", "To load"], all.map(([path, it]) => it instanceof Error ? [path, it.message, "", ""] : [
    withNote(path, `${it.is_size_estimated ? "about " : ""}${count(it.files)} files, ${size(it.bytes)}`),
    styled("", bar(path, it.cached, 1), percent(it.cached, 1), it.error ? ` ± ${Math.ceil(100 * it.error)}` : ""),
    it.pins.map((pin) => `${path.startsWith(pin.path) ? "" : `${pin.path} `}until ${pin.until ? DATE_TIME.format(pin.until) : "released"}`).join(", ") || "no",
    size(it.load_bytes),
  ]));

/** @param {Api["Explanation"]} it */
const explanation = (it) => definitionList({
  "Cached here": withNote(size(it.resident_bytes), it.status ? `of ${size(it.status.length)}` : "no cached metadata"),
  "On other nodes": size(it.holders.reduce((sum, holder) => sum + holder.bytes, 0)),
  Version: it.status?.version ?? "–",
  Freshness: it.freshness,
  Rule: it.rule?.path ?? "none",
  Store: it.uri,
});
