// SPDX-License-Identifier: Apache-2.0
// API client. Requests are signed with AWS Signature Version 4 once a key is entered.

/** The current key. Its secret is non-extractable and can only sign. @type {{id: string, secret: CryptoKey} | null} */
let signer = null;

/** @param {string} text */
const utf8 = (text) => new TextEncoder().encode(text);
/** @param {ArrayBuffer} sum */
const hex = (sum) => [...new Uint8Array(sum)].map((it) => it.toString(16).padStart(2, "0")).join("");
/** @param {string} text */
const sha256Hex = async (text) => hex(await crypto.subtle.digest("SHA-256", utf8(text)));
/** @param {BufferSource} secret */
const importKey = (secret) => crypto.subtle.importKey("raw", secret, { name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
/** @param {string} text */
const uriEncode = (text) =>
  encodeURIComponent(text).replace(/[!'()*]/g, (it) => `%${it.charCodeAt(0).toString(16).toUpperCase()}`);

/** @param {string} id @param {string} secret */
async function useKey(id, secret) {
  if (!isSecureContext) throw new Error("Browsers can sign requests only over HTTPS or on localhost; use TLS or a tunnel.");
  signer = { id, secret: await importKey(utf8(`AWS4${secret}`)) };
}

const ALGORITHM = "AWS4-HMAC-SHA256";
/** For how many seconds the link of a download can be used. */
const LINK_SECONDS = 60;

/** The time and the scope of a signature that is made now. */
function signingScope() {
  const instant = new Date().toISOString().replace(/[-:]|\.\d+/g, "");
  return { instant, scope: `${instant.slice(0, 8)}/us-east-1/larder/aws4_request` };
}

/** @param {CryptoKey} secret @param {{instant: string, scope: string}} when @param {string[]} request */
async function sign(secret, { instant, scope }, request) {
  const text = [ALGORITHM, instant, scope, await sha256Hex(request.join("\n"))].join("\n");
  for (const part of scope.split("/")) secret = await importKey(await crypto.subtle.sign("HMAC", secret, utf8(part)));
  return hex(await crypto.subtle.sign("HMAC", secret, utf8(text)));
}

/** @param {string} method @param {URL} url @param {string} body @returns {Promise<Record<string, string>>} */
async function signature(method, url, body) {
  if (!signer) return {};
  const { id, secret } = signer;
  const when = signingScope();
  const headers = `host:${url.host}\nx-amz-date:${when.instant}\n`;
  const sum = await sign(secret, when, [method, url.pathname, url.search.slice(1), headers, "host;x-amz-date", await sha256Hex(body)]);
  const authorization = `${ALGORITHM} Credential=${id}/${when.scope}, SignedHeaders=host;x-amz-date, Signature=${sum}`;
  return { "x-amz-date": when.instant, authorization };
}

/** Returns a URL that needs no header. @param {string} route @param {string} path */
async function presign(route, path) {
  if (!signer) throw new Error("Enter a key first.");
  const when = signingScope();
  const fields = { Algorithm: ALGORITHM, Credential: `${signer.id}/${when.scope}`, Date: when.instant, Expires: `${LINK_SECONDS}`, SignedHeaders: "host" };
  const query = [...Object.entries(fields).map(([name, it]) => `X-Amz-${name}=${uriEncode(it)}`), `path=${uriEncode(path)}`].join("&");
  const sum = await sign(signer.secret, when, ["GET", `/api/v1/${route}`, query, `host:${location.host}\n`, "host", "UNSIGNED-PAYLOAD"]);
  return `/api/v1/${route}?${query}&X-Amz-Signature=${sum}`;
}

/** @param {string} route @param {object} [payload] */
async function callApi(route, payload) {
  const url = new URL(`/api/v1/${route}`, location.origin);
  const method = payload ? "POST" : "GET";
  const body = payload && JSON.stringify(payload);
  const headers = { "content-type": "application/json", ...(await signature(method, url, body ?? "")) };
  const reply = await fetch(url, { method, body, headers, signal: AbortSignal.timeout(20_000) });
  const result = await reply.json();
  if (!reply.ok) throw new Error(result.message, { cause: reply.status });
  return result;
}
