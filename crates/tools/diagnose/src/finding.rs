//! One thing that is wrong, with the reasons to think so and what mends it.

use serde::Serialize;

/// Something that is wrong, or could be better.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// What kind of fault it is; programs look at this one.
    pub kind: Kind,
    /// How soon somebody must act.
    pub severity: Severity,
    /// What is wrong, in a few words.
    pub what: String,
    /// What was seen.
    pub why: Vec<String>,
    /// What mends it, in this order.
    pub mend: Vec<Step>,
    /// Findings that this one probably follows from.
    pub follows_from: Vec<Kind>,
}

impl Finding {
    pub(crate) fn new(kind: Kind, what: impl Into<String>, why: Vec<String>) -> Self {
        let (severity, what) = (kind.severity(), what.into());
        Self { kind, severity, what, why, mend: Vec::new(), follows_from: Vec::new() }
    }

    /// Adds a command that helps; an empty one if only the note does.
    pub(crate) fn mend(mut self, command: impl Into<String>, note: impl Into<String>) -> Self {
        self.mend.push(Step { command: command.into(), note: note.into() });
        self
    }
}

/// A step towards a cluster that is well.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Step {
    /// A command line; empty if there is none for it.
    pub command: String,
    /// What it is good for, or where to run it.
    pub note: String,
}

/// How soon somebody must act.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Nobody must.
    Advice,
    /// Before it gets worse.
    Warning,
    /// Now.
    Critical,
}

/// The kinds of findings. Where two are as urgent as each other, the earlier one comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// Endpoints of more than one cluster were given.
    ForeignEndpoint,
    /// Clocks differ.
    ClockSkew,
    /// A certificate is not valid any more.
    CertificateExpired,
    /// A member does not answer.
    MemberDown,
    /// A member lives, but cannot be asked from here.
    MemberUnreachable,
    /// A member was added and never came.
    MemberNotStarted,
    /// Members have different data.
    Corrupt,
    /// A member's disk has no room for what it must write next.
    DiskFull,
    /// The database has reached its quota, and the cluster refuses writes.
    NoSpace,
    /// It soon will.
    QuotaNear,
    /// Watchers have not got what happened.
    WatchersBehind,
    /// Most writes go to one place.
    HotPrefix,
    /// Values are too large for a store of this kind.
    LargeValue,
    /// Syncs of the log take long.
    SlowDisk,
    /// Messages between members take long, or get lost.
    SlowNetwork,
    /// A member has nearly all connections or files that it may have.
    LimitNear,
    /// So many members are down that nothing can be written.
    QuorumLost,
    /// Members know no leader.
    NoLeader,
    /// No further member may fail.
    NoRedundancy,
    /// The leader changes often.
    LeaderChanges,
    /// A member is far from the newest state.
    MemberLagging,
    /// Much history is kept that nobody has compacted.
    LongHistory,
    /// There are more leases than keys.
    ForgottenLeases,
    /// Requests take long.
    SlowRequests,
    /// Requests fail.
    FailingRequests,
    /// Backups are turned on, but the newest one is too old.
    BackupStale,
    /// A certificate ends within days.
    CertificateEnding,
    /// Much of the database's file is free.
    FreeSpace,
    /// Members run different versions.
    VersionsDiffer,
    /// A learner has caught up.
    LearnerReady,
    /// Two members are worse than one.
    TwoMembers,
}

impl Kind {
    fn severity(self) -> Severity {
        match self {
            Self::ForeignEndpoint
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
            | Self::QuotaNear
            | Self::WatchersBehind
            | Self::HotPrefix
            | Self::LargeValue
            | Self::SlowDisk
            | Self::SlowNetwork
            | Self::LimitNear
            | Self::NoRedundancy
            | Self::LeaderChanges
            | Self::MemberLagging
            | Self::LongHistory
            | Self::ForgottenLeases
            | Self::SlowRequests
            | Self::FailingRequests
            | Self::BackupStale
            | Self::CertificateEnding => Severity::Warning,
            Self::FreeSpace | Self::VersionsDiffer | Self::LearnerReady | Self::TwoMembers => {
                Severity::Advice
            }
        }
    }

    /// Returns what brings this about. Each stands earlier in the list of kinds.
    pub(crate) fn causes(self) -> &'static [Self] {
        match self {
            Self::CertificateExpired => &[Self::ClockSkew],
            Self::MemberDown | Self::MemberUnreachable => &[Self::CertificateExpired],
            Self::QuorumLost | Self::NoRedundancy => {
                &[Self::CertificateExpired, Self::MemberDown, Self::MemberNotStarted]
            }
            Self::NoLeader | Self::LeaderChanges => {
                &[Self::MemberDown, Self::SlowDisk, Self::SlowNetwork]
            }
            Self::BackupStale => &[Self::DiskFull, Self::QuorumLost, Self::NoLeader],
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
            | Self::ClockSkew
            | Self::MemberNotStarted
            | Self::Corrupt
            | Self::DiskFull
            | Self::NoSpace
            | Self::QuotaNear
            | Self::WatchersBehind
            | Self::HotPrefix
            | Self::LargeValue
            | Self::SlowDisk
            | Self::SlowNetwork
            | Self::LimitNear
            | Self::LongHistory
            | Self::ForgottenLeases
            | Self::CertificateEnding
            | Self::FreeSpace
            | Self::VersionsDiffer
            | Self::LearnerReady
            | Self::TwoMembers => &[],
        }
    }
}
