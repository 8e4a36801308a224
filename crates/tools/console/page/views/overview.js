// The cluster at a glance, as the polled member sees it: size, load, members, witness and backups.

import { visible } from "../bytes.js";
import { chart } from "../chart.js";
import { badge, card, empty, facts, h, patch, row, table } from "../dom.js";
import * as format from "../format.js";
import { isConnected, state, subscribe } from "../monitor.js";

/** Ages beyond which a backup is marked, as `etcdctl diagnose` has them. */
const BACKUP_AGES_MAX_S = { shipped: 15 * 60, snapshot: 48 * 3600, verified: 48 * 3600 };

const metric = (name) => state.metrics?.value(name) ?? NaN;

export function show(root, { signal }) {
  const charts = () => h("div.charts", ["Requests", "Puts", "Mean log sync"].map(chart));
  patch(root, empty("Loading…"));
  subscribe(() => patch(root, tiles(), charts(), members(), witness(), backups()), signal);
}

function tiles() {
  const { status = {}, members, metrics } = state;
  const leader = members.find(({ ID }) => ID === status.leader);
  const used = Number(status.dbSize);
  const quota = Number(status.dbSizeQuota ?? metric("etcd_server_quota_backend_bytes"));
  const usage = quota > 0 &&
    used >= 0 && [
      h("progress", { value: used, max: quota, "aria-label": "Share of the quota in use" }),
      `of ${format.size(quota)}`,
    ];
  const keys = format.count(metric("etcd_debugging_mvcc_keys_total"));
  const uptime = format.duration(metrics?.time - metric("process_start_time_seconds"));
  const tile = (name, value, note) => h("div.card", h("dt", name), h("dd", value), h("dd", note));
  return h(
    "dl.tiles",
    tile("Leader", visible(leader?.name ?? "–"), `term ${format.count(status.raftTerm)}`),
    tile("Keys", keys, `revision ${format.count(status.header?.revision)}`),
    tile("Database", format.size(used), usage),
    tile("API version", status.version ?? "–", `up for ${uptime}`),
  );
}

function members() {
  if (!state.members.length) return card("Members", empty(state.error?.message));
  const urls = (list = []) => list.map((url) => h("div.mono", visible(url)));
  const sorted = state.members.toSorted((a, b) => (a.name ?? "").localeCompare(b.name ?? ""));
  const rows = sorted.map((member) =>
    row(
      h("strong", visible(member.name ?? "–")),
      role(member),
      connection(member),
      h("span.mono", format.id(member.ID)),
      urls(member.clientURLs),
      urls(member.peerURLs),
    ),
  );
  const headings = ["Name", "Role", "Connection", "ID", "Client URLs", "Peer URLs"];
  return card("Members", table("Members", headings, rows));
}

function role({ ID, isLearner }) {
  if (ID === state.status?.leader) return badge("Leader", "accent");
  return badge(isLearner ? "Learner" : "Voter");
}

function connection(member) {
  if (member.ID === state.status?.header.member_id) return badge("This member", "good");
  if (!member.name) return badge("Not started", "warn");
  if (isConnected(member) === undefined) return badge("Unknown");
  return isConnected(member) ? badge("Connected", "good") : badge("Unreachable", "bad");
}

/** @returns {Element | false} The witness's card, or nothing if the cluster has no witness. */
function witness() {
  if (metric("quoin_witness_configured") !== 1) return false;
  const excluded = metric("quoin_witness_excluded_voters");
  const voters = format.plural(excluded, "voter");
  const writes = excluded
    ? badge(`On only half of the voters; ${voters} excluded`, "bad")
    : badge("On a majority", "good");
  const details = h("code", "etcdctl witness status");
  return card("Witness", facts({ State: witnessState(), "New writes": writes, Details: details }));
}

/** @returns {Element} A badge that shows whether the polled member can use the witness. */
function witnessState() {
  if (metric("quoin_witness_ready")) return badge("Ready", "good");
  return metric("quoin_witness_needed") ? badge("Unusable", "bad") : badge("Not used");
}

function backups() {
  if (!state.metrics) return card("Backups", empty("The member's metrics cannot be read."));
  const failures = metric("quoin_backup_failures_total");
  if (isNaN(failures)) {
    const flag = h("code", "--backup-to");
    return card(
      "Backups",
      empty("This member makes no backups. In quoin, ", flag, " starts them."),
    );
  }
  const age = (event) => {
    const time = metric(`quoin_backup_last_${event}_timestamp_seconds`);
    if (!time) return badge("Not yet", "warn");
    const seconds = state.metrics.time - time;
    const text = `${format.duration(seconds)} ago`;
    return seconds > BACKUP_AGES_MAX_S[event] ? badge(`${text}, too old`, "bad") : text;
  };
  const values = {
    "Last snapshot": age("snapshot"),
    "Last changes shipped": age("shipped"),
    "Last test restore": age("verified"),
    "Shipped revision": format.count(metric("quoin_backup_shipped_revision")),
    "Failures since start": badge(format.count(failures), failures ? "warn" : "good"),
  };
  return card("Backups", facts(values));
}
