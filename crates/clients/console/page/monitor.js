// Polls the member for its status, the member list and its metrics, once for all views.
//
// The member answers all three from memory, without a log entry. That is why alarms are taken from
// the status: listing them is a proposal. A hidden tab asks for nothing.

import * as api from "./api.js";
import * as format from "./format.js";
import { Metrics } from "./prometheus.js";

export const POLL_MS = 2000;
const HISTORY_MS = 10 * 60_000;
/** The interval of the readings that a quoin member keeps. */
const RECENT_INTERVAL_MS = 10_000;
const REQUEST_SECONDS = "etcd_server_request_duration_seconds";

// A chart has lines, each computed from two readings, and a format for their values. `idleTick` is
// the middle of the value axis while all values are zero.
const single = (compute, format, idleTick = 1) => ({ lines: [{ compute }], format, idleTick });
const gauge = (name, format) => single((now) => now.value(name), format);
const counter = (name, format, { labels, idleTick } = {}) =>
  single((now, before) => now.rate(before, name, labels), format, idleTick);
const percentiles = (name, labels) => ({
  lines: [50, 99].map((percent) => ({
    name: `p${percent}`,
    compute: (now, before) => now.quantile(before, name, percent / 100, labels),
  })),
  format: format.latency,
  idleTick: 0.005,
});

/** The charts, by title. */
export const SERIES = {
  Requests: counter("grpc_server_handled_total", format.rate, { labels: 'grpc_type="unary"' }),
  Puts: counter("etcd_mvcc_put_total", format.rate),
  Reads: counter("etcd_mvcc_range_total", format.rate),
  "Log sync": percentiles("etcd_disk_wal_fsync_duration_seconds"),
  "Write latency": percentiles(REQUEST_SECONDS, /type="(Put|DeleteRange|Txn)"/),
  "Read latency": percentiles(REQUEST_SECONDS, /type="(Range|ReadonlyTxn)"/),
  "Pending proposals": gauge("etcd_server_proposals_pending", format.count),
  "Failed proposals": counter("etcd_server_proposals_failed_total", format.rate),
  "Sent to clients": counter("etcd_network_client_grpc_sent_bytes_total", format.bandwidth),
  Watchers: gauge("etcd_debugging_mvcc_watcher_total", format.count),
  "Slow watchers": gauge("etcd_debugging_mvcc_slow_watcher_total", format.count),
  Keys: gauge("etcd_debugging_mvcc_keys_total", format.count),
  "Database size": gauge("etcd_mvcc_db_total_size_in_bytes", format.size),
  Memory: gauge("process_resident_memory_bytes", format.size),
  CPU: counter("process_cpu_seconds_total", format.percent, { idleTick: 0.05 }),
};

/**
 * The latest poll. What failed is undefined or empty, never stale; `error` says why.
 * `earlierMetrics` is from the poll before. `clusterId`, `memberId` and `knownMembers` are from the
 * last poll that had them.
 * @type {{ status?: any, members: any[], metrics?: Metrics, earlierMetrics?: Metrics,
 *   clusterId?: string, memberId?: string, knownMembers: any[], error?: any }}
 */
export const state = { members: [], knownMembers: [] };

/** The values of `SERIES` over time: `{ time, intervalMs, values }`, oldest first. */
export const samples = [];

let hasPolled = false;
let isInOutage = false;
const polls = new EventTarget();

/** Calls `listener` now if there has been a poll, and after each one until `signal` aborts. */
export function subscribe(listener, signal) {
  polls.addEventListener("poll", listener, { signal });
  if (hasPolled) listener();
}

/** Calls `listener` whenever the member serves again after an outage, until `signal` aborts. */
export function onRecovery(listener, signal) {
  polls.addEventListener("recovery", listener, { signal });
}

/** Runs `work` now, and then with pauses while the tab is visible, until `signal` aborts. */
export async function repeat(work, pauseMs, signal) {
  for (let isFirst = true; !signal.aborted; isFirst = false) {
    if (isFirst || !document.hidden) await work();
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}

export async function poll() {
  const call = (path) => api.call(path, {}, { timeoutMs: api.SHORT_TIMEOUT_MS });
  const calls = [call("maintenance/status"), call("cluster/member/list"), readMetrics()];
  const results = await Promise.allSettled(calls);
  const [status, list, metrics] = results.map(({ value }) => value);
  const error = results.find(({ reason }) => reason)?.reason;
  const earlierMetrics = state.metrics;
  samples.push(sample(Date.now(), POLL_MS, metrics, earlierMetrics ?? metrics));
  while (samples[0].time < Date.now() - HISTORY_MS) samples.shift();
  Object.assign(state, { status, members: list?.members ?? [], metrics, earlierMetrics, error });
  const header = (status ?? list)?.header;
  state.clusterId = header?.cluster_id ?? state.clusterId;
  state.memberId = header?.member_id ?? state.memberId;
  state.knownMembers = list?.members ?? state.knownMembers;
  // The metrics need no user, so this is also known on the sign-in page.
  const isLeaderless = status ? !status.leader : metrics?.value("etcd_server_has_leader") === 0;
  api.member.isLeaderless = isLeaderless;
  hasPolled = true;
  api.member.substitutes = isDown() && !api.otherEndpoints().length ? otherClientUrls() : [];
  polls.dispatchEvent(new Event("poll"));

  const wasInOutage = isInOutage;
  isInOutage = isDown() || isLeaderless || (!status && api.isUnavailable(error));
  if (wasInOutage && !isInOutage) polls.dispatchEvent(new Event("recovery"));
}

function otherClientUrls() {
  const others = state.knownMembers.filter(({ ID }) => ID !== state.memberId);
  return others.flatMap(({ clientURLs = [] }) => clientURLs.slice(0, 1));
}

const readMetrics = async () => new Metrics(await api.metrics());

/** Fills the times without a poll from the member's own history. etcd has none. */
export async function backfill() {
  const recent = await api.recentMetrics().catch(() => undefined);
  // The member's clock may differ from ours.
  const offset = Date.now() - recent?.now_unix_ms;
  let before;
  for (const { unix_ms, text } of recent?.samples ?? []) {
    const time = unix_ms + offset;
    const now = new Metrics({ page: text, time: unix_ms / 1000, readAt: unix_ms / 1000 });
    const isCovered = samples.some((each) => Math.abs(each.time - time) < each.intervalMs / 2);
    if (!isCovered) samples.push(sample(time, RECENT_INTERVAL_MS, now, before ?? now));
    before = now;
  }
  samples.sort((a, b) => a.time - b.time);
  if (before && hasPolled) polls.dispatchEvent(new Event("poll"));
}

function sample(time, intervalMs, now, before) {
  const values = {};
  for (const [title, { lines }] of Object.entries(SERIES)) {
    values[title] = lines.map(({ compute }) => (now ? compute(now, before) : NaN));
  }
  return { time, intervalMs, values };
}

/** Whether the latest poll got neither the status nor the metrics. */
export const isDown = () => hasPolled && !state.status && !state.metrics;

/** Whether the polled member is connected to a member; undefined if that is not known. */
export function isConnected(member) {
  const { status, metrics } = state;
  if (member.ID === status?.header.member_id) return true;
  if (!status || !metrics?.hasMember) return undefined;
  return metrics.value("etcd_network_active_peers", `Remote="${format.id(member.ID)}"`) > 0;
}
