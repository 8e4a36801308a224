// Every request of the page: the JSON gateway, /metrics and the console's own paths.
//
// In the gateway's JSON, bytes are base64, 64-bit numbers are strings, and a field that has its
// default value is missing.

import { fromText, toArray } from "./bytes.js";
import { shellWord } from "./shell.js";

const TIMEOUT_MS = 15_000;
/** The timeout of requests that may hang in an outage, when the page must go on without them. */
export const SHORT_TIMEOUT_MS = 5000;
/** The largest response, and the largest message of a watch. */
const RESPONSE_BYTES_MAX = 48 << 20;
/** Calls that one view makes at once. A browser has six connections, and polling needs some. */
const PARALLEL_CALLS = 3;
const NEEDS_SIGN_IN = /user name is empty|invalid auth token|revision of auth store is old/;
/** Calls that go through the leader. Without one, they would only time out. */
const NEEDS_LEADER = /^(auth\/|kv\/(txn|deleterange)|lease\/(revoke|timetolive))/;
/** Calls that change the cluster. Without a response, their outcome is unknown. */
const CHANGES = /\/v3\/(kv\/txn|lease\/revoke|auth\/\w+\/(add|delete|grant|revoke|changepw))$/;
const NO_LEADER = "This needs a quorum, and the member has no leader. See the overview.";

/** The gRPC codes that the page acts on. */
export const Code = {
  INVALID_ARGUMENT: 3,
  DEADLINE_EXCEEDED: 4,
  NOT_FOUND: 5,
  PERMISSION_DENIED: 7,
  RESOURCE_EXHAUSTED: 8,
  OUT_OF_RANGE: 11,
  UNIMPLEMENTED: 12,
  UNAVAILABLE: 14,
};

const TIMED_OUT = { code: Code.DEADLINE_EXCEEDED, message: "The request timed out." };
const NO_RESPONSE = { code: Code.UNAVAILABLE, message: "The server does not respond." };

/**
 * The crate's `ConsoleSettings`, once `loadSettings` has finished.
 * @type {{ writable: boolean, endpoints: string[], user: string, cluster: string,
 *   context: string, identity: string, target: object | null, command: string }}
 */
export const settings = {
  writable: false,
  endpoints: [],
  user: "",
  cluster: "",
  context: "",
  identity: "",
  target: null,
  command: "",
};

/**
 * What the latest poll has found; the monitor sets it. `substitutes` has the client URLs of the
 * other members while the only one that the page can reach is down.
 * @type {{ isLeaderless: boolean, substitutes: string[] }}
 */
export const member = { isLeaderless: false, substitutes: [] };

/** The index of the settings' endpoint that the page shows. */
export const shownEndpoint = () => Number(sessionStorage.endpoint ?? 0);

export const otherEndpoints = () =>
  [...settings.endpoints.keys()].filter((endpoint) => endpoint !== shownEndpoint());

/**
 * Returns the command that runs `etcdctl` on the cluster that the page shows, as the page's user.
 * @param {string} words
 */
export function command(words) {
  const start = settings.command || `etcdctl --endpoints=${shellWord(location.origin)} `;
  const user = addedUser() ? `--user=${shellWord(fromText(addedUser()))} ` : "";
  return withSubstitutes(start) + user + words;
}

function withSubstitutes(start) {
  if (!member.substitutes.length) return start;

  const urls = shellWord(fromText(member.substitutes.join(",")));
  const endpoints = /(?<=--endpoints=|ETCDCTL_ENDPOINTS=)\S+/;
  if (endpoints.test(start)) return start.replace(endpoints, () => urls);
  return `${start}--endpoints=${urls} `;
}

/** The user who has signed in on the page, unless the settings' command already names one. */
const addedUser = () => (settings.user ? "" : userName());

/** Returns whether a request failed because the server lacks the route, as etcd does quoin's. */
export const isUnsupported = (error) => error.code === Code.UNIMPLEMENTED || error.status === 404;

/** Returns whether a request failed for lack of a quorum or of a connection. */
export const isUnavailable = ({ code }) =>
  code === Code.UNAVAILABLE || code === Code.DEADLINE_EXCEEDED;

/** Fires "needed" when the cluster wants to know who is calling. */
export const signIns = new EventTarget();

export async function loadSettings() {
  Object.assign(settings, JSON.parse(await text(await send("settings"))));
}

export const userName = () => sessionStorage.user ?? settings.user;

/** Describes who calls run as. */
export const userText = () =>
  userName() ? `user ${userName()}` : settings.identity || "not signed in";

/**
 * The credentials of a sign-in without a quorum. Its token only reads and ends with the outage, so
 * they stay in memory until they have been exchanged for an ordinary token.
 */
let outageLogin;
let exchange;

/** The token lasts as long as the tab. A failure changes nothing. */
export async function signIn(name, password) {
  const { token, isLocal } = await authenticate({ name, password });
  Object.assign(sessionStorage, { token, user: name });
  outageLogin = isLocal ? { name, password } : undefined;
}

/** Replaces the token of a sign-in without a quorum, if there was one. Never fails. */
export async function replaceOutageToken() {
  if (!outageLogin) return;

  exchange ??= signIn(outageLogin.name, outageLogin.password).catch((error) => {
    if (!isUnavailable(error)) outageLogin = undefined;
  });
  await exchange;
  exchange = undefined;
}

/** Without a quorum, a quoin member checks the password itself. */
async function authenticate(request) {
  try {
    return await call("auth/authenticate", request, { timeoutMs: SHORT_TIMEOUT_MS });
  } catch (error) {
    if (!isUnavailable(error)) throw error;
  }
  const response = await call("quoin/authenticate", request).catch((error) => {
    if (!isUnsupported(error)) throw error;
    throw new Error(`This server needs a quorum to sign you in. Run ${command("diagnose")}`);
  });
  return { ...response, isLocal: true };
}

export function signOut() {
  outageLogin = undefined;
  delete sessionStorage.token;
  delete sessionStorage.user;
}

/**
 * @param {string} path The route below `/v3/`.
 * @param {object} [request]
 * @param {{ timeoutMs?: number, endpoint?: number }} [options] `endpoint` indexes the settings'.
 * @returns {Promise<any>}
 */
export async function call(path, request = {}, { timeoutMs = TIMEOUT_MS, endpoint } = {}) {
  if (member.isLeaderless && NEEDS_LEADER.test(path)) {
    throw failed({ code: Code.UNAVAILABLE, message: NO_LEADER });
  }
  const signal = AbortSignal.timeout(timeoutMs);
  const response = await send(`../v3/${path}`, JSON.stringify(request), signal, endpoint);
  return JSON.parse(await text(response));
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

/**
 * Yields the responses of a watch until it fails or `signal` aborts it. If its start has been
 * compacted, the error has a `compactRevision`.
 */
export async function* watch(request, signal, endpoint) {
  const body = JSON.stringify({ create_request: request });
  const response = await send("../v3/watch", body, signal, endpoint);
  let unfinished = "";
  for await (const chunk of chunks(response)) {
    const lines = chunk.split("\n");
    lines[0] = unfinished + lines[0];
    unfinished = bounded(lines.pop());
    for (const line of lines) {
      const { result, error } = JSON.parse(line);
      if (error) throw failed(error);
      if (result.compact_revision) {
        const message = `History before revision ${result.compact_revision} has been compacted.`;
        throw Object.assign(new Error(message), { compactRevision: result.compact_revision });
      }
      if (result.canceled) throw new Error(result.cancel_reason ?? "The watch was canceled.");
      yield result;
    }
  }
  throw new Error("The server has ended the watch.");
}

/** Returns the page of metrics, and the member's own time in seconds. */
export async function metrics() {
  const response = await send("../metrics", undefined, AbortSignal.timeout(SHORT_TIMEOUT_MS));
  const time = (Date.parse(response.headers.get("date")) || Date.now()) / 1000;
  return { page: await text(response), time };
}

/** Returns the member's readings of the last ten minutes. */
export const recentMetrics = async () => JSON.parse(await text(await send("../metrics/recent")));

export const decodeKubernetes = async (value) => text(await send("decode", toArray(value)));

/** Returns the findings for what the page has observed; see `src/diagnose.rs`. */
export async function diagnose(observation) {
  const origin = { name: "endpoints", value: location.origin, is_variable: false };
  const user = addedUser() ? [{ name: "user", value: addedUser(), is_variable: false }] : [];
  const target = { settings: [...(settings.target?.settings ?? [origin]), ...user] };
  return JSON.parse(await text(await send("diagnose", JSON.stringify({ ...observation, target }))));
}

/**
 * Sends a GET, or a POST if there is a body. A failure has a gRPC `code` or an HTTP `status`,
 * and may have the marks `isChange` and `needsSignIn`.
 * @param {string} url Relative to `/console/`.
 * @param {any} [body]
 * @param {AbortSignal} [signal]
 * @param {number} [other] The index of an endpoint other than the selected one.
 */
export async function send(url, body, signal = AbortSignal.timeout(TIMEOUT_MS), other) {
  const { token } = sessionStorage;
  try {
    return await sendOnce(url, body, signal, other);
  } catch (error) {
    if (!error.needsSignIn || other !== undefined) throw error;
    if (token === sessionStorage.token) await replaceOutageToken();

    // The cluster has not executed the request, so it is safe to repeat with a newer token.
    const isCurrent = token === sessionStorage.token;
    if (!isCurrent && sessionStorage.token) return sendOnce(url, body, signal, other);
    if (isCurrent && !outageLogin) signIns.dispatchEvent(new Event("needed"));
    throw error;
  }
}

async function sendOnce(url, body, signal, other) {
  const { secret } = sessionStorage;
  const isLogin = url.endsWith("authenticate");
  const isChange = CHANGES.test(url);
  // etcd rejects a login that carries an expired token.
  const token = isLogin ? undefined : sessionStorage.token;
  const endpoint = other?.toString() ?? sessionStorage.endpoint;
  const all = { authorization: token, "x-console-secret": secret, "x-console-endpoint": endpoint };
  const headers = Object.entries(all).filter(([, value]) => value);
  const method = body === undefined ? "GET" : "POST";
  const options = { method, headers, body, signal, cache: "no-store" };
  const response = await fetch(url, options).catch((cause) => {
    throw Object.assign(failed(cause.name === "TimeoutError" ? TIMED_OUT : NO_RESPONSE), {
      isChange,
    });
  });
  if (response.ok) return response;
  const error = failed(parseStatus((await text(response)) || `HTTP ${response.status}`));
  Object.assign(error, { status: response.status, isChange });
  // `etcdctl console` fails to log in if its user's password has changed.
  const isRejected = /authentication failed/.test(error.message);
  error.needsSignIn = !isLogin && (NEEDS_SIGN_IN.test(error.message) || isRejected);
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

/** Returns the body of a response, which must not exceed `RESPONSE_BYTES_MAX`. */
export async function text(response) {
  let whole = "";
  for await (const chunk of chunks(response)) whole = bounded(whole + chunk);
  return whole;
}

async function* chunks(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let next; !(next = await reader.read()).done;) yield next.value;
  } catch (error) {
    throw failed(error.name === "TimeoutError" ? TIMED_OUT : NO_RESPONSE);
  } finally {
    // Canceling a failed stream fails with the same error.
    await reader.cancel().catch(() => {});
  }
}

function bounded(received) {
  if (received.length <= RESPONSE_BYTES_MAX) return received;
  throw failed({ code: Code.RESOURCE_EXHAUSTED, message: "The response is too large to show." });
}
