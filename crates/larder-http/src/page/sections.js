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

/** What the API calls the key of a request that had no valid one. */
const NO_KEY = "-";
/** @param {string} key */
const keyName = (key) => (key === NO_KEY ? "no key" : key);
/** @param {string} key */
const teamName = (key) => (/^uid:\d+$/.test(key) ? withNote(key, "local user") : key);

/** Names the nodes whose part a figure lacks. @param {Api["Overview"]} overview @param {string} subject */
function lackingNodes(overview, subject) {
  const missing = selectedNodes(overview).filter((it) => !it.figures);
  const names = missing.length > 3 ? `${missing.length} nodes` : missing.map(nodeName).join(", ");
  return missing.length ? element("p", { class: "warn" }, `${subject} lack ${names}: no response.`) : "";
}

/** @param {Api["Rule"] | undefined} share @param {Api["Overview"]} overview */
function shareUsage(share, { node }) {
  if (!share) return "no share";
  const [used, limit] = [share.resident_bytes, share.quota_bytes ?? 0];
  if (!share.is_cluster_wide) return withNote(size(used), `of ${size(limit)} on each node`);
  if (node) return withNote(size(used), `on this node; the share is ${size(limit)} in the cluster`);
  return withNote(styled("", bar(`Share of ${share.path}`, used, limit), size(used)), `of ${size(limit)}`);
}

/** The most directories that a team's row names. */
const TEAM_PINS_MAX = 3;

/** @param {Api["TeamPins"]} [pins] */
function teamPins(pins) {
  if (!pins) return "none";
  const more = pins.paths.length - TEAM_PINS_MAX;
  return withNote(size(pins.bytes), `${pins.paths.slice(0, TEAM_PINS_MAX).join(", ")}${more > 0 ? ` and ${more} more` : ""}`);
}

/** The cells for a team's hits, cost and waits. @param {Api["Team"] | undefined} usage @param {Api["Overview"]} overview */
function teamReads(usage, { has_prices }) {
  const { reads = 0, misses = 0, cost = 0, waited = {} } = usage ?? {};
  const waits = Object.entries(waited).sort(([, a], [, b]) => b - a).map(([cause, seconds]) => `${cause}\u00a0${latency(seconds)}`);
  return [percent(reads - misses, reads), has_prices ? money(cost) : "–", waits.join(", ")];
}

/** A node looks for failing uploads only among this many of its oldest files. */
const FILES_LISTED_MAX = 100;
/** @param {number} files */
const fileCount = (files) => `${count(files)} ${files === 1 ? "file" : "files"}`;
/** @param {Api["Node"]} node */
const hasStuckWrites = (node) => !!(node.stuck_files || node.pending_writes?.failing_files);

/** A node that does not report may have some. @param {Api["Node"]} node */
const hasPendingWrites = ({ pending_writes: it }) => !!(!it || it.files || it.kept_files);

/** The cells for a node's pending, failing and set-aside files. @param {Api["Node"]} node */
function pendingWrites({ pending_writes: it, figures, stuck_files }) {
  if (!it) {
    const reason = !figures ? "the node is not responding" : stuck_files === null ? "its state directory is not responding" : "the node is starting";
    return [withNote(styled("warn", "unknown"), reason), stuck_files ? styled("bad", `${fileCount(stuck_files)} failing or set aside`) : "", ""];
  }
  return [
    it.files ? withNote(`${fileCount(it.files)}, ${size(it.bytes)}`, it.since ? `waiting${since(it.since)}` : "") : "none",
    it.failing_files ? styled("bad", it.files > FILES_LISTED_MAX ? "at least " : "", fileCount(it.failing_files)) : "none",
    it.kept_files ? styled("bad", `${fileCount(it.kept_files)}, ${size(it.kept_bytes)}`) : "none",
  ];
}

/** @param {string} head @param {Api["Row"][]} rows */
const missTable = (head, rows) =>
  table(`Misses: ${head}`, [head, "Bytes missed", "Reads missed", "Hits", "Bytes read"], rows.map((it) => [
    withNote(keyName(it.name), keyName(it.key ?? "")), size(it.missed_bytes), count(it.misses), percent(it.reads - it.misses, it.reads), size(it.bytes),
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
  // Such a job was given a path without files, and needs no repair.
  const isEmpty = it.outcome === "failed" && it.is_listed && !it.needs_care && !it.files_found && !it.failed_files;
  const state = styled(it.needs_care ? "warn" : "", isEmpty ? "no files found" : it.outcome, it.failed_files ? `, ${count(it.failed_files)} failed ` : " ");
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

  teams(overview) {
    const { teams, rules } = overview;
    const shares = new Map(rules.filter((it) => it.path.startsWith("key ")).map((it) => [it.path.slice(4), it]));
    const [usages, pins] = [new Map(Object.entries(teams)), new Map(Object.entries(overview.team_pins))];
    // A key that was only denied has used nothing.
    const readers = [...usages].filter(([, it]) => it.reads || it.cost).map(([key]) => key);
    const keys = new Set([...shares.keys(), ...pins.keys(), ...readers.filter((it) => it !== NO_KEY)]);
    const rows = [...keys].map((key) => [teamName(key), shareUsage(shares.get(key), overview), teamPins(pins.get(key)), ...teamReads(usages.get(key), overview)]);
    const keyless = usages.get(NO_KEY);
    return [
      lackingNodes(overview, "These figures"),
      table("Teams", ["Team", "Share used", "Pinned", "Hits", "Cost", "Reads waited for"], rows),
      pins.size ? element("small", {}, "A team's pins are those that were made for it, and others in directories that its key may write. Only the former count against its share.") : "",
      keyless?.reads || keyless?.cost ? element("small", {}, `Reads without a key: ${count(keyless.reads)}${overview.has_prices ? `, at a cost of ${money(keyless.cost)}` : ""}.`) : "",
    ];
  },

  writes(overview) {
    const nodes = selectedNodes(overview).sort((a, b) => +hasStuckWrites(b) - +hasStuckWrites(a) || byAddress(a, b));
    const pending = nodes.filter(hasPendingWrites);
    const others = overview.nodes.filter((it) => !nodes.includes(it) && hasPendingWrites(it)).map(nodeName);
    const elsewhere = others.length ? element("p", { class: "warn" }, `Files may be pending on ${others.join(", ")}.`) : "";
    if (!pending.length) return [element("p", {}, others.length ? "None on this node." : "None. Every written file is in its store."), elsewhere];
    return [
      elsewhere,
      table("Pending writes", ["Node", "Not uploaded yet", "Failing", "Set aside"], pending.map((it) => [nodeName(it), ...pendingWrites(it)])),
      element("small", {}, pending.length < nodes.length ? "The other nodes have none. " : "", "Run ", element("code", {}, "larder status --verbose"), " on a node to see its files."),
    ];
  },

  bill(overview) {
    const { total, has_prices } = overview;
    return [
      lackingNodes(overview, "These figures"),
      signer && !overview.is_owner ? element("p", {}, "This is the bill of all teams together. Teams shows your key's part.") : "",
      definitionList({
        Spent: has_prices ? withNote(money(total.cost), "at the stores") : withNote("–", "no mount has prices"),
        Saved: has_prices ? withNote(money(total.saved_cost), "by reading from the cache") : "–",
        Hits: withNote(hits(total), `of ${count(total.reads)} reads`),
        "Requests saved": withNote(count(total.saved_requests), `of reads and lookups; ${count(total.store_requests)} sent to stores`),
        "Bytes saved": withNote(size(total.saved_bytes), `${size(total.store_bytes)} fetched from stores`),
      }),
      element("p", {}, ...hitRatioDrop(overview)),
    ];
  },

  hits(overview) {
    const { steps } = overview;
    const minutes = (steps[1].at - steps[0].at) / 60_000;
    const step = minutes < 60 ? "minute" : minutes === 60 ? "hour" : `${minutes / 60} hours`;
    const shared = { times: steps.map((it) => it.at), step: minutes * MINUTE, hasColumns: true };
    const ratios = steps.map(({ figures: it }) => (it.reads ? Math.min(1, it.hits / it.reads) : null));
    const fetched = steps.map(({ figures: it }) => (it.reads || it.store_bytes ? it.store_bytes : null));
    const busy = steps.filter(({ figures }) => figures.reads || figures.store_requests).reverse();
    return [
      lackingNodes(overview, "These graphs"),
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

  missing: (overview) => [lackingNodes(overview, "The graphs")],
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

  mounts: (overview) => [
    lackingNodes(overview, "These figures"),
    table("Mounts", ["Mount", "Store", "Limits", "Hits", "Requests", "From store"], overview.mounts.map(({ figures, ...it }) => [
      withNote(it.name, it.uri),
      it.error ? styled("bad", it.error) : "ok",
      it.held_reads || figures.throttled ? styled("warn", `${count(figures.throttled)} throttled, ${it.held_reads} waiting`) : "not reached",
      hits(figures), count(figures.store_requests), size(figures.store_bytes),
    ])),
  ],

  top: (overview) => signer ? [
    lackingNodes(overview, "These figures"),
    missTable("Prefix", overview.prefixes),
    collapsible("By access key", missTable("Access key", overview.keys)),
    collapsible("By prefix and access key", missTable("Prefix and access key", overview.readers)),
    overview.is_owner ? collapsible("By client address", missTable("Client", overview.clients)) : "",
  ] : [],

  jobs: ({ jobs }) => [table("Jobs", ["Job", "Progress", "State"], jobs.map(job))],

  refusals({ total, refusals }) {
    const rows = refusals.map((it) => [it.name === "/" ? "Unknown key or wrong signature" : it.name, keyName(it.key ?? ""), count(it.refusals)]);
    const message = total.refusals ? `Denied requests: ${count(total.refusals)}.` : "None.";
    return [element("p", {}, message), rows.length ? table("Denied requests", ["Prefix", "Access key", "Count"], rows) : ""];
  },
};

/** @param {Api["Snapshot"][]} all */
const snapshots = (all) =>
  table("Snapshots", ["Snapshot", "Created", "Files", "Size"], all.map((it) => [withNote(it.name, it.path), DATE_TIME.format(it.created), count(it.files), size(it.bytes)]));

/** @param {Api["Pin"]} pin */
function pinTerms({ is_rule, is_everywhere, share, bytes, until }) {
  if (is_rule) return `up to ${size(bytes)}, by its rule`;
  return `${share ? `for ${share} ` : ""}${is_everywhere ? "on every node " : ""}until ${until ? DATE_TIME.format(until) : "released"}`;
}

/** A dataset that is `null` has not been measured. @param {[string, Api["Dataset"] | Error | null][]} all */
const datasets = (all) =>
  table("Datasets", ["Dataset", "Cached in the cluster", "Pinned", "To load"], all.map(([path, it]) => !it || it instanceof Error ? [
    pathLink(path, path), it?.message ?? element("button", { "data-action": "measureDataset", "data-path": path, "aria-label": `Measure ${path}` }, "Measure"), "", "",
  ] : [
    withNote(pathLink(path, path), `${it.is_size_estimated ? "about " : ""}${count(it.files)} files, ${size(it.bytes)}`),
    styled("", bar(path, it.cached, 1), percent(it.cached, 1), it.error ? ` ± ${Math.ceil(100 * it.error)}` : ""),
    it.pins.map((pin) => `${path.startsWith(pin.path) ? "" : `${pin.path} `}${pinTerms(pin)}`).join(", ") || "no",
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
