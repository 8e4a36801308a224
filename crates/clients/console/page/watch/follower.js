// Follows the changes of a range across lost connections, members and sign-ins.
//
// Invariant: each event from the start revision on is reported once and in order, or a gap is
// reported in its place.

import * as api from "../api.js";
import { codeOf, encodeRange, isDenied } from "../keys/source.js";
import { repeat, state } from "../monitor.js";

/**
 * @typedef {object} WatchEvent
 * @property {string} [type]
 * @property {{ key: string, value?: string, mod_revision: string }} kv
 * @typedef {object} Listener
 * @property {(event: WatchEvent) => void} onEvent
 * @property {(text: string) => void} onGap
 * @property {(isConnected: boolean) => void} onConnection
 * @typedef {number | undefined} Endpoint An index of the settings' endpoints, or the shown member.
 */

const RETRY_PAUSE_MS = 1000;
/** Consecutive failed attempts after which the watch stops. They take at least an hour. */
const ATTEMPTS_MAX = 3600;
/** A member that hangs or has lost its quorum leaves the stream open, so a read checks on it. */
const PROBE_PAUSE_MS = 5000;

/** The start revision that the user has typed does not exist yet. */
class FutureRevision extends Error {}

export class Follower {
  /** The revision of the next event. 0 means the revision after the current one. */
  revision;
  #range;
  /** Whether the cluster is known to have reached the revision before `revision`. */
  #isReached;
  /** How many events of `revision` have been reported. A response can end within a revision. */
  #reported = 0;
  /** @type {WatchEvent | undefined} */
  #last;
  /** @type {string | undefined} */
  #clusterId;

  /**
   * @param {import("../keys/source.js").Range} range
   * @param {bigint} revision
   * @param {boolean} isReached
   */
  constructor(range, revision, isReached) {
    this.#range = encodeRange(range);
    this.revision = revision;
    this.#isReached = isReached;
  }

  /**
   * Reports events until `signal` aborts, or fails. A later call continues at the same position.
   * @param {Listener} listener
   * @param {AbortSignal} signal
   */
  async run(listener, signal) {
    const endpoints = [undefined, ...api.otherEndpoints()];
    let failures = 0;
    const onCreated = () => {
      failures = 0;
      listener.onConnection(true);
    };

    while (failures < ATTEMPTS_MAX && !signal.aborted) {
      const endpoint = endpoints[failures % endpoints.length];
      try {
        await this.#checkPosition(endpoint, listener, signal);
        await this.#stream(endpoint, listener, onCreated, signal);
      } catch (/** @type {any} */ error) {
        if (signal.aborted) return;
        if (isFinal(error)) throw error;
        if (error.compactRevision) this.#skipCompacted(BigInt(error.compactRevision), listener);
        else listener.onConnection(false);
      }
      failures++;
      await new Promise((resolve) => setTimeout(resolve, RETRY_PAUSE_MS));
    }
    if (!signal.aborted) throw new Error("The watch could not reconnect. Start continues it.");
  }

  /**
   * A server accepts a future revision, and drops the events before it. After a restore, the
   * position can be one.
   * @param {Endpoint} endpoint
   * @param {Listener} listener
   * @param {AbortSignal} signal
   */
  async #checkPosition(endpoint, listener, signal) {
    const { header } = await this.#probe(endpoint);
    if (endpoint !== undefined && header.cluster_id !== (this.#clusterId ?? state.clusterId)) {
      throw new Error("The endpoint belongs to another cluster.");
    }

    const current = BigInt(header.revision);
    const isFuture = this.revision > current + 1n;
    if (isFuture && !this.#isReached) {
      const text = `Revision ${this.revision} is in the future. The current one is ${current}.`;
      throw new FutureRevision(text);
    }

    const isOtherCluster = header.cluster_id !== (this.#clusterId ?? header.cluster_id);
    const isReplaced = isFuture || isOtherCluster || (await this.#lacksLastEvent(endpoint));
    signal.throwIfAborted();
    if (isReplaced) {
      listener.onGap(
        "The cluster's history has been replaced, as by a restore. Earlier events may have been " +
          `undone, and the changes up to revision ${current} are not shown.`,
      );
    }
    if (isReplaced || this.revision === 0n) this.#jumpTo(current + 1n);
    this.#isReached = true;
    this.#clusterId = header.cluster_id;
  }

  /**
   * Detects a restored cluster that has already passed the position again.
   * @param {Endpoint} endpoint
   */
  async #lacksLastEvent(endpoint) {
    if (!this.#last) return false;

    const { type, kv } = this.#last;
    const request = { key: kv.key, revision: kv.mod_revision, serializable: true };
    try {
      const [found] = (await api.call("kv/range", request, { endpoint })).kvs ?? [];
      if (type === "DELETE") return Boolean(found);
      return found?.mod_revision !== kv.mod_revision || found.value !== kv.value;
    } catch (error) {
      if (codeOf(error) !== api.Code.OUT_OF_RANGE) throw error;
      return false;
    }
  }

  /**
   * @param {Endpoint} endpoint
   * @param {Listener} listener
   * @param {() => void} onCreated
   * @param {AbortSignal} signal
   */
  async #stream(endpoint, listener, onCreated, signal) {
    const connection = new AbortController();
    const open = AbortSignal.any([signal, connection.signal]);
    const check = () =>
      this.#probe(endpoint).catch((error) => api.isUnavailable(error) && connection.abort());
    repeat(check, PROBE_PAUSE_MS, open);

    const start_revision = String(this.revision);
    const request = { ...this.#range, start_revision, fragment: true, progress_notify: true };
    let repeated = this.#reported;
    try {
      for await (const response of api.watch(request, open, endpoint)) {
        open.throwIfAborted();
        if (response.created) {
          onCreated();
          continue;
        }

        const { events = [], fragment, header } = response;
        for (const event of events.slice(repeated)) this.#report(event, listener);
        repeated = Math.max(0, repeated - events.length);

        // A response without events is a progress notification.
        const complete = BigInt(events.at(-1)?.kv.mod_revision ?? header.revision);
        if (fragment || complete < this.revision) continue;
        this.revision = complete + 1n;
        this.#reported = 0;
      }
    } finally {
      connection.abort();
    }
  }

  /**
   * @param {WatchEvent} event
   * @param {Listener} listener
   */
  #report(event, listener) {
    const revision = BigInt(event.kv.mod_revision);
    this.#reported = revision === this.revision ? this.#reported + 1 : 1;
    this.revision = revision;
    this.#last = event;
    listener.onEvent(event);
  }

  /**
   * @param {bigint} first The oldest revision that the server still has.
   * @param {Listener} listener
   */
  #skipCompacted(first, listener) {
    listener.onGap(
      `The history before revision ${first} has been compacted, so any events from revision ` +
        `${this.revision} to ${first - 1n} are missing.`,
    );
    this.#jumpTo(first);
  }

  /** @param {bigint} revision */
  #jumpTo(revision) {
    this.revision = revision;
    this.#reported = 0;
    this.#last = undefined;
  }

  /**
   * The read is linearizable, so a lagging member does not look restored. It also gets an expired
   * token renewed, which a watch reports only inside its stream.
   * @param {Endpoint} endpoint
   */
  #probe(endpoint) {
    const request = { key: this.#range.key, count_only: true };
    return api.call("kv/range", request, { endpoint, timeoutMs: api.SHORT_TIMEOUT_MS });
  }
}

/**
 * Returns whether another attempt would fail in the same way.
 * @param {Error & { code?: number, status?: number }} error
 */
function isFinal(error) {
  const isTooLarge = error.code === api.Code.RESOURCE_EXHAUSTED && /large/.test(error.message);
  const isForbidden = isDenied(error) || error.code === api.Code.PERMISSION_DENIED;
  return error instanceof FutureRevision || isTooLarge || isForbidden;
}
