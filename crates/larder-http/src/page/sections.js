// SPDX-License-Identifier: Apache-2.0
// From answers of the API to the parts of each section. `Api` is made of openapi.json by ./check.

/** @typedef {import("api").components["schemas"]} Api */

const DISK_STATES = { serving: "ok", comparing: "ok", full: "filled by others", draining: "draining", drained: "drained", faulty: "failed" };

/** @param {number | null} [at] */
const since = (at) => (at ? ` since ${WHEN.format(at)}` : "");
/** @param {Api["Figures"]} figures */
const hits = (figures) => percent(figures.hits, figures.reads);
/** @param {Api["Finding"]} it */
const finding = (it) =>
  toned(it.is_failure ? "bad" : "warn", `${it.what}${since(it.since)}. Run `, element("code", {}, it.command), ".");

/** @param {Api["Disk"]} it @param {number} at */
function disk(it, at) {
  const name = it.directory || `Disk ${at + 1}`;
  if (it.state === "faulty") return noted(toned("bad", `${name} has failed`), it.fault ?? "");
  const rot = it.scrub?.rotten_pages ? `, ${count(it.scrub.rotten_pages)} rotten pages` : "";
  const held = toned("", bar(name, it.resident_bytes, it.limit_bytes), `${size(it.resident_bytes)} of ${size(it.limit_bytes)}`);
  return noted(held, `${name}: ${DISK_STATES[it.state]}${rot}`);
}

/** @param {string} head @param {Api["Row"][]} rows */
const missing = (head, rows) =>
  table(`Misses: ${head}`, [head, "Bytes missed", "Reads missed", "Hits", "Bytes read"], rows.map((it) => [
    noted(it.name, it.key ?? ""), size(it.missed_bytes), count(it.misses), percent(it.reads - it.misses, it.reads), size(it.bytes),
  ]));

/** A fall of the hit ratio is told from so many points on, between so many reads before and after. */
const FALL_MIN = 0.1, READS_MIN = 1000;

/** Names the step that divides good hits from bad ones best. @param {Api["Overview"]} told */
function fall({ steps, total }) {
  let [reads, hit, best, sentence] = [0, 0, 0, ""];
  for (const { at, figures } of steps) {
    const [laterReads, laterHit] = [total.reads - reads, total.hits - hit];
    const by = hit / reads - laterHit / laterReads;
    const weight = by * by * reads * laterReads;
    if (figures.reads && Math.min(reads, laterReads) >= READS_MIN && by >= FALL_MIN && weight > best) {
      [best, sentence] = [weight, `Hits fell from ${percent(hit, reads)} to ${percent(laterHit, laterReads)}${since(at)}. `];
    }
    reads += figures.reads;
    hit += figures.hits;
  }
  return sentence ? [toned("warn", sentence), element("a", { href: "#misses" }, "See what misses most.")] : [];
}

/** @param {Api["Job"]} it */
function job(it) {
  const [done, all] = it.bytes_found ? [it.bytes, it.bytes_found] : [it.files, it.files_found];
  const far = toned("", bar(`Job ${it.id}`, done, all), percent(done, all), it.is_listed ? "" : " of what is listed so far");
  const left = it.rate?.seconds_left ? `, ${lasting(it.rate.seconds_left)} left` : "";
  const state = toned(it.needs_care ? "warn" : "", it.outcome, it.failed_files ? `, ${count(it.failed_files)} failed ` : " ");
  const [verb, value] = it.state === "running" ? ["Pause", "paused"] : ["Resume", "running"];
  if (["running", "paused"].includes(it.state)) {
    state.append(element("button", { class: "owned", name: it.id, value, "aria-label": `${verb} job ${it.id}` }, verb));
  }
  return [
    noted(it.what, it.id),
    noted(far, `${count(it.files)} of ${count(it.files_found)} files, ${size(it.bytes)} of ${size(it.bytes_found)}`),
    noted(state, it.rate ? `${size(it.rate.bytes_per_second)}/s${left}` : ""),
  ];
}

/** By the id of their place. @type {Record<string, (told: Api["Overview"]) => Part[]>} */
const SECTIONS = {
  verdict: ({ findings }) => [findings.length ? finding(findings[0]) : toned("good", "All is well.")],

  findings({ findings: [, ...more] }) {
    const list = element("ul", {}, ...more.map((it) => element("li", {}, finding(it))));
    return more.length ? [more.length > 4 ? folded(`${more.length} more`, list) : list] : [];
  },

  savings(told) {
    const { total, steps, has_prices } = told;
    const minutes = (steps[1].at - steps[0].at) / 60_000;
    const step = minutes < 60 ? "minute" : minutes === 60 ? "hour" : `${minutes / 60} hours`;
    const most = Math.max(...steps.map((it) => it.figures.store_bytes));
    const busy = steps.filter(({ figures }) => figures.reads || figures.store_requests).reverse();
    return [
      facts({
        Hits: noted(hits(total), `of ${count(total.reads)} reads`),
        "Requests saved": noted(count(total.saved_requests), `${count(total.store_requests)} went to stores`),
        "Bytes saved": noted(size(total.saved_bytes), `${size(total.store_bytes)} came from stores`),
        "Money saved": has_prices ? noted(money(total.saved_cost), `${money(total.cost)} spent`) : noted("–", "no mount has prices"),
      }),
      element("p", {}, ...fall(told)),
      element("div", { class: "charts" },
        chart("Reads that hit the cache", percent(1, 1), steps.map(({ at, figures: it }) => ({ at, height: Math.min(1, it.hits / it.reads || 0), text: hits(it) }))),
        chart(`Bytes from stores per ${step}`, size(most), steps.map(({ at, figures: it }) => ({ at, height: it.store_bytes / most || 0, text: size(it.store_bytes) })))),
      folded("As a table", table("History", ["From", "Reads", "Hits", "Saved", "From stores"],
        busy.map(({ at, figures: it }) => [WHEN.format(at), count(it.reads), hits(it), size(it.saved_bytes), size(it.store_bytes)]))),
    ];
  },

  nodes({ nodes }) {
    /** @param {Api["Node"]} node */
    const isSick = (node) => !node.figures || node.disks.some((it) => ["faulty", "full"].includes(it.state) || it.scrub?.rotten_pages);
    const sorted = [...nodes].sort((a, b) => +isSick(b) - +isSick(a) || a.address.localeCompare(b.address, "en", { numeric: true }));
    const rows = sorted.map((it) => [
      noted(it.address || "This node", it.zone),
      it.disks.some((one) => one.state === "faulty") ? toned("bad", "a disk has failed")
        : toned(it.state === "away" ? "warn" : "", it.state === "here" ? "ok" : it.state, since(it.away_since)),
      percent(it.share, 1000),
      it.figures ? count(it.figures.reads) : "",
      element("div", {}, ...it.disks.map(disk)),
    ]);
    const answer = nodes.length > 1 ? `${nodes.filter((it) => it.state !== "away").length} of ${nodes.length} nodes answer.` : "";
    return [element("p", {}, answer), table("Nodes", ["Node", "State", "Share of data", "Reads", "Disks"], rows)];
  },

  mounts: ({ mounts }) => [
    table("Mounts", ["Mount", "Store", "Limits", "Hits", "Requests", "From store"], mounts.map(({ figures, ...it }) => [
      noted(it.name, it.uri),
      it.error ? toned("bad", it.error) : "ok",
      it.held_reads || figures.throttled ? toned("warn", `${count(figures.throttled)} slowed down, ${it.held_reads} wait`) : "not reached",
      hits(figures), count(figures.store_requests), size(figures.store_bytes),
    ])),
  ],

  top: (told) => signer ? [
    missing("Prefix", told.prefixes),
    folded("By access key", missing("Access key", told.keys)),
    folded("By prefix and access key", missing("Prefix and access key", told.readers)),
    told.is_owner ? folded("By client address", missing("Client", told.clients)) : "",
  ] : [],

  jobs: ({ jobs }) => [table("Jobs", ["Job", "How far", "State"], jobs.map(job))],

  refusals({ total, refusals }) {
    const rows = refusals.map((it) => [it.name === "/" ? "Unknown key or wrong signature" : it.name, it.key ?? "", count(it.refusals)]);
    const sentence = total.refusals ? `Refused requests: ${count(total.refusals)}.` : "None.";
    return [element("p", {}, sentence), rows.length ? table("Refusals", ["Prefix", "Access key", "Times"], rows) : ""];
  },
};

/** @param {Api["Snapshot"][]} all */
const snapshots = (all) =>
  table("Snapshots", ["Snapshot", "Made", "Files", "Size"], all.map((it) => [noted(it.name, it.path), WHEN.format(it.created), count(it.files), size(it.bytes)]));

/** @param {Api["Explanation"]} it */
const explanation = (it) => facts({
  "Cached here": noted(size(it.resident_bytes), it.status ? `of ${size(it.status.length)}` : "nothing is known of it"),
  "On other nodes": size(it.holders.reduce((sum, holder) => sum + holder.bytes, 0)),
  Version: it.status?.version ?? "–",
  Freshness: it.freshness,
  Rule: it.rule?.path ?? "none",
  Store: it.uri,
});
