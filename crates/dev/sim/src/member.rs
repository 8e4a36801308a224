//! One simulated machine: a disk that outlives its process, and the process while it runs.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;

use quoin_node::{Clients, LogWork, Node, RequestIds};
use quoin_raft::{Entry, Index, NodeId, Term};
use quoin_store::View;
use quoin_vfs::{FaultFs, MemFs};
use quoin_wal::Wal;

use crate::check::shadow::Shadow;
use crate::happening::Happening;
use crate::queue::Time;

/// A machine.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) disk: MemFs,
    /// The same as its process sees it, which counts what is read.
    pub(crate) files: FaultFs,
    /// What the disk must hold.
    pub(crate) shadow: Shadow,
    /// Counts the processes that ran here. What belongs to an earlier one is void.
    pub(crate) life: u32,
    /// The process, unless it is down.
    pub(crate) process: Option<Box<Process>>,
    /// What happens to the process once it goes on, if it stands still.
    pub(crate) held: Option<Vec<Happening>>,
    /// The length of a tick by this machine's clock.
    pub(crate) tick: Time,
    /// How much its clock is ahead, in milliseconds. Only what has no part in safety looks at it.
    pub(crate) clock_ahead_ms: i64,
    pub(crate) slow_until: Time,
    /// What the disk takes from now on it has taken only then.
    pub(crate) hung_until: Time,
    /// Ticks as a leader that should have handed over because of that.
    pub(crate) hung_ticks: u64,
    /// The machine dies when it has written more than a sector and not yet synced it.
    pub(crate) doomed: bool,
    /// The machine stopped while the files of its damaged member were put aside.
    pub(crate) was_emptied: bool,
}

/// A running member: what the threads of the server have in their hands.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) node: Node<Requests>,
    pub(crate) wal: Wal,
    pub(crate) ids: RequestIds,
    /// The view that readers get.
    pub(crate) view: View,
    /// What waits for the consensus thread.
    pub(crate) inbox: VecDeque<Input>,
    /// The consensus thread is about to run.
    pub(crate) awake: bool,
    pub(crate) ticks: u64,
    /// What waits for the log thread.
    pub(crate) work: VecDeque<LogWork>,
    /// What the log thread is syncing.
    pub(crate) syncing: Option<Vec<LogWork>>,
    /// When it began to.
    pub(crate) syncing_since: Time,
    /// The highest number of work that is durable.
    pub(crate) durable: u64,
    /// What the transport says about the way to the leader.
    pub(crate) leader_reachable: bool,
    /// The committed entries up to here were compared with the other members'.
    pub(crate) compared: Index,
    /// The state was taken over from a leader at this index.
    pub(crate) installed: Index,
    /// The states that this process sent as a leader and whose receivers have not caught up, with
    /// its term then and their index.
    pub(crate) states_sent: BTreeMap<NodeId, (Term, u64)>,
    /// A state has arrived of which nobody has said yet whether it is taken.
    pub(crate) receiving: bool,
    pub(crate) flaws: Flaws,
}

/// What a process with a planted bug remembers.
#[derive(Debug, Default)]
pub(crate) struct Flaws {
    /// What it wrote to its log.
    pub(crate) written: BTreeMap<Index, Entry>,
    /// What the log has at its end after a crash.
    pub(crate) false_tail: Vec<Entry>,
}

/// Clients are found by the numbers of their requests.
#[derive(Debug)]
pub(crate) enum Requests {}

impl Clients for Requests {
    type Write = u64;
    type Read = u64;
    type Lease = u64;
    /// Nobody asks for a list, which is only a matter of order.
    type LeaseList = Infallible;
}

/// What the node reacts to.
pub(crate) type Input = quoin_node::Input<Requests>;

impl Process {
    pub(crate) fn id(&self) -> NodeId {
        self.node.options().id
    }
}

impl Member {
    /// Returns true if the process runs and does not stand still.
    pub(crate) fn is_working(&self) -> bool {
        self.process.is_some() && self.held.is_none()
    }
}
