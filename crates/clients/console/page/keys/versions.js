// Finds the earlier versions of a key, also across its deletions.
//
// The version before one is what a read finds at the revision before it. A tombstone cannot be
// read, so the revisions of deletions come from a watch. That makes the server go through the
// history of all keys, so callers ask for them only when reads do not suffice.

import * as api from "../api.js";
import { codeOf } from "./source.js";

/**
 * @typedef {object} Version
 * @property {string} key
 * @property {string} version
 * @property {string} mod_revision
 * @property {string} [lease]
 * @property {string} [deletedAt] The revision of the deletion that followed this version.
 * @property {string} readAt The last revision at which this version was current. A compaction keeps
 *   a version that was current, so it can be readable there although `mod_revision` is compacted.
 */

const REPLAY_TIMEOUT_MS = 15_000;
/** A replay without a known last event ends after this long without a first deletion. */
const FIRST_EVENT_MS = 3000;
/** The same, after a deletion. etcd sends the next batch of a replay within 100 ms. */
const NEXT_EVENT_MS = 500;
/** How often a replay starts again at a newer compaction revision. */
const COMPACTIONS_MAX = 3;
/** A replay keeps this many of the newest deletions. */
const DELETIONS_MAX = 1000;

/**
 * Returns the version that was current just before a revision, undefined if the key did not exist,
 * or "compacted".
 * @param {string} key
 * @param {string} revision
 * @param {{ keys_only?: boolean }} [options]
 * @returns {Promise<(Version & { value: string }) | undefined | "compacted">}
 */
export async function versionBefore(key, revision, options) {
  const readAt = String(BigInt(revision) - 1n);
  try {
    const found = await api.get(key, { ...options, revision: readAt });
    return found && { ...found, readAt };
  } catch (error) {
    if (codeOf(error) !== api.Code.OUT_OF_RANGE) throw error;
    return "compacted";
  }
}

/**
 * Returns the revisions of a key's uncompacted deletions, oldest first.
 * @param {string} key
 * @param {string} [until] The revision of a put of the key, at which the search ends. Without it,
 *   the search ends when the server falls silent, so a slow server can hide deletions.
 */
export async function findDeletions(key, until) {
  let start = "1";
  for (let compactions = 0; compactions < COMPACTIONS_MAX; compactions++) {
    if (until && BigInt(start) >= BigInt(until)) return [];
    try {
      return await replay(key, start, until);
    } catch (/** @type {any} */ error) {
      if (!error.compactRevision) throw error;
      start = error.compactRevision;
    }
  }
  throw new Error("The history was compacted repeatedly during the search. Try again.");
}

/**
 * @param {string} key
 * @param {string} start_revision
 * @param {string | undefined} until
 */
async function replay(key, start_revision, until) {
  const filters = until ? [] : ["NOPUT"];
  const request = { key: btoa(key), start_revision, filters, fragment: true };
  const timeout = AbortSignal.timeout(REPLAY_TIMEOUT_MS);
  const done = new AbortController();
  /** @type {string[]} */
  const deletions = [];
  let silence;

  try {
    const responses = api.watch(request, AbortSignal.any([timeout, done.signal]));
    for await (const { events = [] } of responses) {
      for (const { type, kv } of events) {
        if (until && BigInt(kv.mod_revision) >= BigInt(until)) return deletions;
        if (type === "DELETE") deletions.push(kv.mod_revision);
        if (deletions.length > DELETIONS_MAX) deletions.shift();
      }

      clearTimeout(silence);
      const patienceMs = deletions.length ? NEXT_EVENT_MS : FIRST_EVENT_MS;
      if (!until) silence = setTimeout(() => done.abort(), patienceMs);
    }
  } catch (cause) {
    const text = "The search of the history timed out. Use etcdctl history.";
    if (timeout.aborted) throw new Error(text, { cause });
    if (!done.signal.aborted) throw cause;
  } finally {
    clearTimeout(silence);
    done.abort();
  }
  return deletions;
}
