// Polls the member for its status, the member list and its metrics, once for all views.
//
// The member answers all three from memory, without a log entry. That is why alarms are taken from
// the status: listing them is a proposal. A hidden tab asks for nothing.

import * as api from "./api.js";
import * as format from "./format.js";
import { Metrics } from "./prometheus.js";

export const POLL_MS = 2000;
const HISTORY_MS = 10 * 60_000;

const gauge = (name) => (now) => now.value(name);
const counter = (name, labels) => (now, before) => now.rate(before, name, labels);
const mean = (name) => (now, before) => now.mean(before, name);
const bandwidth = (bytes) => `${format.size(bytes)}/s`;

/** What is charted, by title: how it is computed from two readings, and how it is written. */
export const SERIES = {
  Requests: [counter("grpc_server_handled_total", 'grpc_type="unary"'), format.rate],
  Puts: [counter("etcd_mvcc_put_total"), format.rate],
  Reads: [counter("etcd_mvcc_range_total"), format.rate],
  "Mean log sync": [mean("etcd_disk_wal_fsync_duration_seconds"), format.latency],
  "Pending proposals": [gauge("etcd_server_proposals_pending"), format.count],
  "Failed proposals": [counter("etcd_server_proposals_failed_total"), format.rate],
  Watchers: [gauge("etcd_debugging_mvcc_watcher_total"), format.count],
  "Slow watchers": [gauge("etcd_debugging_mvcc_slow_watcher_total"), format.count],
  "Sent to clients": [counter("etcd_network_client_grpc_sent_bytes_total"), bandwidth],
  "Database size": [gauge("etcd_mvcc_db_total_size_in_bytes"), format.size],
  Memory: [gauge("process_resident_memory_bytes"), format.size],
  CPU: [counter("process_cpu_seconds_total"), format.percent],
};

/** The latest poll. What failed is undefined or empty, never stale; `error` says why. */
export const state = { status: undefined, members: [], metrics: undefined, error: undefined };

/** The values of `SERIES` over time: `{ time, values }`, oldest first. */
export const samples = [];

const polls = new EventTarget();

/** Calls `listener` now if there has been a poll, and after each one until `signal` aborts. */
export function subscribe(listener, signal) {
  polls.addEventListener("poll", listener, { signal });
  if (samples.length) listener();
}

/** Runs `work` now, and then with pauses while the tab is visible, until `signal` aborts. */
export async function repeat(work, pauseMs, signal) {
  for (let isFirst = true; !signal.aborted; isFirst = false) {
    if (isFirst || !document.hidden) await work();
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}

export async function poll() {
  const calls = [api.call("maintenance/status"), api.call("cluster/member/list"), api.metrics()];
  const results = await Promise.allSettled(calls);
  const [status, list, page] = results.map(({ value }) => value);
  const error = results.find(({ reason }) => reason)?.reason;
  const metrics = page && new Metrics(page);
  record(metrics, state.metrics ?? metrics);
  Object.assign(state, { status, members: list?.members ?? [], metrics, error });
  polls.dispatchEvent(new Event("poll"));
}

function record(now, before) {
  const values = {};
  for (const [title, [compute]] of Object.entries(SERIES)) {
    values[title] = now ? compute(now, before) : NaN;
  }
  const time = Date.now();
  samples.push({ time, values });
  while (samples[0].time < time - HISTORY_MS) samples.shift();
}

/** Whether the polled member is connected to a member; undefined if that is not known. */
export function isConnected(member) {
  const { status, metrics } = state;
  if (member.ID === status?.header.member_id) return true;
  if (!status || isNaN(metrics?.value("etcd_server_has_leader"))) return undefined;
  return metrics.value("etcd_network_active_peers", `Remote="${format.id(member.ID)}"`) > 0;
}

/** Returns the health of the cluster as the text and the tone of a badge. */
export function health() {
  const { status, members, metrics } = state;
  if (!status) return metrics ? ["Health unknown", "plain"] : ["No connection", "bad"];
  if (!status.leader) return ["No leader", "bad"];
  if (status.errors) return ["Alarm raised", "bad"];
  if (metrics?.value("quoin_witness_excluded_voters")) return ["Reduced redundancy", "warn"];
  const missing = members.filter((member) => isConnected(member) === false).length;
  if (missing) return [`${format.plural(missing, "member")} unreachable`, "warn"];
  if (metrics?.value("quoin_witness_needed") && !metrics.value("quoin_witness_ready")) {
    return ["Witness unusable", "warn"];
  }
  const isKnown = members.length && members.every(isConnected);
  return isKnown ? ["Healthy", "good"] : ["Has a leader", "plain"];
}
