// The members' states and the verdict on them, once for all views.
//
// The page decides nothing itself. It sends what it has read to the checks of `etcdctl diagnose`.

import * as api from "./api.js";
import * as format from "./format.js";
import { lastKnownStates, readStates } from "./members.js";
import { isConnected, isDown, state } from "./monitor.js";

/**
 * @typedef {import("./members.js").States} States
 * @typedef {import("./findings.js").Finding} Finding
 */

/** The pause between diagnoses while the states stay the same. Each uploads the metrics. */
const DIAGNOSIS_INTERVAL_MS = 10_000;

/**
 * The badge for the first finding that affects the health, by its kind.
 * @type {Record<string, string>}
 */
const BADGES = {
  corrupt: "Alarm raised",
  "no-space": "Alarm raised",
  "history-conflict": "History conflict",
  "voter-impaired": "Voter impaired",
  "learner-impaired": "Learner impaired",
  "witness-unusable": "Witness unusable",
  "reduced-redundancy": "Reduced redundancy",
};

/**
 * The latest survey. `diagnosis` has no findings if too little is known.
 * @type {{ states?: States,
 *   diagnosis?: { time: number, situation?: string, findings?: Finding[] } }}
 */
export const survey = {};

/** Fires "change" when the survey has changed. */
export const surveys = new EventTarget();

let isReading = false;

/** Updates the survey after a poll. Hung peers can delay it, so the poll does not wait for it. */
export async function refresh() {
  // The next reading can take several timeouts, and the last one describes a live member.
  if (isDown()) update({ states: lastKnownStates(), diagnosis: { time: 0 } });
  if (isReading || isDown()) return;

  isReading = true;
  const read = await readStates();
  const states = isDown() ? lastKnownStates() : read;
  update({ states });

  const { diagnosis } = survey;
  const members = states.members.map((it) => [it.leader, !it.error, isConnected(it.member)]);
  const situation = JSON.stringify([members, states.alarms, states.evidence, states.isPartial]);
  const isDue = !diagnosis?.findings || Date.now() - diagnosis.time > DIAGNOSIS_INTERVAL_MS;
  if (isDue || situation !== diagnosis.situation) {
    update({ diagnosis: { situation, time: Date.now(), findings: await readFindings(states) } });
  }
  isReading = false;
}

/** @param {typeof survey} fields */
function update(fields) {
  Object.assign(survey, fields);
  surveys.dispatchEvent(new Event("change"));
}

/**
 * @param {States} states
 * @returns {Promise<Finding[] | undefined>} Undefined if too little is known for a diagnosis.
 */
async function readFindings({ members, alarms, evidence, isPartial }) {
  const { status, metrics, earlierMetrics } = state;
  // Only the metrics tell whether a member that was not queried is running.
  const isKnown = members.every((each) => each.raft_term || each.error) || metrics?.hasMember;
  if (!status || !members.length || !isKnown) return undefined;
  const observation = {
    time: metrics?.time ?? Date.now() / 1000,
    polled_member: status.header.member_id,
    metrics: metrics?.samplesText(),
    earlier_metrics: earlierMetrics?.samplesText(),
    members,
    alarms,
    evidence,
  };
  /** @type {Finding[] | undefined} */
  const findings = await api.diagnose(observation).catch(() => undefined);
  // Without the evidence, the absence of failures proves nothing.
  return isPartial && !findings?.some((each) => each.affects_health) ? undefined : findings;
}

/** @returns {[string, string]} The health of the cluster as the text and the tone of a badge. */
export function health() {
  if (api.member.isLeaderless) return ["No leader", "bad"];
  if (!state.status) return state.metrics ? ["Health unknown", "plain"] : ["No connection", "bad"];

  const failures = survey.diagnosis?.findings?.filter((each) => each.affects_health);
  if (!failures) return ["Has a leader", "plain"];
  if (!failures.length) return ["Healthy", "good"];

  const tone = failures.some(({ severity }) => severity === "critical") ? "bad" : "warn";
  const missing = failures.filter(({ kind }) => kind.startsWith("member-")).length;
  if (missing) return [`${format.plural(missing, "member")} unreachable`, tone];
  return [BADGES[failures[0].kind] ?? "Unhealthy", tone];
}
