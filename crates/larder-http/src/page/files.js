// SPDX-License-Identifier: Apache-2.0
// The section Files: walks the namespace, a page at a time.

const YEAR_TIME = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "short" });

/** The file or the pages of the directory that are shown. @type {Api["Page"] | null} */
let browsed = null;
/** Counts the requests for pages, so that a reply that a later request has superseded is ignored. */
let latestBrowse = 0;

/** @param {string} path @param {string} text */
const pathLink = (path, text) => element("a", { href: "#files-section", "data-path": path }, text);

/** The parts of a path, each with its final slash. @param {string} path */
const partsOf = (path) => path.match(/[^/]*\/|[^/]+/g) ?? [];

/** @param {string} path */
function breadcrumbs(path) {
  const parts = partsOf(path);
  const links = parts.map((it, at) => pathLink(parts.slice(0, at + 1).join(""), at ? it : "All mounts/"));
  return element("p", { id: "breadcrumbs", tabindex: -1 }, ...links);
}

/** @param {Api["Entry"]} entry */
function entryRow({ path, bytes, modified, cached_bytes, pin }) {
  const name = partsOf(path).at(-1) ?? "";
  /** @param {string} action @param {string} text */
  const button = (action, text) => element("button", { "data-action": action, "data-path": path, "aria-label": `${text} ${name}` }, text);
  const pinned = pin ? `${pin.is_table ? "a snapshot of its table, " : ""}${pinTerms(pin)}` : "no";
  if (bytes === null) return [pathLink(path, name), "", "", button("measure", "Measure"), pinned, ""];
  const cached = cached_bytes === null ? styled("warn", "unknown") : percent(cached_bytes, bytes);
  return [pathLink(path, name), size(bytes), YEAR_TIME.format(modified ?? 0), cached, pinned, button("download", "Download")];
}

/** @param {Api["Page"]} page */
const listing = ({ path, entries, next }) => element("div", {},
  breadcrumbs(path),
  table("Files", ["Name", "Size", "Modified", "Cached in the cluster", "Pinned", "Content"], entries.map(entryRow)),
  next ? element("p", {}, element("button", { "data-action": "more", "data-path": path }, "Show more")) : "");

/** @param {string} path @param {string} [token] @returns {Promise<Api["Page"]>} */
const fetchPage = (path, token) => callApi(`browse?path=${uriEncode(path)}${token ? `&token=${uriEncode(token)}` : ""}`);

/** Shows a file or a directory. With `token`, adds the next page of the one that is shown. @param {string} path @param {string} [token] */
async function browse(path, token) {
  const thisBrowse = ++latestBrowse;
  /** @type {Api["Page"] | Error} */
  const page = await fetchPage(path, token).catch((error) => error);
  if (thisBrowse !== latestBrowse) return;
  if (page instanceof Error) return show(byId("files"), element("p", { class: "bad", role: "alert" }, page.message), breadcrumbs("/"));
  browsed = { ...page, entries: [...(token ? browsed?.entries ?? [] : []), ...page.entries] };
  if (byId("path").value === path) byId("path").value = page.path;
  show(byId("files"), listing(browsed));
}

function forgetFiles() {
  browsed = null;
  latestBrowse++;
  show(byId("files"));
}

/** The browser writes the file to its disk as it arrives. @param {string} path */
async function download(path) {
  const link = element("a", { href: await presign("cat", path), download: partsOf(path).at(-1) ?? "" });
  if (link instanceof HTMLAnchorElement) link.click();
}
