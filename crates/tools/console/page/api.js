// Every request of the page: the JSON gateway, /metrics and the console's own two paths.
//
// In the gateway's JSON, bytes are base64, 64-bit numbers are strings, and a field that has its
// default value is missing.

import { toArray } from "./bytes.js";

const TIMEOUT_MS = 15_000;
/** The largest response, and the largest message of a watch. */
const RESPONSE_BYTES_MAX = 48 << 20;
/** Calls that one view makes at once. A browser has six connections, and polling needs some. */
const PARALLEL_CALLS = 3;
const NEEDS_SIGN_IN = /user name is empty|invalid auth token|revision of auth store is old/;

/** The gRPC codes that the page acts on. */
export const Code = { PERMISSION_DENIED: 7, RESOURCE_EXHAUSTED: 8, OUT_OF_RANGE: 11 };

/** The crate's `Settings`, once `loadSettings` has finished. */
export const settings = {};

/** Fires "needed" when the cluster wants to know who is calling. */
export const signIns = new EventTarget();

export async function loadSettings() {
  Object.assign(settings, JSON.parse(await text(await send("settings"))));
}

export const userName = () => sessionStorage.user ?? settings.user;

/** The token lasts as long as the tab. The password is not kept. */
export async function signIn(name, password) {
  signOut();
  const { token } = await call("auth/authenticate", { name, password });
  Object.assign(sessionStorage, { token, user: name });
}

export function signOut() {
  delete sessionStorage.token;
  delete sessionStorage.user;
}

export async function call(path, request = {}) {
  return JSON.parse(await text(await send(`../v3/${path}`, JSON.stringify(request))));
}

/** Makes one call for each request, a few at a time. Returns the responses in order. */
export async function callEach(path, requests, signal) {
  const responses = [];
  const queue = requests.entries();
  const work = async () => {
    for (const [at, request] of queue) {
      signal.throwIfAborted();
      responses[at] = await call(path, request);
    }
  };
  await Promise.all(Array.from({ length: PARALLEL_CALLS }, work));
  return responses;
}

/** Reads are serializable: they cost the leader nothing, and work without a quorum. */
export const range = (request) => call("kv/range", { ...request, serializable: true });

/** Returns a key with its value and revisions, or undefined if it does not exist. */
export async function get(key, options) {
  const [found] = (await range({ key: btoa(key), ...options })).kvs ?? [];
  return found && { ...found, key, value: atob(found.value ?? "") };
}

/** Yields the responses of a watch until it fails or `signal` aborts it. */
export async function* watch(request, signal) {
  const response = await send("../v3/watch", JSON.stringify({ create_request: request }), signal);
  let unfinished = "";
  for await (const chunk of chunks(response)) {
    const lines = chunk.split("\n");
    lines[0] = unfinished + lines[0];
    unfinished = bounded(lines.pop());
    for (const line of lines) {
      const { result, error } = JSON.parse(line);
      if (error) throw failed(error);
      if (result.compact_revision) {
        throw new Error(`History before revision ${result.compact_revision} has been compacted.`);
      }
      if (result.canceled) throw new Error(result.cancel_reason ?? "The watch was cancelled.");
      yield result;
    }
  }
  throw new Error("The server has ended the watch.");
}

/** Returns the page of metrics, and the member's own time in seconds. */
export async function metrics() {
  const response = await send("../metrics");
  const time = (Date.parse(response.headers.get("date")) || Date.now()) / 1000;
  return { page: await text(response), time };
}

export const decodeKubernetes = async (value) => text(await send("decode", toArray(value)));

async function send(url, body, signal = AbortSignal.timeout(TIMEOUT_MS)) {
  const { token, secret, endpoint } = sessionStorage;
  const all = { authorization: token, "x-console-secret": secret, "x-console-endpoint": endpoint };
  const headers = Object.entries(all).filter(([, value]) => value);
  const options = { method: body ? "POST" : "GET", headers, body, signal, cache: "no-store" };
  const response = await fetch(url, options).catch((cause) => {
    throw new Error("The server does not respond.", { cause });
  });
  if (response.ok) return response;
  const error = failed(parseStatus((await text(response)) || `HTTP ${response.status}`));
  // A late response to a request from before the last sign-in must not ask for another one.
  if (NEEDS_SIGN_IN.test(error.message) && token === sessionStorage.token) {
    signIns.dispatchEvent(new Event("needed"));
  }
  throw error;
}

function parseStatus(body) {
  if (body.startsWith("CommonName")) {
    return { message: "The JSON gateway refuses certificates with a name. Use etcdctl console." };
  }
  try {
    const status = JSON.parse(body);
    return status.error ?? status;
  } catch {
    return { message: body };
  }
}

function failed({ code, message }) {
  return Object.assign(new Error(message), { code });
}

async function text(response) {
  let whole = "";
  for await (const chunk of chunks(response)) whole = bounded(whole + chunk);
  return whole;
}

async function* chunks(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let next; !(next = await reader.read()).done;) yield next.value;
  } finally {
    await reader.cancel();
  }
}

function bounded(received) {
  if (received.length <= RESPONSE_BYTES_MAX) return received;
  throw failed({ code: Code.RESOURCE_EXHAUSTED, message: "The response is too large to show." });
}
