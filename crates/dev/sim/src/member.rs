//! A simulated machine: a disk that survives crashes, and the process that runs on it.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quoin_datadir::budget::{Budget, Pressure};
use quoin_datadir::etcd_db::EtcdDb;
use quoin_node::{ClientWaiters, LogWork, Node, RequestIds};
use quoin_raft::{Entry, Index, NodeId, SnapshotMeta, Term};
use quoin_store::{CompactionHash, TransferReceiver, View};
use quoin_vfs::{FaultFs, MemFs};
use quoin_wal::Wal;

use crate::check::shadow::ShadowLog;
use crate::event::SimEvent;
use crate::operator::files::DirectoryImage;
use crate::queue::Time;

/// A simulated machine that hosts one member.
#[derive(Debug)]
pub(crate) struct SimMachine {
    pub(crate) id: NodeId,
    pub(crate) disk: MemFs,
    /// The process's handle to `disk`, which has its anchors and counts reads.
    pub(crate) files: FaultFs,
    /// The model of the log that the disk must contain.
    pub(crate) shadow: ShadowLog,
    /// The number of the current process on this machine. Events for earlier processes are ignored.
    pub(crate) incarnation: u32,
    /// The running process, or `None` while the member is down.
    pub(crate) process: Option<Box<SimProcess>>,
    /// `Some` while the process is paused, holding the events to deliver when it resumes.
    pub(crate) paused_events: Option<Vec<SimEvent>>,
    /// The length of a tick on this machine's drifting clock.
    pub(crate) tick: Time,
    /// Wall clock offset in milliseconds. No safety property depends on the wall clock.
    pub(crate) clock_ahead_ms: i64,
    pub(crate) slow_until: Time,
    /// Syncs started before this time do not complete until then.
    pub(crate) hung_until: Time,
    /// Consecutive ticks for which this member stayed leader although its disk was hung.
    pub(crate) hung_ticks: u64,
    /// Whether the machine crashes during its next sync of more than one sector, tearing the write.
    pub(crate) crash_on_next_write: bool,
    /// Whether the machine crashed while its corrupt files were being moved aside for a rebuild.
    pub(crate) crashed_starting_rebuild: bool,
    /// Whether the last WAL segment is deleted before its next sync.
    pub(crate) loses_log_tail: bool,
    /// The directory that was moved away under the process, if any.
    pub(crate) moved: Option<MovedDirectory>,
    /// The process that is filling the disk, if any.
    pub(crate) neighbor: Option<Neighbor>,
    /// Checkpoints fail until this time.
    pub(crate) checkpoints_fail_until: Time,
}

/// A directory of a running member that is not at its path.
#[derive(Debug)]
pub(crate) struct MovedDirectory {
    pub(crate) path: PathBuf,
    /// The directory that was put at `path`, if any.
    pub(crate) successor: Option<DirectoryImage>,
}

/// Another process on a member's volume.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Neighbor {
    /// When it deletes its files.
    pub(crate) leaves_at: Time,
    /// Whether it also takes all the space that the member frees.
    pub(crate) is_greedy: bool,
}

/// A member's knowledge of its disk space, and the timers of the checks on that.
#[derive(Debug, Default)]
pub(crate) struct SpaceWatch {
    /// The pressure and the headroom that the node last received.
    pub(crate) pressure: Pressure,
    pub(crate) headroom: u64,
    /// Ticks for which it has rejected writes although a quorum has space.
    pub(crate) wrong_ticks: u64,
    /// Ticks for which it has lacked space while a quorum has space.
    pub(crate) spared_ticks: u64,
    /// The end of its log and its term at the last tick.
    pub(crate) last_index: Index,
    pub(crate) term: Term,
}

/// A member's `member/snap/db`.
#[derive(Debug)]
pub(crate) struct SimDatabase {
    pub(crate) file: EtcdDb,
    /// The compactions since its last update.
    pub(crate) compactions: Vec<CompactionHash>,
    /// The checkpoints whose records wait for the file, and since when.
    pub(crate) waiting: VecDeque<(Time, SnapshotMeta)>,
    /// The last checkpoint that may be recorded although the file lacks it.
    pub(crate) excused: Index,
}

/// A running member: the state that the server's threads would own.
#[derive(Debug)]
pub(crate) struct SimProcess {
    pub(crate) node: Node<Requests>,
    pub(crate) wal: Wal,
    pub(crate) budget: Arc<Budget>,
    pub(crate) space: SpaceWatch,
    /// Only a member with a finite disk has one.
    pub(crate) database: Option<SimDatabase>,
    pub(crate) ids: RequestIds,
    /// The view published to readers.
    pub(crate) view: View,
    /// Whether the last published status allows reads without a read index.
    pub(crate) is_sole_and_current: bool,
    /// Inputs queued for the consensus thread.
    pub(crate) inbox: VecDeque<SimInput>,
    /// Whether a run of the consensus thread is already scheduled.
    pub(crate) is_scheduled: bool,
    pub(crate) ticks: u64,
    /// Work queued for the log thread.
    pub(crate) work: VecDeque<LogWork>,
    /// The batch that the log thread is syncing.
    pub(crate) syncing: Option<Vec<LogWork>>,
    /// When the current sync started.
    pub(crate) syncing_since: Time,
    /// The highest sequence number of log work that is durable.
    pub(crate) durable: u64,
    /// Whether the transport considers the leader reachable.
    pub(crate) leader_reachable: bool,
    /// Committed entries up to this index have been checked against the other members.
    pub(crate) compared: Index,
    /// The index of the loaded checkpoint, while the WAL has no record of it.
    pub(crate) unrecorded: Option<Index>,
    /// The term and index of the snapshot last sent to each follower that has not caught up yet.
    pub(crate) snapshots_sent: BTreeMap<NodeId, (Term, u64)>,
    /// Whether a received snapshot is waiting to be adopted or discarded.
    pub(crate) receiving: bool,
    /// Keeps the records of an interrupted state transfer.
    pub(crate) transfer: TransferReceiver,
    pub(crate) bug_state: PlantedBugState,
}

/// Per-process state needed to simulate planted bugs.
#[derive(Debug, Default)]
pub(crate) struct PlantedBugState {
    /// The entries written to the log.
    pub(crate) written: BTreeMap<Index, Entry>,
    /// Entries to append to the log at the next crash.
    pub(crate) false_tail: Vec<Entry>,
}

/// Identifies waiting clients by request number.
#[derive(Debug)]
pub(crate) enum Requests {}

impl ClientWaiters for Requests {
    type Write = SimWaiter;
    type Read = u64;
    type Lease = u64;
    /// The workload never lists leases, which would only exercise read ordering.
    type LeaseList = !;

    fn is_abandoned(waiter: &SimWaiter) -> bool {
        waiter.has_left.load(Ordering::Relaxed)
    }

    /// One request in three is from a client that tries other members.
    fn is_retried(waiter: &SimWaiter) -> bool {
        waiter.number.is_multiple_of(3)
    }

    fn take_retried(number: &mut u64) -> (Option<u64>, bool) {
        if number.is_multiple_of(3) { (Some(*number), false) } else { (None, true) }
    }
}

/// The client of a write.
#[derive(Clone, Debug)]
pub(crate) struct SimWaiter {
    pub(crate) number: u64,
    has_left: Arc<AtomicBool>,
}

impl SimWaiter {
    pub(crate) fn new(number: u64) -> Self {
        Self { number, has_left: Arc::default() }
    }

    /// Lets the node see that the client has left.
    pub(crate) fn leave(&self) {
        self.has_left.store(true, Ordering::Relaxed);
    }
}

/// An input to a simulated node.
pub(crate) type SimInput = quoin_node::NodeInput<Requests>;

impl SimProcess {
    pub(crate) fn id(&self) -> NodeId {
        self.node.options().id
    }
}

impl SimMachine {
    /// Returns true if the process is running and not paused.
    pub(crate) fn is_active(&self) -> bool {
        self.process.is_some() && self.paused_events.is_none()
    }
}
