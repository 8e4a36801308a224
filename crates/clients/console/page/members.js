// The state of every member, and the table that shows it.
//
// A quoin member collects the states from its peers. With etcd, the page builds the same shape
// from the status of each endpoint that it can reach.

import * as api from "./api.js";
import { visible } from "./bytes.js";
import { badge, card, empty, h, records } from "./dom.js";
import * as format from "./format.js";
import { isConnected, state } from "./monitor.js";

/**
 * Messages of the gateway. Numbers are strings, and fields with default values are missing.
 * @typedef {{ ID: string, name?: string, isLearner?: boolean, clientURLs?: string[],
 *   peerURLs?: string[] }} Member
 * @typedef {{ member: Member, is_read_replica?: boolean, error?: string, version?: string,
 *   quoin_version?: string, leader?: string, raft_term?: string, commit_index?: string,
 *   applied_index?: string, revision?: string, db_size?: string, db_size_in_use?: string,
 *   db_size_quota?: string, has_backup?: boolean, isFromStatus?: boolean }} MemberState
 * @typedef {{ member_id: string, obstacle_to_serving?: string }} Evidence
 * @typedef {{ members: MemberState[], alarms: { memberID?: string, alarm: string }[],
 *   evidence?: Evidence[], isPartial?: boolean }} States
 */

/** Endpoints of etcd that are queried. A browser has six connections, and polling needs three. */
const ENDPOINTS_MAX = 7;
/** A hung endpoint holds a connection for this long. */
const ENDPOINT_TIMEOUT_MS = 2000;
/** The lag in entries from which a member is marked, as in `etcdctl diagnose`. */
const LAG_ENTRIES = 10_000;

/** False once the server has rejected `quoin/assess` as unknown, as etcd does. */
let canAssess = true;

/** @returns {Promise<States>} The states. Never fails, but sets `isPartial` if `Assess` does. */
export async function readStates() {
  let isPartial = false;
  if (canAssess) {
    try {
      const response = await api.call("quoin/assess", {}, { timeoutMs: api.SHORT_TIMEOUT_MS });
      const { members = [], alarms = [] } = response.states;
      return { members, alarms, evidence: response.evidence };
    } catch (/** @type {any} */ error) {
      canAssess = !api.isUnsupported(error);
      isPartial = canAssess;
    }
  }

  const others = api.otherEndpoints();
  const statuses = others.slice(0, ENDPOINTS_MAX).map((endpoint) => {
    const options = { endpoint, timeoutMs: ENDPOINT_TIMEOUT_MS };
    return api.call("maintenance/status", {}, options).catch(() => undefined);
  });
  return { ...fromStatuses(await Promise.all(statuses)), isPartial };
}

/**
 * @param {any[]} others The `Status` responses of other endpoints, or undefined for each failure.
 * @returns {States} The states according to these and the latest poll.
 */
export function fromStatuses(others = []) {
  const cluster = state.status?.header.cluster_id;
  const statuses = [state.status, ...others].filter((it) => it && it.header.cluster_id === cluster);
  const members = state.members.map((member) => {
    const status = statuses.find(({ header }) => header.member_id === member.ID);
    if (!status) return { member };
    return {
      member,
      isFromStatus: true,
      version: status.version,
      leader: status.leader,
      raft_term: status.raftTerm,
      commit_index: status.raftIndex,
      applied_index: status.raftAppliedIndex,
      revision: status.header.revision,
      db_size: status.dbSize,
      db_size_in_use: status.dbSizeInUse,
      db_size_quota: status.dbSizeQuota ?? quotaFromMetrics(),
    };
  });
  return { members, alarms: (state.status?.errors ?? []).flatMap(parseAlarm) };
}

/** @returns {States} The members that the polled one listed before it stopped responding. */
export function lastKnownStates() {
  const members = state.knownMembers.map((member) => ({
    member,
    error: member.ID === state.memberId ? "no response" : undefined,
  }));
  return { members, alarms: [] };
}

function quotaFromMetrics() {
  const quota = state.metrics?.value("etcd_server_quota_backend_bytes") ?? 0;
  return quota > 0 ? BigInt(Math.round(quota)).toString() : undefined;
}

/**
 * @param {string} text An element of a status's `errors`.
 * @returns {States["alarms"]} The alarm that it describes, if any.
 */
export function parseAlarm(text) {
  const [, memberID, alarm] = text.match(/^(?:memberID:(\d+) +)?alarm:(\w+)/) ?? [];
  return alarm ? [{ memberID, alarm }] : [];
}

/** @param {States} states */
export function membersCard({ members, evidence = [] }) {
  if (!members.length) return card("Members", empty("The member list cannot be read."));
  const newest = Math.max(...members.map((each) => Number(each.applied_index ?? 0)));
  const name = (/** @type {MemberState} */ { member }) => member.name ?? "";
  const sorted = [...members].sort((a, b) => name(a).localeCompare(name(b)));
  const rows = sorted.map((each) => [
    [h("strong", visible(name(each) || "–")), h("div.mono.hint", format.id(each.member.ID))],
    role(each),
    connection(each, evidence),
    lag(each, newest),
    format.size(each.db_size),
    version(each),
    [urls("Client", each.member.clientURLs), urls("Peer", each.member.peerURLs)],
  ]);
  const headings = ["Name", "Role", "State", "Lag", "Size", "Version", "URLs"];
  return card("Members", records("Members", headings, rows));
}

/** @param {MemberState} each */
function role({ member, is_read_replica }) {
  if (member.ID === state.status?.leader) return badge("Leader", "accent");
  if (is_read_replica) return badge("Read replica");
  return badge(member.isLearner ? "Learner" : "Voter");
}

/**
 * @param {MemberState} each
 * @param {Evidence[]} evidence
 */
function connection({ member, error, raft_term, leader }, evidence) {
  const isPolled = member.ID === state.status?.header.member_id;
  if (!member.name && !isPolled) return badge("Not started", "warn");
  if (error) return badge("Unreachable", "bad");

  const obstacle = evidence.find((it) => it.member_id === member.ID)?.obstacle_to_serving;
  if (obstacle === "starting") return badge("Starting", "warn");
  if (obstacle) return [badge("Refuses clients", "bad"), h("div.hint", visible(obstacle))];

  if (raft_term && !leader) {
    return [badge("No leader", "warn"), isPolled && h("div.hint", "This member")];
  }
  if (isPolled) return badge("This member", "good");
  const isUp = raft_term ? true : isConnected(member);
  if (isUp === undefined) return badge("Unknown");
  return isUp ? badge("Connected", "good") : badge("Unreachable", "bad");
}

/**
 * @param {MemberState} each
 * @param {number} newest The highest applied index.
 */
function lag({ applied_index }, newest) {
  if (!applied_index) return "–";
  const entries = newest - Number(applied_index);
  const text = `${format.count(entries)} ${entries === 1 ? "entry" : "entries"}`;
  return entries >= LAG_ENTRIES ? badge(text, "warn") : text;
}

/** @param {MemberState} each */
function version({ version, quoin_version, isFromStatus }) {
  if (quoin_version) return visible(`quoin ${quoin_version}`);
  // A status does not tell etcd from quoin.
  return version ? visible(isFromStatus ? version : `etcd ${version}`) : "–";
}

/**
 * @param {string} kind
 * @param {string[]} list
 */
function urls(kind, list = []) {
  return list.map((url) => h("div.url", h("span.hint", kind), h("span.mono", visible(url))));
}
