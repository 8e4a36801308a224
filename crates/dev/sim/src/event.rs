//! The events that the simulator schedules. See `simulation` for how they are handled.

use bytes::Bytes;
use quoin_raft::{SnapshotMeta, WitnessRequest, WitnessResponse};
use quoin_store::Checkpoint;
use quoin_wal::{EntrySpan, SpareJob};

use crate::member::SimInput;
use crate::network::Cut;

/// A scheduled simulation event.
#[derive(Debug)]
pub(crate) enum SimEvent {
    /// An event inside a member's process. Ignored if that process has exited.
    ProcessEvent {
        member: usize,
        incarnation: u32,
        event: ProcessEvent,
    },
    /// A Raft message arrives.
    Arrival {
        to: usize,
        message: Bytes,
    },
    /// A snapshot transfer completes or fails.
    SnapshotArrival {
        to: usize,
        snapshot: SnapshotInTransit,
    },
    /// A client request reaches a member.
    RequestArrival {
        member: usize,
        request: u64,
    },
    /// A client sends its next request.
    NextRequest {
        client: usize,
    },
    /// A client's request times out.
    ClientTimeout {
        client: usize,
        request: u64,
    },
    /// A fault is injected.
    FaultKind(FaultKind),
    /// A newly elected leader is crashed, paused or isolated.
    NewLeaderFault {
        member: usize,
        incarnation: u32,
    },
    /// Links are cut.
    Cut(Cut),
    /// Cut links are restored.
    Reconnect(Cut),
    /// A paused process resumes.
    Resume {
        member: usize,
        incarnation: u32,
    },
    /// A machine starts.
    Start {
        member: usize,
    },
    /// Links break for the rest of the run.
    BreakLinks,
    /// The cluster has had time to adapt to them.
    LinksSettled,
    /// Fault injection stops and active faults are cleared.
    Heal,
    /// The simulator checks whether the cluster has recovered.
    Probe,
    /// The neighbors act, and the simulator checks the use of each finite disk.
    Space,
    Witness(Box<WitnessEvent>),
}

/// An event at the witness.
#[derive(Debug)]
pub(crate) enum WitnessEvent {
    /// A member reads the record for a request.
    Read(WitnessSender, WitnessRequest),
    /// A member's write arrives. It succeeds if the record still has this many versions.
    Swap { sender: WitnessSender, response: WitnessResponse, versions: usize },
    /// Members check whether the witness needs a new record.
    Renew,
}

/// The process that sent a request to the witness.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WitnessSender {
    pub(crate) member: usize,
    pub(crate) incarnation: u32,
}

/// An event inside a member's process.
#[derive(Debug)]
pub(crate) enum ProcessEvent {
    Tick,
    /// The consensus thread runs.
    Turn,
    /// The log thread finishes a sync.
    Sync,
    WriteCheckpoint(SnapshotMeta, Box<Checkpoint>),
    /// A written checkpoint starts to wait for `member/snap/db`.
    RecordCheckpoint(SnapshotMeta),
    Spare(SpareJob),
    /// Entries are read from the WAL for a lagging follower.
    Backfill(EntrySpan),
    /// Another thread passes an input to the consensus thread.
    Input(Box<SimInput>),
    /// A confirmed linearizable read is served.
    Serve(u64),
}

impl From<SimInput> for ProcessEvent {
    fn from(input: SimInput) -> Self {
        Self::Input(Box::new(input))
    }
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum FaultKind {
    Crash,
    CrashAll,
    CrashInWrite,
    Partition,
    /// A member is isolated for so long that it needs a snapshot.
    LongIsolation,
    Flapping,
    Pause,
    /// In a quarter of the runs, a defragmentation causes it.
    SlowDisk,
    Transfer,
    /// A member receives a snapshot of a different history, from a past term.
    StaleSnapshot,
    /// A member receives a message from a non-member.
    NonMemberMessage,
    /// A member receives a malformed proposal.
    BadProposal,
    /// A member receives a forwarded proposal to add a learner.
    Learner,
    HungDisk,
    /// A member's wall clock jumps.
    ClockJump,
    /// An operator changes the membership.
    ChangeMembers,
    /// The witness is cut off, loses data or is replaced.
    Witness,
    /// A neighbor fills one disk, or all of them.
    Neighbor,
    /// All checkpoints of a member fail for a long time.
    BrokenCheckpoints,
    /// Another process deletes files of a running member, or moves one of its directories.
    EditFiles,
}

/// The form of a snapshot in transit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SentForm {
    /// An etcd database.
    Database,
    /// A state transfer, with the offer whose records it continues, if any.
    Transfer { resumes: Option<quoin_store::TransferOffer> },
}

/// A snapshot in transit.
#[derive(Debug)]
pub(crate) struct SnapshotInTransit {
    pub(crate) from: usize,
    pub(crate) from_incarnation: u32,
    /// The encoded Raft message that accompanies the snapshot.
    pub(crate) header: Bytes,
    pub(crate) form: SentForm,
    pub(crate) chunks: Vec<Bytes>,
    /// Whether the transfer was truncated.
    pub(crate) truncated: bool,
}
