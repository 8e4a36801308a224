//! Coverage counters for the faults injected and the code paths reached in a run.
//!
//! A passing suite proves little unless it reached these cases, so the suite also checks the
//! totals.

use std::fmt;
use std::ops::AddAssign;

use quoin_vfs::ThresholdCounts;

macro_rules! marks {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// A fault or code path that a run can reach.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Mark {
            $($(#[doc = $doc])+ $name,)+
        }

        impl Mark {
            /// All coverage points.
            pub const ALL: &[Self] = &[$(Self::$name),+];
        }
    };
}

marks! {
    /// A member crashed between two steps.
    Crash,
    /// All members crashed at once.
    CrashAll,
    /// A member crashed in the middle of a disk write.
    CrashInWrite,
    /// A member crashed between two pages of one write call.
    CrashBetweenPages,
    /// A member crashed right after storing a leader's snapshot.
    CrashAtSnapshot,
    /// A member crashed after it had applied more than it had synced.
    CrashAheadOfLog,
    /// The same in an operator run.
    SiteLostUnsynced,
    /// The same in a run of forks.
    ForkLostUnsynced,
    /// A leader handed over to a voter that reaches more voters.
    LeaderOutreached,
    /// A stranded member returned a read to its client.
    ReadReturned,
    /// A member crashed during recovery.
    CrashInRecovery,
    /// A member crashed while it read values for a snapshot or a checker.
    CrashInRead,
    /// A member crashed while a snapshot waited for its paused process.
    CrashBeforeSnapshot,
    /// A member whose rebuild was interrupted started with a term and no entry.
    RebuildHasOnlyTerm,
    /// A periodic task woke a member that needed no ticks.
    IdleMemberWoken,
    /// A crash preserved only synced data.
    KeptSynced,
    /// A kill preserved all written data, without making it durable.
    KeptAll,
    /// A crash preserved some of the unsynced sectors.
    KeptSubset,
    /// A member truncated a torn write at the end of its log.
    TornWrite,
    /// A member started from a checkpoint.
    CheckpointRestored,
    /// A member crashed after logging a leader's snapshot but before adopting it as a checkpoint.
    CrashAtAdoption,
    /// Recovery finished installing a snapshot that the log had recorded.
    AdoptedAtStart,
    /// Recovery removed a snapshot that the log had not recorded.
    DiscardedAtStart,
    /// A member rejected a message from a non-member.
    NonMemberRejected,
    /// A member rejected a malformed proposal.
    BadProposalRejected,
    /// A learner was added.
    LearnerAdded,
    /// A learner was rejected because the cluster had reached its learner limit.
    LearnerRejected,
    /// A learner was promoted to voter.
    LearnerPromoted,
    /// A voter was added to the running cluster.
    VoterAdded,
    /// The only member of a cluster served a linearizable read without a read index.
    SoleMemberRead,
    /// A member was removed.
    MemberRemoved,
    /// A member confirmed that an unknown sender belongs to the cluster.
    SenderConfirmed,
    /// A temporary file of a running member was deleted.
    TemporaryFileDeleted,
    /// The last WAL segment of a running member was deleted.
    LogTailDeleted,
    /// A directory of a running member was moved away.
    DirectoryMoved,
    /// A directory of a running member was moved away, and another took its place.
    DirectoryReplaced,
    /// A member refused to start without its log.
    LostLogRefused,
    /// Recovery, or the scrub after it, detected a misdirected write.
    MisdirectedFound,
    /// A misdirected write hit no data that was needed.
    MisdirectedHarmless,
    /// A member found its disk corrupt and started rebuilding from an empty one.
    CorruptDisk,
    /// A rebuilding member regained its log.
    Rebuilt,
    /// A received snapshot was discarded because it was stale or forged.
    SnapshotStale,
    /// A member wrote a checkpoint.
    CheckpointWritten,
    /// A checkpoint had a compressed record.
    CompressedRecord,
    /// A checkpoint had a value file.
    ValueFile,
    /// A checkpoint had a key file.
    KeyFile,
    /// A checkpoint had several key files.
    IncrementalKeyFile,
    /// A member was notified that its WAL sealed a segment.
    LogSealed,
    /// A defragmentation replaced all segments, and released the WAL.
    Erased,
    /// Writing a checkpoint or a received snapshot failed, and the member kept running.
    FileFailed,
    /// The network was partitioned into two groups.
    PartitionSplit,
    /// Messages were lost in one direction only.
    PartitionOneWay,
    /// The leader was isolated.
    PartitionLeader,
    /// A member was isolated for a long time.
    LongIsolation,
    /// A leader was crashed, paused or isolated soon after its election.
    NewLeaderFault,
    /// A link flapped.
    Flapping,
    /// A message was dropped by a partition.
    MessageCut,
    /// A message was dropped at random.
    MessageLost,
    /// A message was duplicated.
    MessageDuplicated,
    /// A proposal was delivered, its response was lost, and it was not resent.
    DeliveredWithoutResponse,
    /// Two messages on a link were reordered.
    MessageReordered,
    /// A message arrived very late.
    MessageLate,
    /// A member's process was paused.
    Pause,
    /// A disk was slow for a while.
    SlowDisk,
    /// A member's clock jumped forward or backward.
    ClockJump,
    /// A disk hung for many election timeouts.
    HungDisk,
    /// A leader with a hung disk stepped down as required.
    HungLeaderSteppedDown,
    /// Several batches of log work shared a sync.
    SharedSync,
    /// A WAL segment was preallocated.
    SpareSegment,
    /// A member hashed its state for comparison with other members.
    StateHashed,
    /// A leadership transfer was requested.
    Transfer,
    /// A member was forced to campaign.
    Campaign,
    /// A member became leader.
    LeaderElected,
    /// A member's unsynced or uncommitted entries were replaced by a leader's.
    EntriesReplaced,
    /// A leader sent a snapshot to a follower.
    SnapshotSent,
    /// A snapshot transfer was lost or interrupted.
    SnapshotInterrupted,
    /// A follower stored a snapshot that came as a database.
    DatabaseReceived,
    /// A follower stored a state transfer that arrived in one attempt.
    TransferReceived,
    /// A follower stored a state transfer that resumed an interrupted one.
    TransferResumed,
    /// A follower caught up after receiving a snapshot.
    CaughtUp,
    /// A follower installed a leader's snapshot.
    SnapshotInstalled,
    /// A leader read entries from its WAL for a lagging follower.
    Backfilled,
    /// A backfill failed because the entries were missing or too many.
    BackfillFailed,
    /// A write received a response.
    WriteCompleted,
    /// A write received an error response.
    WriteFailed,
    /// A write was committed although its client received no response.
    UnknownCommitted,
    /// A write received no response and was never committed.
    UnknownLost,
    /// A write failed before it was proposed.
    NeverProposed,
    /// A linearizable read received a response.
    ReadCompleted,
    /// A linearizable read completed after its first read index round was abandoned.
    ReadRetried,
    /// A member had evidence that its leader was down.
    LeaderReportedDown,
    /// A write was proposed again because its leader failed.
    WriteRetried,
    /// A write whose client had left was dropped without being proposed.
    AbandonedWriteDropped,
    /// A follower fed entries to a read replica.
    ReplicaFed,
    /// A linearizable member list was served.
    MembersListed,
    /// Alarms were listed while one was active.
    AlarmListed,
    /// A write was rejected because of an alarm.
    AlarmRejected,
    /// Apply read a value from disk to evaluate a comparison.
    ApplyRead,
    /// A serializable read returned an older state than a linearizable one would have.
    StaleRead,
    /// The comparison of a transaction failed.
    TxnFailed,
    /// Old revisions were compacted.
    Compacted,
    /// A client revoked a lease.
    LeaseRevoked,
    /// The leader expired a lease.
    LeaseExpired,
    /// A lease was renewed.
    LeaseRenewed,
    /// A lease request reached a member that was not the leader.
    LeaseOnFollower,
    /// A lease's remaining TTL was checkpointed to the log.
    LeaseCheckpointed,
    /// A lease checkpoint was cleared because the lease was renewed.
    LeaseCleared,
    /// A v2 request modified the store.
    V2Changed,
    /// A v2 request returned an error.
    V2Failed,
    /// A v2 key or directory expired.
    V2Expired,
    /// A watcher received events.
    WatchEvent,
    /// A watcher resumed on a new stream.
    WatchResumed,
    /// A watcher resumed on a member that was behind the watcher's revision.
    WatchAhead,
    /// A watcher fell behind because its client did not read.
    WatchBehind,
    /// A watcher was canceled because its revision had been compacted.
    WatchCompacted,
    /// A watch client received a progress notification.
    WatchProgress,
    /// The operator restarted members with different options.
    Reconfigured,
    /// The operator exported members to etcd's format and imported them again.
    Exported,
    /// etcd ran on the members' data directories.
    EtcdServed,
    /// Members started on etcd's files with quoin's files from an earlier import still present.
    SecondTakeover,
    /// The operator rolled all data directories back to a backup.
    RolledBack,
    /// The operator restored a snapshot.
    Restored,
    /// The operator forced a new cluster.
    Forced,
    /// The operator added a member.
    Grown,
    /// The operator edited a value file.
    ValueFileEdited,
    /// The operator edited a file that was both a value file and a WAL segment.
    LinkedFileEdited,
    /// The operator edited a key file.
    KeyFileEdited,
    /// A member started on edited files without losing anything.
    EditSurvived,
    /// A member refused to start on edited files.
    EditRefused,
    /// A member that had refused to start came up after the edit was undone.
    EditUndone,
    /// A member that had refused to start was rebuilt from its peers.
    RebuiltAfterEdit,
    /// An edit produced the valid directory of an older, different or new member.
    EditUndetectable,
    /// A member ran with a corrupt value.
    CorruptValue,
    /// Keys were salvaged from corrupt files.
    Salvaged,
    /// A member started on a short log, because a quorum needed it.
    ShortLogNeeded,
    /// The same, while another voter responded with a hung disk.
    ShortLogBesideHungDisk,
    /// A member started on a short log after the others had elected a leader without it.
    ShortLogSpared,
    /// A running member replaced a corrupt key file.
    KeyFileRepaired,
    /// A member with peers started with `--force-new-cluster` left set.
    ForceFlagLeft,
    /// The transport rejected a message of another history.
    OtherHistoryRejected,
    /// A copy of a running member found its original.
    TwinIsolated,
    /// An emptied, restored or reverted member conceded to a working cluster.
    OutsiderConceded,
    /// A member exited because a forced one had removed it.
    SupersededExited,
    /// A member exited because the side that it had conceded to had stopped.
    OutsiderExited,
    /// A leader with a differing state transferred the leadership.
    FaultyLeaderReplaced,
    /// An emptied member discarded the history that it had founded.
    EmptiedMemberRejoined,
    /// A member was rebuilt because it was blank or had a stale v2 store.
    RebuiltAmongForks,
    /// A leader gave the history to members that knew none.
    HistoryAdopted,
    /// A follower that had lost acknowledged entries rejected the lowest possible probe.
    ProbeRejectedAtMatch,
    /// An entry was committed by half of the voters.
    HalfCommitted,
    /// A first witness was rejected, because a voter lacked entries.
    WitnessAwaitsVoter,
    /// The witness voted for a candidate.
    WitnessVoted,
    /// A write to the witness lost a race.
    WitnessSwapFailed,
    /// The witness lost its records.
    WitnessDeleted,
    /// A record of the witness was replaced by an older version.
    WitnessRolledBack,
    /// A member withdrew from service, because its disk was nearly full.
    WithdrawnForSpace,
    /// A member withdrew from service, because its checkpoints kept failing.
    WithdrawnForCheckpoints,
    /// A member withdrew from service, because it could apply no more ahead of its disk.
    WithdrawnForStall,
    /// The voters with space were no quorum.
    QuorumLacksSpace,
    /// The cluster kept writing while the disks of a minority were full.
    WroteWithoutMinority,
    /// The WAL had used up its reserve.
    LogWaitedForSpace,
    /// `member/snap/db` was compared with the model after a crash.
    DatabaseChecked,
    /// That file dropped a part of its compacted records.
    DatabaseSwept,
    /// That file did not fit.
    DatabaseWaitedForSpace,
    /// A checkpoint failed for lack of space.
    CheckpointDoesNotFit,
    /// A leader's snapshot was rejected for lack of space.
    SnapshotDoesNotFit,
    /// A corrupt member kept its files for lack of space.
    RebuildDoesNotFit,
    /// All members freed their dead bytes on full disks.
    DeadBytesFreed,
    /// A crash interrupted an import on a finite disk.
    ImportInterrupted,
}

/// Hit counts for all coverage points.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage {
    counts: Vec<u64>,
    thresholds: ThresholdCounts,
}

impl Default for Coverage {
    fn default() -> Self {
        Self { counts: vec![0; Mark::ALL.len()], thresholds: ThresholdCounts::new() }
    }
}

impl Coverage {
    pub(crate) fn hit(&mut self, point: Mark) {
        self.counts[point as usize] += 1;
    }

    pub(crate) fn add_thresholds(&mut self, reached: &ThresholdCounts) {
        for (name, count) in reached {
            *self.thresholds.entry(name).or_default() += count;
        }
    }

    /// Returns how many times `point` was hit.
    #[must_use]
    pub fn count(&self, point: Mark) -> u64 {
        self.counts[point as usize]
    }

    /// Returns the coverage points that were never hit.
    #[must_use]
    pub fn missing(&self) -> Vec<Mark> {
        Mark::ALL.iter().copied().filter(|&point| self.count(point) == 0).collect()
    }

    /// Returns the thresholds that were compared with some amount, but never reached.
    #[must_use]
    pub fn missing_thresholds(&self) -> Vec<&'static str> {
        let missing = self.thresholds.iter().filter(|(_, count)| **count == 0);
        missing.map(|(name, _)| *name).collect()
    }
}

impl AddAssign<&Self> for Coverage {
    fn add_assign(&mut self, other: &Self) {
        for (sum, count) in self.counts.iter_mut().zip(&other.counts) {
            *sum += count;
        }
        self.add_thresholds(&other.thresholds);
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for &point in Mark::ALL {
            writeln!(f, "{:>10} {point:?}", self.count(point))?;
        }
        for (name, count) in &self.thresholds {
            writeln!(f, "{count:>10} {name}")?;
        }
        Ok(())
    }
}
