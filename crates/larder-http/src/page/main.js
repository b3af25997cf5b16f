// SPDX-License-Identifier: Apache-2.0
// What happens when: every five seconds, and when somebody types.

/** @param {string} id */
const place = (id) => /** @type {HTMLInputElement} */ (document.getElementById(id));
/** An answer that a later question has overtaken is dropped. */
let asked = 0;

async function refresh() {
  const mine = ++asked;
  /** @type {Api["Overview"] | Error} */
  const told = await ask(`overview?seconds=${place("seconds").value}`).catch((error) => error);
  if (mine !== asked) return;
  if (told instanceof Error && told.cause === 403 && signer) return forgetKey(told.message);
  document.body.classList.toggle("stale", told instanceof Error);
  if (told instanceof Error) {
    show(place("findings"));
    return show(place("verdict"), finding({ is_failure: true, what: "Larder does not answer", since: null, command: "systemctl status larder" }));
  }
  const period = document.querySelector("#seconds :checked")?.textContent;
  document.querySelectorAll(".period").forEach((it) => show(it, `in the last ${period}`));
  document.body.classList.toggle("has-key", !!signer);
  document.body.classList.toggle("is-owner", told.is_owner);
  show(place("viewer"), signer ? "Forget the key" : "Enter a key to see names");
  show(place("mount"), ...told.mounts.filter((it) => !it.name.includes("@")).map((it) => element("option", {}, it.name)));
  for (const [id, parts] of Object.entries(SECTIONS)) show(place(id), ...parts(told));
}

/** @param {string} why @returns {Promise<void>} */
function forgetKey(why) {
  signer = null;
  for (const id of [...Object.keys(SECTIONS), "snapshots", "explained"]) show(place(id));
  show(place("key-said"), why);
  return refresh();
}

/** Shows an answer, or why there is none. @param {string} id @param {Promise<Part>} answer */
async function tell(id, answer) {
  show(place(id), await answer.catch((error) => toned("bad", error.message)));
}

/** It costs requests to the store, so it is not repeated by itself. */
const listSnapshots = () => tell("snapshots", ask(`snapshots?path=${encoded(`/${place("mount").value}`)}`).then(snapshots));

/** By the button that was pressed. @type {Record<string, (path: string) => Promise<Part>>} */
const VERBS = {
  explain: async (path) => explanation(await ask(`explain?path=${encoded(path)}`)),
  load: async (path) => element("p", {}, `Job ${(await ask("load", { path })).id} loads it.`),
  async free(path) {
    const isDirectory = path.endsWith("/") || (await ask(`explain?path=${encoded(path)}`).then(() => false, (error) => error.cause === 409));
    const { bytes, untold } = await ask("free", { path: isDirectory ? path.replace(/\/?$/, "/") : path, recursive: isDirectory });
    return element("p", {}, `${size(bytes)} freed.`, untold ? ` Not reached: ${untold.join(", ")}.` : "");
  },
};

place("insecure").hidden = isSecureContext;
place("seconds").onchange = refresh;
place("mount").onchange = listSnapshots;
place("viewer").onclick = () => signer && forgetKey("");

place("key").onsubmit = async (event) => {
  event.preventDefault();
  await tell("key-said", useKey(place("access").value.trim(), place("secret").value.trim()).then(() => ""));
  place("secret").value = "";
  await refresh();
  if (!signer) return;
  place("top").focus();
  await listSnapshots();
};

place("one").onsubmit = async (event) => {
  event.preventDefault();
  await tell("explained", VERBS[event.submitter?.getAttribute("value") ?? "explain"](place("path").value));
  await refresh();
};

place("jobs").onclick = async ({ target }) => {
  if (!(target instanceof HTMLButtonElement)) return;
  await tell("jobs-said", ask("jobs/order", { id: target.name, course: target.value }).then(() => ""));
  await refresh();
};

(async function follow() {
  if (!document.hidden || !asked) await refresh();
  setTimeout(follow, 5000);
})();
