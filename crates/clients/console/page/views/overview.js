// The cluster at a glance: findings, size, load, members, witness and backups.

import { command } from "../api.js";
import { visible } from "../bytes.js";
import { chart } from "../chart.js";
import { badge, card, empty, facts, h, patch } from "../dom.js";
import { findingsCard } from "../findings.js";
import * as format from "../format.js";
import { fromStatuses, membersCard } from "../members.js";
import { state, subscribe } from "../monitor.js";
import { survey, surveys } from "../survey.js";

/** Ages beyond which a backup is marked, as `etcdctl diagnose` has them. */
const BACKUP_AGES_MAX_S = { shipped: 15 * 60, snapshot: 48 * 3600, verified: 48 * 3600 };

const metric = (name) => state.metrics?.value(name) ?? NaN;

export function show(root, { signal }) {
  // Separate containers keep one section's refresh from moving the others' nodes.
  const [urgent, figures, rest, calm] = Array.from({ length: 4 }, () => h("div.stack"));
  patch(figures, empty("Loading…"));
  root.append(urgent, figures, rest, calm);
  subscribe(draw, signal);
  surveys.addEventListener("change", draw, { signal });

  function draw() {
    const { states, diagnosis } = survey;
    const isUrgent = diagnosis?.findings?.some(({ severity }) => severity !== "advice");
    const findings = diagnosis && findingsCard(diagnosis.findings, hasBackups(states));
    const members = membersCard(states ?? fromStatuses());
    const charts = h("div.charts", ["Requests", "Puts", "Log sync"].map(chart));
    patch(urgent, isUrgent && [findings, members]);
    patch(figures, tiles(), charts);
    patch(rest, !isUrgent && [members, findings]);
    patch(calm, witness(), backups(states?.members ?? []));
  }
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

/** @returns {Element | false} The witness's card, or nothing if the cluster has no witness. */
function witness() {
  if (metric("quoin_witness_configured") !== 1) return false;
  const excluded = metric("quoin_witness_excluded_voters");
  const voters = format.plural(excluded, "voter");
  const writes = excluded
    ? badge(`On only half of the voters; ${voters} excluded`, "bad")
    : badge("On a majority", "good");
  const details = h("code", command("witness status"));
  return card("Witness", facts({ State: witnessState(), "New writes": writes, Details: details }));
}

/** @returns {Element} A badge that shows whether the voters can use the witness. */
function witnessState() {
  const findings = survey.diagnosis?.findings ?? [];
  if (findings.some(({ kind }) => kind === "witness-unusable")) return badge("Unusable", "bad");
  return metric("quoin_witness_ready") ? badge("Ready", "good") : badge("Not used");
}

function hasBackups({ members }) {
  return !isNaN(metric("quoin_backup_failures_total")) || members.some((it) => it.has_backup);
}

function backups(members) {
  if (!state.metrics) return card("Backups", empty("The member's metrics cannot be read."));
  const failures = metric("quoin_backup_failures_total");
  if (isNaN(failures)) {
    const flag = h("code.word", "--backup-to");
    const others = members.filter((each) => each.has_backup).map(({ member }) => member.name);
    const hint = others.length
      ? `These members do: ${visible(others.join(", "))}.`
      : ["In quoin, ", flag, " starts them."];
    return card("Backups", empty("This member makes no backups. ", hint));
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
