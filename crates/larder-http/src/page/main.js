// SPDX-License-Identifier: Apache-2.0
// Event handling: the refresh every five seconds, and user input.

/** Counts refreshes, so that a response superseded by a later request is ignored. */
let latestRefresh = 0;
/** Counts sign-outs, so that nothing is shown that was requested with a key that has been cleared. */
let signOuts = 0;

/** @returns {Promise<void>} */
async function refresh() {
  const thisRefresh = ++latestRefresh;
  const { seconds, periodName, node } = currentView();
  // A signature needs the parameters in alphabetical order.
  /** @type {Api["Overview"] | Error} */
  const overview = await callApi(`overview?${node && `node=${uriEncode(node)}&`}seconds=${seconds}`).catch((error) => error);
  if (thisRefresh !== latestRefresh) return;
  if (overview instanceof Error && overview.cause === 403 && signer) return clearKey(overview.message);
  if (overview instanceof Error && overview.cause === 404 && node) {
    history.replaceState(null, "", viewUrl({ node: "" }));
    show(byId("view-error"), "The selected node is not a member of this cluster. Showing all nodes.");
    return refresh();
  }
  document.body.classList.toggle("stale", overview instanceof Error);
  if (overview instanceof Error) {
    show(byId("findings"));
    return show(byId("verdict"), finding({ is_failure: true, what: "Larder is not responding", since: null, command: "systemctl status larder" }));
  }
  if (fitDefaultPeriod(overview)) return followUrl();
  document.querySelectorAll(".period").forEach((it) => show(it, `in the last ${periodName}`));
  showNodeChoice(overview);
  document.body.classList.toggle("has-key", !!signer);
  document.body.classList.toggle("is-owner", overview.is_owner);
  show(byId("viewer"), signer ? "Clear the key" : "Enter a key to see names");
  show(byId("mount"), ...overview.mounts.filter((it) => !it.name.includes("@")).map((it) => element("option", {}, it.name)));
  for (const [id, parts] of Object.entries(SECTIONS)) show(byId(id), ...parts(overview));
  drawCursor();
}

/** @param {Api["Overview"]} overview */
function showNodeChoice(overview) {
  const options = [...overview.nodes].sort(byAddress).map((it) => element("option", { value: it.id }, nodeName(it)));
  show(byId("node"), element("option", { value: "" }, "all"), ...options);
  // Assigning the same value would disturb a list that is open.
  if (byId("node").value !== (overview.node ?? "")) byId("node").value = overview.node ?? "";
  byId("node-choice").hidden = options.length < 2;
  document.title = overview.node ? `${nodeName(selectedNodes(overview)[0])} · Larder` : "Larder";
}

/** @param {string} url */
function navigate(url) {
  history.pushState(null, "", url);
  return followUrl();
}

function followUrl() {
  byId("period").value = currentView().period;
  show(byId("view-error"));
  hideCursor();
  return refresh();
}

/** @param {string} reason @returns {Promise<void>} */
function clearKey(reason) {
  signer = null;
  signOuts++;
  for (const id of [...Object.keys(SECTIONS), "snapshots", "datasets", "explained", "jobs-error", "mount", "node"]) show(byId(id));
  byId("path").value = "";
  forgetFiles();
  knownDatasets = new Map();
  document.title = "Larder";
  document.body.classList.remove("has-key", "is-owner");
  hideCursor();
  show(byId("key-error"), reason);
  return refresh();
}

/** Shows a result, or its error message. @param {string} id @param {Promise<Part>} result */
async function showResult(id, result) {
  const signOutsBefore = signOuts;
  const part = await result.catch((error) => styled("bad", error.message));
  if (signOuts === signOutsBefore) show(byId(id), part);
}

/** Listing snapshots costs store requests, so it is not refreshed automatically. */
const listSnapshots = () => showResult("snapshots", callApi(`snapshots?path=${uriEncode(`/${byId("mount").value}`)}`).then(snapshots, (error) =>
  error.cause === 403 ? "This key may list nothing in this mount." : Promise.reject(error)));

/** Each dataset costs listings too, so further ones are measured only on request. */
const MEASURED_DATASETS_MAX = 12;

/** The rows of the section Datasets. @type {Map<string, Api["Dataset"] | Error | null>} */
let knownDatasets = new Map();
let datasetsMeasuredAt = 0;

/** @param {string} path @returns {Promise<Api["Dataset"] | Error>} */
const measure = (path) => callApi(`dataset?path=${uriEncode(path)}`).catch((error) => error);

const datasetTable = () =>
  element("div", {}, datasets([...knownDatasets]), element("small", {}, knownDatasets.size ? `Measured ${DATE_TIME.format(datasetsMeasuredAt)}.` : ""));

/** @param {string[]} paths */
async function measureDatasets(paths) {
  const rows = new Map();
  const began = Date.now();
  for (const [at, path] of paths.entries()) rows.set(path, signer && at < MEASURED_DATASETS_MAX ? await measure(path) : null);
  if (signer) [knownDatasets, datasetsMeasuredAt] = [rows, began];
  return datasetTable();
}

const listDatasets = () => showResult("datasets", callApi("datasets").then(measureDatasets));
/** @param {string} path */
const describeDirectory = async (path) => datasets([[path, await measure(path)]]);

/** Larder refuses to evict pinned files without `unpin`. @param {string} path @param {{unpin: boolean}} options */
async function free(path, { unpin }) {
  const { bytes, untold } = await callApi("free", { path, recursive: true, unpin });
  if (signer) listDatasets();
  return element("p", {}, `${size(bytes)} freed.`, untold ? ` Unreachable nodes: ${untold.join(", ")}.` : "");
}

/** The handler for each button of the path form. @type {Record<string, (path: string) => Promise<Part>>} */
const ACTIONS = {
  explain: (path) => (path.endsWith("/") ? describeDirectory(path) : callApi(`explain?path=${uriEncode(path)}`).then(explanation)),
  load: async (path) => element("p", {}, `Job ${(await callApi("load", { path })).id} started loading this path.`),
  free: (path) => free(path, { unpin: false }),
  unpin: async (path) => (confirm(`Release all pins at and below ${path}, including those of other teams, and evict the files?`) ? free(path, { unpin: true }) : ""),
};

/** Files that the store no longer has can still be freed. @param {string} action @param {string} typed */
async function runAction(action, typed) {
  const isFree = action === "free" || action === "unpin";
  const { path } = await fetchPage(typed).catch((error) => (isFree && error.cause === 404 ? { path: typed } : Promise.reject(error)));
  if (path === "/") throw new Error("Choose a mount or a path in one.");
  const result = await ACTIONS[action](path);
  if (signer && browsed) await browse(browsed.path);
  return result;
}

/** The handler for each control with a path in a table. @type {Record<string, (path: string) => Promise<unknown>>} */
const ROW_ACTIONS = {
  async open(path) {
    byId("path").value = path;
    show(byId("explained"));
    await browse(path);
    byId("breadcrumbs")?.focus();
  },
  more: (path) => browse(path, browsed?.next ?? undefined),
  measure: (path) => showResult("explained", describeDirectory(path)),
  download: (path) => showResult("explained", download(path).then(() => "")),
  measureDataset: (path) => showResult("datasets", measure(path).then((it) => {
    if (knownDatasets.has(path)) knownDatasets.set(path, it);
    return datasetTable();
  })),
};

byId("insecure").hidden = isSecureContext;
show(byId("zone"), DATE_TIME.resolvedOptions().timeZone);
show(byId("period"), ...[...PERIODS].map(([value, [, name]]) => element("option", { value }, name)));
byId("period").value = currentView().period;
byId("period").onchange = () => navigate(viewUrl({ period: byId("period").value }));
byId("node").onchange = () => navigate(viewUrl({ node: byId("node").value }));
addEventListener("popstate", followUrl);
byId("mount").onchange = listSnapshots;
byId("measure").onclick = listDatasets;
byId("viewer").onclick = () => signer && clearKey("");

// Loading a link as a new page would forget the key.
document.addEventListener("click", async (event) => {
  const link = event.target instanceof Element && event.target.closest("a[data-node]");
  if (!(link instanceof HTMLAnchorElement) || event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  await navigate(viewUrl({ node: link.dataset.node }));
  scrollTo(0, 0);
  byId("node").focus();
});

byId("key").onsubmit = async (event) => {
  event.preventDefault();
  await showResult("key-error", useKey(byId("access").value.trim(), byId("secret").value.trim()).then(() => ""));
  byId("secret").value = "";
  await refresh();
  if (!signer) return;
  byId("datasets").focus({ preventScroll: true });
  await Promise.all([listSnapshots(), listDatasets(), browse("/")]);
};

byId("one").onsubmit = async (event) => {
  event.preventDefault();
  const action = event.submitter?.getAttribute("value") ?? "open";
  if (action === "open") return ROW_ACTIONS.open(byId("path").value);
  await showResult("explained", runAction(action, byId("path").value));
  await refresh();
};

document.addEventListener("click", (event) => {
  const control = event.target instanceof Element && event.target.closest("[data-path]");
  if (!(control instanceof HTMLElement)) return;
  event.preventDefault();
  // The second click of a double click would hit what has taken the control's place.
  if (event.detail < 2) ROW_ACTIONS[control.dataset.action ?? "open"](control.dataset.path ?? "/");
});

// A double click must not start two jobs.
byId("one").onclick = (event) => {
  if (event.detail > 1 && event.target instanceof HTMLButtonElement) event.preventDefault();
};

byId("jobs").onclick = async ({ target }) => {
  if (!(target instanceof HTMLButtonElement)) return;
  await showResult("jobs-error", callApi("jobs/order", { id: target.name, course: target.value }).then(() => ""));
  await refresh();
};

(async function poll() {
  if (!document.hidden || !latestRefresh) await refresh();
  setTimeout(poll, 5000);
})();
