//! `POST /console/diagnose`: runs the checks of `etcdctl diagnose` on what the page has read.
//!
//! The request is a `MemberStates` response in the gateway's JSON, with two readings of the polled
//! member's metrics. For etcd, the page builds the same shape from `Status` and `MemberList`.
//!
//! Invariant: a member that the page could not query counts as down only if the polled member has
//! no connection to it.

use quoin_diagnose::{
    Alarm, CtlTarget, Diagnosis, FindingKind, Observed, ObservedMember, ObservedStatus,
    ScrapedMetrics,
};
use quoin_gocompat::{JsonLimits, JsonReader};
use quoin_health::HealthEvidence;
use serde::{Deserialize, Deserializer};

use crate::worker::BoundedWorker;

/// Maximum size of a request. A page of metrics has about 100 kB.
const REQUEST_BYTES_MAX: usize = 2 << 20;
/// Maximum number of members, and of alarms. Some checks are quadratic in the members.
const MEMBERS_MAX: usize = 256;
/// Enough for the largest cluster. Decoding takes about 300 bytes for each `{}`.
const REQUEST_LIMITS: JsonLimits = JsonLimits { depth: 16, values: 64 * MEMBERS_MAX };
/// Maximum length of a member's name or URL, which many findings can repeat.
const NAME_CHARS_MAX: usize = 512;
/// Maximum length of the connection settings, which every suggested command repeats.
const COMMAND_BYTES_MAX: usize = 4096;

/// Responds with a JSON array of findings, in the order in which they should be fixed.
pub(crate) static DIAGNOSER: BoundedWorker = BoundedWorker::new(REQUEST_BYTES_MAX, diagnose);

#[derive(Default, Deserialize)]
#[serde(default)]
struct PageObservation {
    target: CtlTarget,
    /// The polled member's clock, in Unix seconds.
    time: f64,
    /// The member that `metrics` and `earlier_metrics` belong to.
    polled_member: Decimal,
    metrics: String,
    earlier_metrics: String,
    members: Vec<ReportedState>,
    alarms: Vec<ReportedAlarm>,
    evidence: Vec<ReportedHealth>,
}

/// A `quoinpb.MemberHealth`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ReportedHealth {
    member_id: Decimal,
    is_disk_stalled: bool,
    is_rebuilding: bool,
    writes_witness: bool,
    unreachable: Vec<Decimal>,
    lagging: Vec<Decimal>,
    excluded: Vec<Decimal>,
}

/// A `quoinpb.MemberState`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ReportedState {
    member: ReportedMember,
    is_read_replica: bool,
    error: String,
    version: String,
    quoin_version: String,
    leader: Decimal,
    raft_term: Decimal,
    last_log_term: Decimal,
    last_log_index: Decimal,
    commit_index: Decimal,
    applied_index: Decimal,
    revision: Decimal,
    db_size: Decimal,
    db_size_in_use: Decimal,
    db_size_quota: Decimal,
    has_backup: bool,
    backup_unix_ms: Decimal,
}

/// An `etcdserverpb.Member`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ReportedMember {
    #[serde(rename = "ID")]
    id: Decimal,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
    #[serde(rename = "isLearner")]
    is_learner: bool,
}

/// An `etcdserverpb.AlarmMember`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ReportedAlarm {
    #[serde(rename = "memberID")]
    member_id: Decimal,
    alarm: String,
}

/// A 64-bit number, which the gateway writes as a string.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Decimal(u64);

impl<'de> Deserialize<'de> for Decimal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map(Self).map_err(serde::de::Error::custom)
    }
}

fn diagnose(body: &[u8]) -> Result<String, String> {
    JsonReader::new(body, REQUEST_LIMITS)?;
    let page: PageObservation = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    if page.members.len().max(page.alarms.len()).max(page.evidence.len()) > MEMBERS_MAX {
        return Err(format!("more than {MEMBERS_MAX} members or alarms; use etcdctl diagnose"));
    }
    if page.target.command("").len() > COMMAND_BYTES_MAX {
        return Err("the connection settings are too long".to_owned());
    }
    let diagnosis = Diagnosis::new(page.observed());
    // This kind is about the network between etcdctl and a member, which the page does not use.
    let findings = diagnosis.findings().iter();
    let findings: Vec<_> =
        findings.filter(|it| it.kind != FindingKind::MemberUnreachable).collect();
    serde_json::to_string(&findings).map_err(|error| error.to_string())
}

impl PageObservation {
    fn observed(&self) -> Observed {
        let metrics = ScrapedMetrics::read(&self.metrics);
        let mut members: Vec<_> = self.members.iter().map(ReportedState::observed).collect();
        let keys = metrics.value("etcd_debugging_mvcc_keys_total").map(|keys| keys as u64);
        if let Some(polled) = members.iter_mut().find(|it| it.id == self.polled_member.0) {
            polled.before = ScrapedMetrics::read(&self.earlier_metrics);
            polled.metrics = metrics;
        }
        for member in &mut members {
            let reported = self.evidence.iter().find(|it| it.member_id.0 == member.id);
            member.evidence = reported.map(ReportedHealth::evidence);
        }
        let alarm =
            |it: &ReportedAlarm| Alarm { member_id: it.member_id.0, name: it.alarm.clone() };
        let alarms = self.alarms.iter().map(alarm).collect();
        Observed {
            target: self.target.clone(),
            time: self.time,
            members,
            alarms,
            keys,
            ..Observed::default()
        }
    }
}

impl ReportedHealth {
    fn evidence(&self) -> HealthEvidence {
        let ids = |ids: &[Decimal]| ids.iter().take(MEMBERS_MAX).map(|id| id.0).collect();
        HealthEvidence {
            is_disk_stalled: self.is_disk_stalled,
            is_rebuilding: self.is_rebuilding,
            writes_witness: self.writes_witness,
            unreachable: ids(&self.unreachable),
            lagging: ids(&self.lagging),
            excluded: ids(&self.excluded),
        }
    }
}

impl ReportedState {
    fn observed(&self) -> ObservedMember {
        let ReportedMember { id, name, peer_urls, client_urls, is_learner } = &self.member;
        let short = |text: &str| text.chars().take(NAME_CHARS_MAX).collect();
        let has_status =
            self.error.is_empty() && (self.raft_term.0 != 0 || !self.version.is_empty());
        let error = if self.error.is_empty() { "no peer connection" } else { &self.error };
        let url = if has_status { client_urls.first() } else { peer_urls.first() };
        let url = url.map_or("", String::as_str);
        // A finding prints the URL before the failure, so it must not be in both.
        let failure = error.strip_prefix(&format!("{url}: ")).unwrap_or(error);
        ObservedMember {
            id: id.0,
            name: short(name),
            is_learner: *is_learner,
            is_read_replica: self.is_read_replica,
            endpoint: short(url),
            // A hung member keeps its peer connections for a while. Without this, it would pass as
            // a running member that only the page cannot reach.
            takes_connections: has_status || self.error.contains("no response"),
            failure: if has_status { String::new() } else { failure.to_owned() },
            status: has_status.then(|| self.status()),
            ..ObservedMember::default()
        }
    }

    fn status(&self) -> ObservedStatus {
        ObservedStatus {
            version: self.version.clone(),
            member_id: self.member.id.0,
            leader: self.leader.0,
            revision: self.revision.0,
            last_log_term: self.last_log_term.0,
            last_log_index: self.last_log_index.0,
            commit_index: self.commit_index.0,
            applied_index: self.applied_index.0,
            db_bytes: self.db_size.0,
            db_used_bytes: self.db_size_in_use.0,
            quota_bytes: self.db_size_quota.0,
            quoin_version: self.quoin_version.clone(),
            has_backup: self.has_backup,
            backup_unix_ms: self.backup_unix_ms.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the kinds of the findings that are more than advice, for three members of which the
    /// first is polled. `peers` holds the other two members' fields.
    fn problems(leader: &str, peers: &Value, is_connected: bool) -> Vec<String> {
        let mut members =
            [json!({"raft_term": "2", "leader": leader}), peers.clone(), peers.clone()];
        for (state, id) in members.iter_mut().zip(["1", "2", "3"]) {
            state["member"] = json!({"ID": id, "name": format!("m{id}")});
        }
        let active = u8::from(is_connected);
        let metrics =
            [2, 3].map(|id| format!("etcd_network_active_peers{{Remote=\"{id}\"}} {active}"));
        let request =
            json!({"polled_member": "1", "members": members, "metrics": metrics.join("\n")});
        let response = diagnose(request.to_string().as_bytes()).expect("the request is valid");
        let findings: Vec<Value> = serde_json::from_str(&response).expect("the response is JSON");
        let urgent = findings.iter().filter(|finding| finding["severity"] != "advice");
        urgent.filter_map(|finding| finding["kind"].as_str().map(str::to_owned)).collect()
    }

    #[test]
    fn unqueried_members_are_down_only_without_a_peer_connection() {
        assert!(problems("1", &json!({}), true).is_empty());
        assert!(problems("1", &json!({"version": "3.5.0"}), true).is_empty());
        assert_eq!(problems("0", &json!({}), false), ["member-down", "member-down", "quorum-lost"]);
    }

    #[test]
    fn hung_members_are_down_despite_their_peer_connections() {
        let found = problems("0", &json!({"error": "no response in 1s"}), true);
        assert_eq!(found, ["member-down", "member-down", "quorum-lost"]);
    }

    #[test]
    fn malformed_and_oversized_requests_are_rejected() {
        let many = json!({"members": vec![json!({}); MEMBERS_MAX + 1]}).to_string();
        for body in ["", r#"{"polled_member":"-1"}"#, &many] {
            assert!(diagnose(body.as_bytes()).is_err(), "{body}");
        }
    }
}
