//! Bugs that are planted on purpose, to show that the checks can fail.
//!
//! Most are bugs that an etcd, a Raft library or another store once had; the number is that of the
//! issue. Only the simulator's own driver plants them, by changing what a member hears, writes or
//! says. The members are as they are, and no shipped program has a switch for it.
//!
//! Not here: where each one is planted (`simulation::planted`).

use crate::plan::Plan;
use crate::queue::{MS, SECOND};

macro_rules! sabotages {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// A planted bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Sabotage {
            $($(#[doc = $doc])+ $name,)+
        }

        impl Sabotage {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$name),+];
        }
    };
}

sabotages! {
    /// Work for the log counts as durable when it is begun (etcd 14370).
    AckBeforeSync,
    /// The disk says that it has synced, and has not (etcd 14143).
    LyingDisk,
    /// The vote is not written with the hard state.
    ForgetVote,
    /// A state that is taken over lacks one entry's effect.
    SkipEntry,
    /// Linearizable reads are answered at once.
    UnconfirmedRead,
    /// A forwarded proposal may arrive twice.
    DuplicateProposal,
    /// A new view is not published at once.
    StaleView,
    /// Renewals are answered and not made (etcd 20615).
    PhantomRenewal,
    /// Responses to watchers get lost.
    LostEvents,
    /// A vote leaves before it is durable (robustmq 2039).
    VoteBeforeSync,
    /// A vote goes to a candidate whose log lacks entries (openraft 1220).
    VoteForStaleLog,
    /// A vote of an earlier term counts in this one.
    StaleVoteCounted,
    /// An acknowledgement counts for everything that the leader has (openraft 1802).
    CommitBeyondQuorum,
    /// A follower takes entries that do not follow its own.
    UncheckedAppend,
    /// A heartbeat commits what a follower has, whether or not the leader has the same.
    UnclampedCommit,
    /// A follower drops entries that match when an old append arrives (openraft, early).
    TruncatedTail,
    /// Entries that were replaced are there again after a restart (etcd 22442).
    GhostTail,
    /// A new leader answers reads before it has committed an entry (etcd 14258, TiKV 6340).
    ReadBeforeFirstCommit,
    /// A checkpoint names an entry that it does not contain (etcd 13766).
    IndexWithoutData,
    /// A checkpoint contains an entry that it does not name (etcd 14685).
    DataWithoutIndex,
    /// The log gives up segments that no checkpoint replaces (TiKV 17383).
    LogReleasedEarly,
    /// A member that lost its disk begins again with its vote.
    Amnesia,
    /// A member takes a state that was sent in a term that is over.
    StaleSnapshot,
    /// A voter comes out of a snapshot as a learner (etcd 19557).
    VoterForgotten,
    /// Who was removed, or never was a member, is heard (etcd 13196).
    ZombieHeard,
    /// Members that do not serve the client drop the reads of its transaction (etcd 18667).
    StrippedRanges,
    /// A leader that stood still ends leases that were renewed elsewhere (etcd 15247).
    ExLeaderRevokes,
    /// A client is told that its write failed when nobody can know.
    TimeoutMeansRefused,
    /// A deletion at the compacted revision is not told to watchers (etcd 18089).
    LostTombstone,
    /// A notice of progress overtakes events (etcd 15220).
    ProgressBeforeEvents,
    /// Events are told again (etcd 15271).
    RepeatedEvents,
    /// A watcher that is behind continues with the newest event (etcd 17529).
    SlowWatcherSkips,
    /// A watcher that begins in the future is told events before that (etcd 20221).
    FutureWatch,
    /// The events of one revision come in two responses.
    SplitRevision,
    /// Apply accepts or rejects a learner by the member's own `--max-learners`.
    LocalLearnerLimit,
    /// A checkpoint belongs to any log that has its index and term.
    IndexIsIdentity,
    /// A missing checkpoint is taken for one that never existed.
    MissingMeansNew,
    /// A write that needs a corrupt value stops the member.
    CorruptValueIsFatal,
}

impl Sabotage {
    /// Returns true if the bug is planted in operator runs.
    #[must_use]
    pub fn needs_operator(self) -> bool {
        Plan::draw(0, 1).sabotaged(self).operator
    }

    /// Makes sure that the bug can matter in a run.
    pub(crate) fn provoke(self, plan: &mut Plan) {
        let Plan { network, disk, faults, limits, operator, .. } = plan;
        match self {
            Self::LocalLearnerLimit
            | Self::IndexIsIdentity
            | Self::MissingMeansNew
            | Self::CorruptValueIsFatal => *operator = true,
            Self::AckBeforeSync | Self::VoteBeforeSync => {
                disk.sync = disk.sync.max(200 * MS);
                disk.written_early = 0;
                faults.crash = Some(SECOND);
            }
            Self::ForgetVote => {
                network.late = network.late.max(100);
                faults.crash = Some(SECOND);
            }
            Self::DuplicateProposal => network.twice = network.twice.max(100),
            Self::VoteForStaleLog | Self::UncheckedAppend | Self::UnclampedCommit => {
                faults.partition = Some(2 * SECOND);
                faults.downfall = 500;
            }
            Self::StaleVoteCounted => {
                network.late = network.late.max(100);
                limits.pre_vote = false;
                faults.downfall = 800;
            }
            Self::TruncatedTail | Self::GhostTail => {
                network.twice = network.twice.max(100);
                network.late = network.late.max(50);
                faults.crash = Some(SECOND);
            }
            Self::IndexWithoutData | Self::DataWithoutIndex | Self::LogReleasedEarly => {
                faults.crash = Some(2 * SECOND);
            }
            Self::Amnesia => faults.damaged_disk = 500,
            Self::StaleSnapshot => faults.stale_state = Some(2 * SECOND),
            Self::VoterForgotten => faults.exile = Some(4 * SECOND),
            Self::ZombieHeard => faults.unknown_sender = Some(SECOND),
            Self::ExLeaderRevokes => faults.pause = Some(2 * SECOND),
            Self::LyingDisk
            | Self::SkipEntry
            | Self::UnconfirmedRead
            | Self::StaleView
            | Self::PhantomRenewal
            | Self::LostEvents
            | Self::CommitBeyondQuorum
            | Self::ReadBeforeFirstCommit
            | Self::StrippedRanges
            | Self::TimeoutMeansRefused
            | Self::LostTombstone
            | Self::ProgressBeforeEvents
            | Self::RepeatedEvents
            | Self::SlowWatcherSkips
            | Self::FutureWatch
            | Self::SplitRevision => {}
        }
    }
}
