//! The events that the simulator schedules. See `simulation` for how they are handled.

use bytes::Bytes;
use quoin_raft::{Message, NodeId, SnapshotMeta};
use quoin_store::{Checkpoint, Store, WrittenCheckpoint};
use quoin_wal::{EntrySpan, SpareJob};

use crate::network::Cut;

/// A scheduled simulation event.
#[derive(Debug)]
pub(crate) enum Happening {
    /// An event inside a member's process. Ignored if that process has exited.
    Inside { member: usize, life: u32, what: Inside },
    /// A Raft message arrives.
    Arrival { to: usize, message: Bytes },
    /// A snapshot transfer completes or fails.
    Delivery { to: usize, parcel: Parcel },
    /// A client request reaches a member.
    Asked { member: usize, request: u64 },
    /// A client sends its next request.
    Next { client: usize },
    /// A client's request times out.
    GiveUp { client: usize, request: u64 },
    /// A fault is injected.
    Fault(Fault),
    /// A newly elected leader is crashed, paused or isolated.
    Downfall { member: usize, life: u32 },
    /// Links are cut.
    Cut(Cut),
    /// Cut links are restored.
    Mend(Cut),
    /// A paused process resumes.
    Resume { member: usize, life: u32 },
    /// A machine starts.
    Start { member: usize },
    /// Fault injection stops and active faults are cleared.
    Heal,
    /// The simulator checks whether the cluster has recovered.
    Probe,
}

/// An event inside a member's process.
#[derive(Debug)]
pub(crate) enum Inside {
    Tick,
    /// The consensus thread runs.
    Turn,
    /// The log thread finishes a sync.
    Sync,
    WriteCheckpoint(SnapshotMeta, Box<Checkpoint>),
    CheckpointWritten(Option<Box<(SnapshotMeta, WrittenCheckpoint)>>),
    Spare(SpareJob),
    /// Entries are read from the WAL for a lagging follower.
    Backfill(EntrySpan),
    /// A peer confirms that this unknown sender is a member.
    SenderConfirmed(NodeId),
    /// The transport found a peer unreachable.
    Unreachable(NodeId),
    /// The transport finished sending a snapshot, successfully or not.
    SnapshotSent(NodeId, bool),
    /// A leader's snapshot has been stored on disk.
    SnapshotStored(Message, Box<Store>),
    /// A confirmed linearizable read is served.
    Serve(u64),
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Fault {
    Crash,
    CrashAll,
    CrashInWrite,
    Partition,
    /// A member is isolated for so long that it needs a snapshot.
    Exile,
    Flapping,
    Pause,
    SlowDisk,
    Transfer,
    /// A member receives a snapshot of a different history, from a past term.
    StaleState,
    /// A member receives a message from a non-member.
    Stranger,
    /// A member receives a malformed proposal.
    BadProposal,
    /// A member receives a forwarded proposal to add a learner.
    Learner,
    HungDisk,
    /// A member's wall clock jumps.
    ClockJump,
    /// An operator changes the membership.
    ChangeMembers,
}

/// A snapshot in transit.
#[derive(Debug)]
pub(crate) struct Parcel {
    pub(crate) from: usize,
    pub(crate) from_life: u32,
    /// The encoded Raft message that accompanies the snapshot.
    pub(crate) header: Bytes,
    pub(crate) chunks: Vec<Bytes>,
    /// Whether the transfer was truncated.
    pub(crate) broken: bool,
}
