//! Findings: a problem, the evidence for it, and the steps to fix it.

use serde::ser::SerializeStruct as _;
use serde::{Serialize, Serializer};

use crate::CtlTarget;

/// A problem in the cluster, or a possible improvement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The machine-readable type of the problem.
    pub kind: FindingKind,
    /// How urgently an operator must act.
    pub severity: Severity,
    /// A short summary of the problem.
    pub what: String,
    /// The observations that support the finding.
    pub why: Vec<String>,
    /// The remediation steps, in order.
    pub fix: Vec<RemediationStep>,
    /// The kinds of other findings that probably caused this one.
    pub follows_from: Vec<FindingKind>,
}

impl Serialize for Finding {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut finding = serializer.serialize_struct("Finding", 7)?;
        finding.serialize_field("kind", &self.kind)?;
        finding.serialize_field("severity", &self.severity)?;
        finding.serialize_field("what", &self.what)?;
        finding.serialize_field("why", &self.why)?;
        finding.serialize_field("fix", &self.fix)?;
        // The deprecated name of `fix`, which scripts may still read.
        finding.serialize_field("mend", &self.fix)?;
        finding.serialize_field("follows_from", &self.follows_from)?;
        finding.end()
    }
}

impl Finding {
    pub(crate) fn new(kind: FindingKind, what: impl Into<String>, why: Vec<String>) -> Self {
        let (severity, what) = (kind.severity(), what.into());
        Self { kind, severity, what, why, fix: Vec::new(), follows_from: Vec::new() }
    }

    /// Appends a step that does not contact the cluster. `command` is empty if it is only a note.
    pub(crate) fn fix(mut self, command: impl Into<String>, note: impl Into<String>) -> Self {
        let command = command.into();
        assert!(!command.starts_with("etcdctl"), "an etcdctl command needs its target");
        self.fix.push(RemediationStep { command, note: note.into(), ctl: None });
        self
    }

    /// Appends a step that runs `etcdctl` on the observed cluster.
    pub(crate) fn ctl(self, arguments: impl Into<String>, note: impl Into<String>) -> Self {
        self.push_ctl(CtlStep { arguments: arguments.into(), endpoints: None }, note.into())
    }

    /// Appends a step that runs `etcdctl` on the members at the comma-separated `endpoints`.
    pub(crate) fn ctl_at(self, endpoints: &str, arguments: &str, note: &str) -> Self {
        let step =
            CtlStep { arguments: arguments.to_owned(), endpoints: Some(endpoints.to_owned()) };
        self.push_ctl(step, note.to_owned())
    }

    fn push_ctl(mut self, step: CtlStep, note: String) -> Self {
        self.fix.push(RemediationStep { command: String::new(), note, ctl: Some(step) });
        self
    }

    /// Names a cause of this finding that [`FindingKind::causes`] lacks, because it does not hold
    /// for every finding of the kind. The cause must be reported too, and be declared first.
    pub(crate) fn caused_by(mut self, cause: FindingKind) -> Self {
        assert!(cause < self.kind, "causes are declared before their effects");
        self.follows_from.push(cause);
        self
    }
}

/// One remediation step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RemediationStep {
    /// A shell command to run, or empty if the step has none.
    pub command: String,
    /// The purpose of the step, or where to run the command.
    pub note: String,
    #[serde(skip)]
    ctl: Option<CtlStep>,
}

/// An `etcdctl` command that is not directed at a cluster yet.
#[derive(Clone, Debug, PartialEq, Eq)]
struct CtlStep {
    arguments: String,
    endpoints: Option<String>,
}

impl RemediationStep {
    /// Writes the step's `etcdctl` commands for `target`.
    pub(crate) fn aim(&mut self, target: &CtlTarget) {
        self.note = target.aim(&self.note);
        if let Some(CtlStep { arguments, endpoints }) = &self.ctl {
            self.command = match endpoints {
                Some(endpoints) => target.command_at(endpoints, arguments),
                None => target.command(arguments),
            };
        }
    }

    pub(crate) fn needs_quorum(&self) -> bool {
        const LOCAL: [&str; 2] = ["endpoint status", "witness status"];
        let is_local = |step: &CtlStep| LOCAL.iter().any(|local| step.arguments.starts_with(local));
        self.ctl.as_ref().is_some_and(|step| !is_local(step))
    }
}

/// How urgently an operator must act on a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// No action is required.
    Advice,
    /// Act before the problem gets worse.
    Warning,
    /// Act immediately.
    Critical,
}

/// The type of a finding. Findings of equal urgency are reported in declaration order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum FindingKind {
    /// The given endpoints belong to more than one cluster.
    ForeignEndpoint,
    /// Nodes with this cluster's ID have different histories, or the same member ID.
    HistoryConflict,
    /// A member lacks v2 keys that etcd has dropped.
    StaleV2,
    /// The members' clocks are not synchronized.
    ClockSkew,
    /// A TLS certificate has expired.
    CertificateExpired,
    /// A member does not respond.
    MemberDown,
    /// A member is running, but this client cannot query it.
    MemberUnreachable,
    /// A member was added but never started.
    MemberNotStarted,
    /// The members' data is inconsistent (a CORRUPT alarm is active).
    Corrupt,
    /// A member's disk lacks space for its next writes.
    DiskFull,
    /// A member cannot write checkpoints, so its WAL grows.
    CheckpointsFailing,
    /// The cluster rejects writes because of the quota, a full disk or failing checkpoints (a
    /// NOSPACE alarm is active).
    NoSpace,
    /// The database is close to its quota.
    QuotaNear,
    /// Watchers are lagging behind the current revision.
    WatchersBehind,
    /// Most writes go to one key prefix.
    HotPrefix,
    /// Some values are larger than is advisable for etcd.
    LargeValue,
    /// WAL syncs are slow.
    SlowDisk,
    /// The network between members has high latency or packet loss.
    SlowNetwork,
    /// A member is close to a limit on connections, open files or requests.
    LimitNear,
    /// A voter responds, but could not take part in a failover.
    VoterImpaired,
    /// A voter cannot use the witness.
    WitnessUnusable,
    /// Too many members are down for the cluster to accept writes.
    QuorumLost,
    /// Some members have no leader.
    NoLeader,
    /// One more member failure would lose the quorum.
    NoRedundancy,
    /// The witness lets half of the voters commit without the others.
    ReducedRedundancy,
    /// Autopilot cannot make a necessary change.
    AutopilotWaiting,
    /// The leader changes frequently.
    LeaderChanges,
    /// A member's applied index is far behind the others.
    MemberLagging,
    /// Many revisions have accumulated since the last compaction.
    LongHistory,
    /// There are more leases than keys, which suggests that clients leak leases.
    ForgottenLeases,
    /// Requests are slow.
    SlowRequests,
    /// Requests are failing.
    FailingRequests,
    /// Continuous backups are enabled, but the latest one is too old or missing.
    BackupStale,
    /// A TLS certificate expires within days.
    CertificateEnding,
    /// Much of the database file is unused and could be reclaimed by defragmentation.
    FreeSpace,
    /// A member has kept replaced files, which only the operator deletes.
    KeptFiles,
    /// Members run different versions.
    VersionsDiffer,
    /// A learner has caught up and can be promoted.
    LearnerReady,
    /// The cluster has two voters, so a failure of either one loses the quorum.
    TwoMembers,
    /// A cluster that was recovered, restored or migrated has a single voter.
    OneVoter,
    /// An etcd member is near a limit that only quoin has.
    MigrationLimit,
    /// Autopilot has recently changed the membership or the leader.
    AutopilotActed,
}

impl FindingKind {
    fn severity(self) -> Severity {
        match self {
            Self::ForeignEndpoint
            | Self::HistoryConflict
            | Self::StaleV2
            | Self::CertificateExpired
            | Self::MemberDown
            | Self::Corrupt
            | Self::DiskFull
            | Self::NoSpace
            | Self::QuorumLost
            | Self::NoLeader => Severity::Critical,
            Self::ClockSkew
            | Self::MemberUnreachable
            | Self::MemberNotStarted
            | Self::CheckpointsFailing
            | Self::QuotaNear
            | Self::WatchersBehind
            | Self::HotPrefix
            | Self::LargeValue
            | Self::SlowDisk
            | Self::SlowNetwork
            | Self::LimitNear
            | Self::VoterImpaired
            | Self::NoRedundancy
            | Self::WitnessUnusable
            | Self::ReducedRedundancy
            | Self::AutopilotWaiting
            | Self::LeaderChanges
            | Self::MemberLagging
            | Self::LongHistory
            | Self::ForgottenLeases
            | Self::SlowRequests
            | Self::FailingRequests
            | Self::BackupStale
            | Self::CertificateEnding => Severity::Warning,
            Self::FreeSpace
            | Self::KeptFiles
            | Self::VersionsDiffer
            | Self::LearnerReady
            | Self::TwoMembers
            | Self::OneVoter
            | Self::MigrationLimit
            | Self::AutopilotActed => Severity::Advice,
        }
    }

    /// Returns the kinds that can cause this kind. Every cause is declared before its effects,
    /// which `order::arrange` relies on.
    pub(crate) fn causes(self) -> &'static [Self] {
        match self {
            Self::CertificateExpired => &[Self::ClockSkew],
            Self::MemberDown | Self::MemberUnreachable => &[Self::CertificateExpired],
            Self::QuorumLost | Self::NoRedundancy | Self::ReducedRedundancy => &[
                Self::CertificateExpired,
                Self::MemberDown,
                Self::MemberNotStarted,
                Self::VoterImpaired,
            ],
            Self::NoLeader | Self::LeaderChanges => {
                &[Self::HistoryConflict, Self::MemberDown, Self::SlowDisk, Self::SlowNetwork]
            }
            Self::BackupStale => &[Self::DiskFull, Self::QuorumLost, Self::NoLeader],
            Self::AutopilotWaiting => &[Self::MemberDown, Self::QuorumLost, Self::NoLeader],
            Self::VoterImpaired => &[Self::DiskFull, Self::SlowDisk, Self::SlowNetwork],
            Self::MemberLagging => &[Self::SlowDisk, Self::SlowNetwork],
            Self::SlowRequests => &[
                Self::HotPrefix,
                Self::LargeValue,
                Self::SlowDisk,
                Self::SlowNetwork,
                Self::QuorumLost,
                Self::NoLeader,
            ],
            Self::FailingRequests => &[
                Self::NoSpace,
                Self::SlowDisk,
                Self::SlowNetwork,
                Self::LimitNear,
                Self::QuorumLost,
                Self::NoLeader,
            ],
            Self::ForeignEndpoint
            | Self::HistoryConflict
            | Self::StaleV2
            | Self::ClockSkew
            | Self::MemberNotStarted
            | Self::Corrupt
            | Self::DiskFull
            | Self::CheckpointsFailing
            | Self::NoSpace
            | Self::QuotaNear
            | Self::WatchersBehind
            | Self::HotPrefix
            | Self::LargeValue
            | Self::SlowDisk
            | Self::SlowNetwork
            | Self::LimitNear
            | Self::WitnessUnusable
            | Self::LongHistory
            | Self::ForgottenLeases
            | Self::CertificateEnding
            | Self::FreeSpace
            | Self::KeptFiles
            | Self::VersionsDiffer
            | Self::LearnerReady
            | Self::TwoMembers
            | Self::OneVoter
            | Self::MigrationLimit
            | Self::AutopilotActed => &[],
        }
    }
}
