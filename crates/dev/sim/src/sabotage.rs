//! Deliberately planted bugs, which prove that the checks can fail.
//!
//! Most reproduce a past bug in etcd, a Raft library or another store, identified by that project's
//! issue number. The simulator plants them by altering what a member receives, writes or sends (see
//! `simulation::planted`). The node code is unchanged, and no shipped binary can enable them.

use crate::kind::RunKind;
use crate::plan::{FaultPlan, Plan, SpacePlan};
use crate::queue::{MS, SECOND, Time};

macro_rules! sabotages {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// A planted bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Sabotage {
            $($(#[doc = $doc])+ $name,)+
        }

        impl Sabotage {
            /// All planted bugs.
            pub const ALL: &[Self] = &[$(Self::$name),+];
        }
    };
}

sabotages! {
    /// Log work is treated as durable as soon as its write starts (etcd 14370).
    AckBeforeSync,
    /// The leader takes a follower's receipt for an acknowledgment, although it precedes the sync.
    ReceiptIsAck,
    /// A checkpoint does not wait until the log has its entries.
    CheckpointAheadOfLog,
    /// The disk reports a successful sync without syncing (etcd 14143).
    LyingDisk,
    /// A batch of the WAL is written in several calls, which end inside a sector.
    LogWrittenInPieces,
    /// The hard state is persisted without the vote.
    ForgetVote,
    /// An installed snapshot lacks the effect of one entry.
    SkipEntry,
    /// Linearizable reads are served without confirming the read index.
    UnconfirmedRead,
    /// A leader confirms a follower's read at once, although the two are not a majority.
    MinorityConfirmsRead,
    /// The first member still reads without a read index after others have joined.
    StaysSoleMember,
    /// The transport resends a proposal whose response was lost.
    ProposalResent,
    /// A member retries a write although its client has left.
    AbandonedWriteRetried,
    /// A new view is sometimes not published to readers.
    StaleView,
    /// Lease renewals are acknowledged but not performed (etcd 20615).
    PhantomRenewal,
    /// Watch responses are dropped.
    LostEvents,
    /// A vote is sent before it is durable (robustmq 2039).
    VoteBeforeSync,
    /// A vote is granted to a candidate whose log is not up to date (openraft 1220).
    VoteForStaleLog,
    /// A vote from an earlier term is counted in the current one.
    StaleVoteCounted,
    /// The leader treats an append response as acknowledging its entire log (openraft 1802).
    CommitBeyondQuorum,
    /// A follower appends entries without checking that the preceding entry matches.
    UncheckedAppend,
    /// A heartbeat commits a follower's entries even if they differ from the leader's.
    UnclampedCommit,
    /// A delayed append makes a follower truncate matching entries (early openraft).
    TruncatedTail,
    /// Overwritten entries reappear after a restart (etcd 22442).
    GhostTail,
    /// A new leader serves reads before committing an entry in its term (etcd 14258, TiKV 6340).
    ReadBeforeFirstCommit,
    /// A checkpoint's applied index covers an entry whose effect is missing (etcd 13766).
    IndexWithoutData,
    /// A checkpoint contains the effect of an entry beyond its applied index (etcd 14685).
    DataWithoutIndex,
    /// WAL segments are released before a checkpoint covers them (TiKV 17383).
    LogReleasedEarly,
    /// Released WAL segments are zeroed for reuse, although some are also value files.
    ValueFileRecycled,
    /// An incremental key file is not durable when its checkpoint is.
    KeyFileUnsynced,
    /// A checkpoint that a crash left without its WAL record never gets one.
    CheckpointUnrecorded,
    /// A running member opens its files by path, even in a directory that replaced its own.
    PathBasedAccess,
    /// A member syncs and acknowledges entries in a WAL segment that was deleted.
    AckToDeletedFile,
    /// A member that lost its disk restarts as a new member and may vote immediately.
    Amnesia,
    /// A member installs a snapshot from a past term.
    StaleSnapshot,
    /// Installing a snapshot turns a voter into a learner (etcd 19557).
    VoterForgotten,
    /// Messages from removed members or non-members are accepted (etcd 13196).
    ZombieHeard,
    /// Members other than the one serving the client skip a transaction's reads (etcd 18667).
    StrippedRanges,
    /// A deposed leader resumes after a pause and revokes leases renewed elsewhere (etcd 15247).
    ExLeaderRevokes,
    /// A write with an unknown outcome is reported to the client as definitely failed.
    TimeoutMeansRefused,
    /// Watchers miss a delete event at the compacted revision (etcd 18089).
    LostTombstone,
    /// A progress notification is sent ahead of earlier events (etcd 15220).
    ProgressBeforeEvents,
    /// Watch events are delivered twice (etcd 15271).
    RepeatedEvents,
    /// A slow watcher skips ahead to the newest event (etcd 17529).
    SlowWatcherSkips,
    /// A watcher with a future start revision receives earlier events (etcd 20221).
    FutureWatch,
    /// The events of one revision are split across two responses.
    SplitRevision,
    /// Apply accepts or rejects a learner based on the member's own `--max-learners`.
    LocalLearnerLimit,
    /// Recovery pairs a checkpoint with any log that contains its index and term.
    IndexIsIdentity,
    /// Recovery treats a missing checkpoint as if it had never existed.
    MissingMeansNew,
    /// A write that needs a corrupt value stops the member.
    CorruptValueIsFatal,
    /// A running member keeps the corrupt index file that its scrub found.
    IndexNotRepaired,
    /// A member with corrupt values releases WAL segments, which may have the only intact copy.
    LogNotPinned,
    /// A member whose log has lost its end starts without waiting for the other voters.
    ShortLogVotesAtOnce,
    /// Such a member waits forever for a voter that may be intact.
    ShortLogWaitsForever,
    /// The leader raises the cluster version further than a downgrade can lower it.
    VersionRisesUnasked,
    /// The permission to found a cluster is in the configuration, so it survives the data.
    PermissionIsConfigured,
    /// The transport checks only the cluster ID.
    HistoryIsNotChecked,
    /// Restores of one snapshot share a history, even if they never meet.
    OriginIsIdentity,
    /// Members compare their hashes with any node that has the cluster ID.
    ForkIsCompared,
    /// A snapshot from etcd replaces the v2 store.
    EtcdErasesV2,
    /// The comparison of states omits the v2 store.
    V2IsNotCompared,
    /// A member serves although a working cluster with other members dials it.
    OutsiderServes,
    /// Only a history ID shows that a member is an outsider, so an old copy of it is none.
    MembersAreNotCompared,
    /// Members that a forced member has removed elect a leader.
    FormerMembersServe,
    /// A member keeps conceding to a side that has stopped.
    OutsiderNeverExits,
    /// A node that does not respond counts as stopped.
    SilenceIsStop,
    /// A member discards the history that it has founded, however much data that has.
    MemberInUseRejoins,
    /// A leader whose state differs from that of a majority keeps the leadership.
    DivergedMemberLeads,
    /// An emptied member keeps the history that it has founded.
    EmptiedMemberStaysOut,
    /// A member discards its history although it had data at its start.
    MemberWithDataRejoins,
    /// A member serves although its state differs from that of a majority.
    DivergedMemberServes,
    /// The states from etcd are compared without their key names and values.
    ValuesAreNotCompared,
    /// An emptied member with `--initial-cluster-state=existing` votes at once.
    EmptiedMemberVotes,
    /// `--force-new-cluster` is ignored whenever the last start had it too.
    ForceActsOnce,
    /// `--force-new-cluster` acts at every start.
    ForceActsAlways,
    /// A leader resumes a state transfer although a compaction may have dropped a tombstone.
    ResumeAfterCompaction,
    /// A fenced proposal is accepted in a later term, although its sender proposes it again.
    FenceIgnored,
    /// A follower feeds a read replica entries that are not committed.
    UncommittedFeed,
    /// The witness votes for a member that a grant excludes.
    WitnessIgnoresGrant,
    /// A request that did not reach the witness counts as accepted.
    WitnessTimeoutIsSuccess,
    /// A delayed release removes a later grant of the same term.
    WitnessIgnoresSerial,
    /// A missing record is treated as a new one.
    WitnessRecordRecreated,
    /// The witness's store ignores the condition of a write.
    WitnessBlindWrite,
    /// A record with a grant or a vote is restored from a backup.
    WitnessGrantRolledBack,
    /// Garbage collection copies as many segments as it likes, whatever the free space.
    CollectionUnbudgeted,
    /// A corrupt member is rebuilt although a second copy of its data does not fit.
    RebuildWithoutSpace,
    /// A start keeps the files of an interrupted import.
    ImportLeftoversKept,
    /// A member accepts writes while its checkpoints keep failing.
    FailingCheckpointsIgnored,
    /// Only the number of entries triggers a checkpoint, not their size.
    LogBytesUncounted,
    /// One full disk makes the followers reject writes.
    OneDiskStopsWrites,
    /// The leader keeps sending entries to a follower whose disk is full.
    FullDiskUnreported,
    /// `member/snap/db` does not wait until the log has its entries.
    DatabaseAheadOfLog,
    /// The WAL records a checkpoint before that file has its entries.
    RecordAheadOfDatabase,
    /// A follower asks for the leadership whenever it gets a pre-vote request, without a poll.
    PreVoteMovesLeader,
    /// A follower never reports its reach.
    ReachUnreported,
    /// A leader that receives nothing does not step down.
    DeafLeaderStays,
}

/// The pattern of the bugs that are planted in runs of forks.
macro_rules! bug_of_forks {
    () => {
        Sabotage::PermissionIsConfigured
            | Sabotage::HistoryIsNotChecked
            | Sabotage::OriginIsIdentity
            | Sabotage::ForkIsCompared
            | Sabotage::EtcdErasesV2
            | Sabotage::OutsiderServes
            | Sabotage::MembersAreNotCompared
            | Sabotage::FormerMembersServe
            | Sabotage::OutsiderNeverExits
            | Sabotage::SilenceIsStop
            | Sabotage::MemberInUseRejoins
            | Sabotage::DivergedMemberLeads
            | Sabotage::EmptiedMemberStaysOut
            | Sabotage::MemberWithDataRejoins
            | Sabotage::DivergedMemberServes
            | Sabotage::ValuesAreNotCompared
            | Sabotage::EmptiedMemberVotes
            | Sabotage::ForceActsOnce
            | Sabotage::ForceActsAlways
            | Sabotage::V2IsNotCompared
    };
}

impl Sabotage {
    /// Returns true if the bug is planted in operator runs.
    #[must_use]
    pub fn needs_operator(self) -> bool {
        Plan::draw(0, 1).sabotaged(self).kind.has_operator()
    }

    /// Returns true if the bug is planted in runs with finite disks.
    #[must_use]
    pub fn needs_finite_disk(self) -> bool {
        Plan::draw(0, 1).sabotaged(self).has_finite_disk()
    }

    /// Adjusts `plan` so that this bug can be triggered.
    pub(crate) fn provoke(self, plan: &mut Plan) {
        let Plan { network, faults, load, kind, .. } = plan;
        match self {
            Self::LocalLearnerLimit
            | Self::IndexIsIdentity
            | Self::MissingMeansNew
            | Self::CorruptValueIsFatal
            | Self::IndexNotRepaired
            | Self::LogNotPinned
            | Self::ShortLogVotesAtOnce
            | Self::ShortLogWaitsForever
            | Self::VersionRisesUnasked => *kind = RunKind::Operator,
            bug_of_forks!() => *kind = RunKind::Forks,
            Self::AckBeforeSync | Self::VoteBeforeSync => crash_during_syncs(plan),
            Self::ReceiptIsAck | Self::CheckpointAheadOfLog => crash_during_syncs(plan),
            Self::LogWrittenInPieces => faults.crash_in_write = Some(SECOND),
            Self::ForgetVote => crash_with_late_messages(plan),
            Self::ProposalResent => network.broken = network.broken.max(100),
            Self::VoteForStaleLog | Self::UncheckedAppend | Self::UnclampedCommit => {
                faults.partition = Some(2 * SECOND);
                faults.new_leader_fault = 500;
            }
            Self::StaleVoteCounted => delay_votes(plan),
            Self::TruncatedTail | Self::GhostTail => delay_and_crash(plan),
            Self::IndexWithoutData | Self::DataWithoutIndex => faults.crash = Some(2 * SECOND),
            Self::LogReleasedEarly => faults.crash = Some(2 * SECOND),
            Self::ValueFileRecycled => load.large_values = 800,
            Self::KeyFileUnsynced | Self::CheckpointUnrecorded => faults.crash = Some(SECOND),
            Self::PathBasedAccess | Self::AckToDeletedFile => edit_files_and_crash(plan),
            Self::Amnesia => faults.corrupt_disk = 500,
            Self::StaleSnapshot => faults.stale_snapshot = Some(2 * SECOND),
            Self::VoterForgotten => faults.long_isolation = Some(4 * SECOND),
            Self::ResumeAfterCompaction => truncate_snapshots(plan),
            Self::MinorityConfirmsRead => *faults = only_partitions(),
            Self::AbandonedWriteRetried => leave_during_elections(plan),
            Self::FenceIgnored => faults.transfer = Some(SECOND),
            Self::UncommittedFeed | Self::StaysSoleMember => change_members_often(faults),
            Self::WitnessIgnoresSerial | Self::WitnessBlindWrite => delay_witness(plan),
            Self::WitnessIgnoresGrant
            | Self::WitnessTimeoutIsSuccess
            | Self::WitnessRecordRecreated
            | Self::WitnessGrantRolledBack => disturb_witness(plan, SECOND),
            Self::CollectionUnbudgeted => store_many_segments(plan),
            Self::RebuildWithoutSpace
            | Self::ImportLeftoversKept
            | Self::OneDiskStopsWrites
            | Self::RecordAheadOfDatabase
            | Self::FullDiskUnreported => limit_disks(plan),
            Self::DatabaseAheadOfLog => slow_down_finite_disks(plan),
            Self::FailingCheckpointsIgnored => break_checkpoints(plan),
            Self::LogBytesUncounted => grow_log_quickly(plan),
            Self::PreVoteMovesLeader | Self::ReachUnreported | Self::DeafLeaderStays => cut(plan),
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

fn cut(plan: &mut Plan) {
    *plan = plan.clone().with_broken_links();
}

fn crash_during_syncs(plan: &mut Plan) {
    plan.disk.sync = plan.disk.sync.max(200 * MS);
    plan.disk.written_early = 0;
    plan.faults.crash = Some(SECOND);
}

fn edit_files_and_crash(plan: &mut Plan) {
    plan.faults.crash = Some(2 * SECOND);
    *plan = plan.clone().with_file_edits();
}

fn crash_with_late_messages(plan: &mut Plan) {
    plan.network.late = plan.network.late.max(100);
    plan.faults.crash = Some(SECOND);
}

fn delay_votes(plan: &mut Plan) {
    plan.network.late = plan.network.late.max(100);
    plan.limits.pre_vote = false;
    plan.faults.new_leader_fault = 800;
}

fn change_members_often(faults: &mut FaultPlan) {
    (faults.change_members, faults.learner) = (Some(SECOND / 2), None);
    faults.partition = Some(2 * SECOND);
}

fn limit_disks(plan: &mut Plan) {
    *plan = plan.clone().with_finite_disk();
}

fn slow_down_finite_disks(plan: &mut Plan) {
    limit_disks(plan);
    plan.faults.slow_disk = Some(SECOND);
}

fn break_checkpoints(plan: &mut Plan) {
    grow_log_quickly(plan);
    plan.faults.broken_checkpoints = Some(SECOND);
}

fn grow_log_quickly(plan: &mut Plan) {
    limit_disks(plan);
    plan.faults = FaultPlan::default();
    plan.duration = 30 * SECOND;
    plan.load.clients = 6;
    plan.load.think_time = 5 * MS;
    plan.network.delay = MS;
    plan.network.lost = 0;
    plan.network.late = 0;
    plan.settings.iter_mut().for_each(|settings| settings.snapshot_count = 100_000);
}

/// Stores more live records than the WAL and its spare segment can free space for.
fn store_many_segments(plan: &mut Plan) {
    grow_log_quickly(plan);
    plan.duration = 10 * SECOND;
    plan.disk.spare = 0;
    plan.set_quota(24 * SpacePlan::SEGMENT_BYTES, 1);
    // A shrinking database would free that space.
    let space = plan.space.as_mut().expect("the disks are finite");
    space.has_database = false;
    space.volume_bytes = space.documented_bytes();
}

fn delay_and_crash(plan: &mut Plan) {
    plan.network.broken = plan.network.broken.max(100);
    plan.network.late = plan.network.late.max(50);
    plan.faults.crash = Some(SECOND);
}

fn only_partitions() -> FaultPlan {
    FaultPlan { partition: Some(2 * SECOND), ..FaultPlan::default() }
}

fn leave_during_elections(plan: &mut Plan) {
    plan.load.request_timeout = 500 * MS;
    plan.faults.partition = Some(2 * SECOND);
}

fn truncate_snapshots(plan: &mut Plan) {
    (plan.network.snapshot_truncated, plan.faults.long_isolation) = (500, Some(4 * SECOND));
}

fn disturb_witness(plan: &mut Plan, interval: Time) {
    (plan.faults.partition, plan.faults.witness) = (Some(2 * SECOND), Some(interval));
}

fn delay_witness(plan: &mut Plan) {
    let network = &mut plan.network;
    (network.late, network.lateness, network.reorders) = (150, 3 * SECOND, true);
    network.broken = 300;
    disturb_witness(plan, 10 * SECOND);
}
