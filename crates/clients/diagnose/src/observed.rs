//! The input of a diagnosis: data collected from a cluster over a few seconds.
//!
//! All of it goes into the bug report bundle, so it must not contain stored values. Keys appear
//! only in [`WriteStats`] and [`ValueStats`], where they can be anonymized.

use std::collections::BTreeSet;

use quoin_api::quoinpb::WitnessStatusResponse;
use quoin_health::{HealthEvidence, Obstacle};
use serde::{Serialize, Serializer};

use crate::{ClientStats, CtlTarget, ScrapedMetrics, ValueStats, WriteStats};

/// All data collected from a cluster for a diagnosis.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Observed {
    /// The cluster that was observed, at which suggested commands are directed.
    #[serde(skip)]
    pub target: CtlTarget,
    /// The time of the observation in Unix seconds, by the client's clock.
    pub time: f64,
    /// The cluster's ID, or zero if unknown.
    #[serde(serialize_with = "hexadecimal")]
    pub cluster_id: u64,
    /// The cluster's history, if it is known to have exactly one.
    pub history: Option<String>,
    /// The members in the member list. If no server returned a list, one entry for each queried
    /// endpoint.
    pub members: Vec<ObservedMember>,
    /// Endpoints whose cluster ID differs from that of the other endpoints.
    pub foreign_endpoints: Vec<String>,
    /// The nodes behind the endpoints that conflict with another. They may not know of each other.
    pub conflicts: Vec<ObservedHistory>,
    /// The active alarms.
    pub alarms: BTreeSet<Alarm>,
    /// The number of keys, if known.
    pub keys: Option<u64>,
    /// The number of leases, if known.
    pub leases: Option<u64>,
    /// The writes seen during the observation.
    pub writes: Option<WriteStats>,
    /// The busiest and the stalled clients, if a member lists them.
    pub clients: Option<ClientStats>,
    /// Size statistics of the values examined.
    pub values: Option<ValueStats>,
    /// The client certificate that the command presents to servers.
    pub certificates: Vec<CertificateValidity>,
    /// The data that could not be collected.
    pub gaps: Vec<Gap>,
}

impl Observed {
    /// Returns the members that responded, each with its reported status.
    pub(crate) fn responding(
        &self,
    ) -> impl Iterator<Item = (&ObservedMember, &ObservedStatus)> + Clone {
        self.members.iter().filter_map(|member| Some((member, member.status.as_ref()?)))
    }

    /// Returns the highest revision that a member reported.
    pub(crate) fn revision(&self) -> u64 {
        self.responding().map(|(_, status)| status.revision).max().unwrap_or(0)
    }
}

/// A node and the history of its data.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ObservedHistory {
    /// The history's ID.
    pub history: String,
    /// The node's member ID.
    #[serde(serialize_with = "hexadecimal")]
    pub member_id: u64,
    /// The node's name.
    pub name: String,
    /// Its advertised peer URL.
    pub peer_url: String,
    /// Its revision.
    pub revision: i64,
    /// Its number of keys.
    pub keys: u64,
    /// Why it refuses clients, if it does.
    pub withdrawal: Option<Obstacle>,
}

/// The data collected about one member.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ObservedMember {
    /// The member ID, or zero if no server identified this member.
    #[serde(serialize_with = "hexadecimal")]
    pub id: u64,
    /// The member's name, or its endpoint if no server identified it. Empty if the member has never
    /// started.
    pub name: String,
    /// Whether the member is a learner (non-voting).
    pub is_learner: bool,
    /// Whether the member is a read replica, which is a learner that is never promoted.
    pub is_read_replica: bool,
    /// The member's peer URLs.
    pub peer_urls: Vec<String>,
    /// The client URLs that the member advertises.
    pub client_urls: Vec<String>,
    /// The user's endpoints that lead to this member. They may contain a password.
    #[serde(skip)]
    pub given_endpoints: Vec<String>,
    /// The client endpoint used to query the member.
    pub endpoint: String,
    /// Whether a connection to the endpoint could be opened.
    pub takes_connections: bool,
    /// The step at which the endpoint rejected this client, if it did.
    pub rejected_step: Option<RejectedStep>,
    /// The error of the query at the endpoint, or empty if there was none.
    pub failure: String,
    /// The error of the member that relays the states, or empty if there was none.
    pub peer_failure: String,
    /// The member's latest status, from itself or through a peer, if it responded to either.
    pub status: Option<ObservedStatus>,
    /// The member's knowledge of the witness. Has no header if the member did not report it.
    #[serde(skip)]
    pub witness: WitnessStatusResponse,
    /// Whether the member reported that it lacks v2 keys. See also [`Self::rejects_v2`].
    pub has_stale_v2: bool,
    /// The member's evidence of its health. etcd reports none.
    pub evidence: Option<HealthEvidence>,
    /// The member's metrics at the start of the observation.
    #[serde(skip)]
    pub before: ScrapedMetrics,
    /// The member's metrics at the end of the observation.
    pub metrics: ScrapedMetrics,
    /// When `before` was read, in Unix seconds by the client's clock, or zero if unknown.
    #[serde(skip)]
    pub before_time: f64,
    /// When `metrics` was read, likewise.
    #[serde(skip)]
    pub metrics_time: f64,
    /// Latencies, in milliseconds, of small requests that the member serves without contacting its
    /// peers.
    pub round_trips_ms: Vec<f64>,
    /// Latencies, in milliseconds, of linearizable reads, which need a quorum.
    pub reads_ms: Vec<f64>,
    /// The error of a failed linearizable read, or empty if none failed.
    pub read_failure: String,
    /// The offset of the member's clock from the client's clock.
    pub clock: Option<ClockOffset>,
    /// The TLS certificates that the member presents.
    pub certificates: Vec<CertificateValidity>,
}

/// The step at which a running server rejected this client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum RejectedStep {
    /// The TLS or HTTP/2 handshake.
    Handshake,
    /// The login or the request.
    Request,
}

impl ObservedMember {
    /// Returns the age of its `member/snap/db`, if that should have caught up long ago.
    #[must_use]
    pub fn late_database_seconds(&self) -> Option<u64> {
        let is_late = self.metrics.value("quoin_snap_db_is_late") > Some(0.0);
        let age = self.metrics.value("quoin_snap_db_age_seconds").filter(|_| is_late)?;
        Some(age as u64)
    }

    /// Returns whether the member rejects v2 requests, because etcd has dropped some v2 keys.
    pub fn rejects_v2(&self) -> bool {
        self.has_stale_v2 || self.is_set("quoin_v2_store_is_stale")
    }

    /// Returns whether the member exports `gauge`, with a value above zero.
    pub(crate) fn is_set(&self, gauge: &str) -> bool {
        self.metrics.value(gauge) > Some(0.0)
    }

    /// Returns the name to use for this member in reports.
    pub(crate) fn title(&self) -> String {
        match self.name.as_str() {
            "" => format!("member {:x}", self.id),
            name => name.to_owned(),
        }
    }

    /// Returns whether the member is known to run quoin rather than etcd.
    pub(crate) fn is_quoin(&self) -> bool {
        self.status.as_ref().is_some_and(|status| !status.quoin_version.is_empty())
            || self.metrics.quoin_version().is_some()
    }

    /// Returns the increase of the counter `name` during the observation, or `None` if unknown.
    pub(crate) fn growth(&self, name: &str) -> Option<f64> {
        let growth = self.metrics.value(name)? - self.before.value(name)?;
        // A negative increase means that the process restarted and the counter was reset.
        (growth >= 0.0).then_some(growth)
    }
}

/// The status that a member reports. Fields that it does not report are zero.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ObservedStatus {
    /// The server version.
    pub version: String,
    /// The member ID that the server reports.
    #[serde(serialize_with = "hexadecimal")]
    pub member_id: u64,
    /// The leader's member ID, or zero if the member has no leader.
    #[serde(serialize_with = "hexadecimal")]
    pub leader: u64,
    /// The member's Raft term.
    pub term: u64,
    /// The current revision.
    pub revision: u64,
    /// The index of the last applied Raft entry.
    pub applied_index: u64,
    /// The database size in bytes.
    pub db_bytes: u64,
    /// The number of database bytes in use.
    pub db_used_bytes: u64,
    /// The database quota in bytes.
    pub quota_bytes: u64,
    /// The term of the last entry in the member's log.
    pub last_log_term: u64,
    /// The index of the last entry in the member's log.
    pub last_log_index: u64,
    /// The highest index that the member knows to be committed.
    pub commit_index: u64,
    /// The quoin version. Empty for etcd, and if only the metrics report it.
    pub quoin_version: String,
    /// Whether the member runs with `--backup-to`.
    pub has_backup: bool,
    /// The time up to which the member's backup is complete, in Unix milliseconds.
    pub backup_unix_ms: u64,
}

impl ObservedStatus {
    /// Returns whether the member reported its Raft state. An etcd member that is observed through
    /// a peer reports only its version, so its zero `leader` does not mean that it has none.
    pub fn has_raft_state(&self) -> bool {
        self.leader != 0 || self.term != 0 || self.revision != 0 || self.applied_index != 0
    }

    /// Returns whether the member reported that it has no leader.
    pub fn is_leaderless(&self) -> bool {
        self.leader == 0 && self.has_raft_state()
    }

    /// Returns the highest index that the member is known to have committed.
    pub(crate) fn committed(&self) -> u64 {
        self.commit_index.max(self.applied_index)
    }
}

/// An active cluster alarm.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Alarm {
    /// The ID of the member for which the alarm was raised, or [`Self::WHOLE_CLUSTER`].
    #[serde(serialize_with = "hexadecimal")]
    pub member_id: u64,
    /// `NOSPACE`, `CORRUPT`, or the name of an unknown alarm type.
    pub name: String,
}

impl Alarm {
    /// The member ID of an alarm that was raised for the whole cluster.
    pub const WHOLE_CLUSTER: u64 = 0;
}

/// Bounds on how many seconds a member's clock is ahead of the client's. The offset is a range
/// because servers report whole seconds and responses take time.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct ClockOffset {
    /// The lower bound of the offset.
    pub low_s: f64,
    /// The upper bound of the offset.
    pub high_s: f64,
}

impl ClockOffset {
    /// Returns the intersection of two measurements of the same clock.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { low_s: self.low_s.max(other.low_s), high_s: self.high_s.min(other.high_s) }
    }
}

/// A certificate's holder and validity period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CertificateValidity {
    /// The member or client that presents the certificate.
    pub holder: String,
    /// The start of the validity period, in Unix seconds.
    pub begins: u64,
    /// The expiry time, in Unix seconds.
    pub ends: u64,
}

/// Data that could not be collected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Gap {
    /// A description of the missing data.
    pub what: String,
    /// The reason why collection failed.
    pub why: String,
}

/// Serializes an ID in hexadecimal, as etcd's tools print it. Many JSON parsers would round a
/// 64-bit number.
fn hexadecimal<S: Serializer>(id: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&format!("{id:x}"))
}
