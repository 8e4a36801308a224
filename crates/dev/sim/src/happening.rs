//! What can happen in a run, each at its time.
//!
//! Not here: what comes of it (`simulation`).

use bytes::Bytes;
use quoin_raft::{Message, NodeId, SnapshotMeta};
use quoin_store::{Checkpoint, Store, Written};
use quoin_wal::{Span, SpareJob};

use crate::network::Cut;

/// What is going to happen.
#[derive(Debug)]
pub(crate) enum Happening {
    /// Something within a process, void if that process has ended.
    Inside { member: usize, life: u32, what: Inside },
    /// A message arrives.
    Arrival { to: usize, message: Bytes },
    /// The transfer of a state ends.
    Delivery { to: usize, parcel: Parcel },
    /// A request reaches a member.
    Asked { member: usize, request: u64 },
    /// A client makes its next request.
    Next { client: usize },
    /// A client stops waiting.
    GiveUp { client: usize, request: u64 },
    /// A fault strikes.
    Fault(Fault),
    /// A leader falls.
    Downfall { member: usize, life: u32 },
    /// Links are cut.
    Cut(Cut),
    /// Links work again.
    Mend(Cut),
    /// A process goes on.
    Resume { member: usize, life: u32 },
    /// A machine starts.
    Start { member: usize },
    /// All faults end.
    Heal,
    /// Is everything well again?
    Probe,
}

/// What happens within a process.
#[derive(Debug)]
pub(crate) enum Inside {
    Tick,
    /// The consensus thread runs.
    Turn,
    /// The log thread ends a sync.
    Sync,
    WriteCheckpoint(SnapshotMeta, Box<Checkpoint>),
    CheckpointWritten(Option<Box<(SnapshotMeta, Written)>>),
    Spare(SpareJob),
    /// Entries are read back from the log.
    Backfill(Span),
    /// Another member lists this sender.
    SenderConfirmed(NodeId),
    /// The transport found a peer unreachable.
    Unreachable(NodeId),
    /// The transport ended sending a snapshot.
    SnapshotSent(NodeId, bool),
    /// A state that a leader sent is on disk.
    SnapshotStored(Message, Box<Store>),
    /// A read that may be answered is answered.
    Serve(u64),
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Fault {
    Crash,
    CrashAll,
    CrashInWrite,
    Partition,
    /// Somebody is cut off for so long that a state must be sent.
    Exile,
    Flapping,
    Pause,
    SlowDisk,
    Transfer,
    /// A member is sent a state of another history, in a term that is over.
    StaleState,
    /// A member hears from somebody who is no member.
    Stranger,
    /// A member is handed a proposal that nobody can apply.
    BadProposal,
    /// A member is handed the addition of a learner.
    Learner,
    HungDisk,
    /// Somebody sets the clock of a member.
    ClockJump,
    /// An operator changes the members.
    ChangeMembers,
}

/// A state on its way.
#[derive(Debug)]
pub(crate) struct Parcel {
    pub(crate) from: usize,
    pub(crate) from_life: u32,
    /// The message that announces the state.
    pub(crate) header: Bytes,
    pub(crate) chunks: Vec<Bytes>,
    /// The end is missing.
    pub(crate) broken: bool,
}
