//! The kinds of findings, in one table.

use serde::Serialize;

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

/// Whether a kind of finding is part of the verdict on a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FindingScope {
    Health,
    Detail,
}

/// The facts about one kind.
pub(crate) struct KindFacts {
    /// The default severity. A check may choose another.
    pub(crate) severity: Severity,
    pub(crate) scope: FindingScope,
    /// The kinds that can cause this one. Every cause is declared before its effects, which
    /// `order::arrange` relies on.
    pub(crate) causes: &'static [FindingKind],
}

macro_rules! kind_table {
    ($($(#[$doc:meta])+ $name:ident => $severity:ident $scope:ident [$($cause:ident),*];)+) => {
        /// The type of a finding. Findings of equal urgency are reported in declaration order.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum FindingKind {
            $($(#[$doc])+ $name,)+
        }

        impl FindingKind {
            pub(crate) fn facts(self) -> KindFacts {
                match self {
                    $(Self::$name => KindFacts {
                        severity: Severity::$severity,
                        scope: FindingScope::$scope,
                        causes: &[$(Self::$cause),*],
                    },)+
                }
            }
        }
    };
}

kind_table! {
    /// The given endpoints belong to more than one cluster.
    ForeignEndpoint => Critical Health [];
    /// Nodes with this cluster's ID have different histories, or the same member ID.
    HistoryConflict => Critical Health [];
    /// A member lacks v2 keys that etcd has dropped.
    StaleV2 => Critical Health [];
    /// The members' clocks are not synchronized.
    ClockSkew => Warning Detail [];
    /// A TLS certificate has expired.
    CertificateExpired => Critical Detail [ClockSkew];
    /// A member does not respond.
    MemberDown => Critical Health [CertificateExpired];
    /// A member is running, but this client cannot query it.
    MemberUnreachable => Warning Health [CertificateExpired];
    /// A member was added but never started.
    MemberNotStarted => Warning Health [];
    /// A member's data differs from that of the others, or a CORRUPT alarm is active.
    Corrupt => Critical Health [];
    /// A member's disk lacks space for its next writes.
    DiskFull => Critical Detail [];
    /// A member cannot write checkpoints, so its WAL grows.
    CheckpointsFailing => Warning Detail [];
    /// A member's `member/snap/db` lacks the writes of over a minute.
    DatabaseLate => Warning Detail [];
    /// The cluster rejects writes because of the quota, a full disk or failing checkpoints (a
    /// NOSPACE alarm is active).
    NoSpace => Critical Health [];
    /// An alarm other than CORRUPT and NOSPACE is active.
    UnknownAlarm => Warning Health [];
    /// The database is close to its quota.
    QuotaNear => Warning Detail [];
    /// One client causes most of a high load.
    BusyClient => Advice Detail [];
    /// A client reads its responses too slowly, or not at all.
    StalledClient => Warning Detail [];
    /// Watchers are lagging behind the current revision.
    WatchersBehind => Warning Detail [StalledClient];
    /// Most writes go to one key prefix.
    HotPrefix => Warning Detail [];
    /// Some values are larger than is advisable for etcd.
    LargeValue => Warning Detail [];
    /// WAL syncs are slow.
    SlowDisk => Warning Detail [];
    /// Two members that run have no connection to each other.
    BrokenLink => Warning Detail [CertificateExpired];
    /// The network between members has high latency or packet loss.
    SlowNetwork => Warning Detail [];
    /// A member is close to a limit on connections, open files or requests.
    LimitNear => Warning Detail [BusyClient];
    /// A voter responds, but could not take part in a failover.
    VoterImpaired => Warning Health [DiskFull, SlowDisk, BrokenLink, SlowNetwork];
    /// A learner or a read replica responds, but cannot store entries or reach the leader.
    LearnerImpaired => Warning Health [DiskFull, SlowDisk, BrokenLink, SlowNetwork];
    /// A voter cannot use the witness.
    WitnessUnusable => Warning Health [];
    /// Too many members are down for the cluster to accept writes.
    QuorumLost => Critical Health [CertificateExpired, MemberDown, MemberNotStarted, VoterImpaired];
    /// Some members have no leader.
    NoLeader => Critical Health [HistoryConflict, MemberDown, SlowDisk, BrokenLink, SlowNetwork];
    /// One more member failure would lose the quorum.
    NoRedundancy => Warning Health
        [CertificateExpired, MemberDown, MemberNotStarted, VoterImpaired];
    /// The witness lets half of the voters commit without the others.
    ReducedRedundancy => Warning Health
        [CertificateExpired, MemberDown, MemberNotStarted, VoterImpaired];
    /// Autopilot cannot make a necessary change.
    AutopilotWaiting => Warning Detail [MemberDown, LearnerImpaired, QuorumLost, NoLeader];
    /// The leader changes frequently.
    LeaderChanges => Warning Detail
        [HistoryConflict, MemberDown, SlowDisk, BrokenLink, SlowNetwork];
    /// A member's applied index is far behind the others.
    MemberLagging => Warning Detail [SlowDisk, BrokenLink, SlowNetwork];
    /// Many revisions have accumulated since the last compaction.
    LongHistory => Warning Detail [];
    /// There are more leases than keys, which suggests that clients leak leases.
    ForgottenLeases => Warning Detail [];
    /// Requests are slow.
    SlowRequests => Warning Detail
        [BusyClient, HotPrefix, LargeValue, SlowDisk, BrokenLink, SlowNetwork, QuorumLost,
         NoLeader];
    /// Requests are failing.
    FailingRequests => Warning Detail
        [NoSpace, SlowDisk, BrokenLink, SlowNetwork, LimitNear, QuorumLost, NoLeader];
    /// Continuous backups are enabled, but the latest one is too old or missing.
    BackupStale => Warning Detail [DiskFull, QuorumLost, NoLeader];
    /// A TLS certificate expires within days.
    CertificateEnding => Warning Detail [];
    /// Much of the database file is unused and could be reclaimed by defragmentation.
    FreeSpace => Advice Detail [];
    /// A member has kept replaced files, which only the operator deletes.
    KeptFiles => Advice Detail [];
    /// Members run different versions.
    VersionsDiffer => Advice Detail [];
    /// The cluster keeps the version of the etcd that it ran before, so that etcd can return.
    VersionHeld => Advice Detail [];
    /// A learner has caught up and can be promoted.
    LearnerReady => Advice Detail [];
    /// The cluster has two voters, so a failure of either one loses the quorum.
    TwoMembers => Advice Detail [];
    /// A cluster that was recovered, restored or migrated has a single voter.
    OneVoter => Advice Detail [];
    /// An etcd member is near a limit that only quoin has.
    MigrationLimit => Advice Detail [];
    /// Autopilot has recently changed the membership or the leader.
    AutopilotActed => Advice Detail [];
}
