//! One machine of an operator run: its flags, its files and its process.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quoin_datadir::Marker;
use quoin_datadir::etcd_db::{self, EtcdDb};
use quoin_datadir::restored::{write_log, write_store};
use quoin_node::life::{Life, SurveyFacts};
use quoin_node::{Node, NodeOptions};
use quoin_raft::{Entry, Index, NodeId, Raft, Term};
use quoin_store::Member;
use quoin_vfs::{FileSystem, MemFs};
use quoin_wal::{Wal, WalMetadata};

use super::files::DirectoryImage;
use super::histories::restored;
use crate::check::{Violation, unexpected};
use crate::member::{Requests, SimInput};
use crate::queue::Time;
use crate::rng::Rng;
use crate::simulation::{DATA_ROOT, data_dir};

/// The initial cluster ID. A restore with the same token and members produces the same ID.
pub(super) const CLUSTER: u64 = 0xc1;

#[derive(Debug, Default)]
pub(super) struct OperatorMachine {
    /// The member as of its last stop.
    pub(super) stopped: StoppedMember,
    pub(super) process: Option<Box<OperatorProcess>>,
    /// Whether the member is being rebuilt from its peers.
    pub(super) is_rebuilding: bool,
    /// Whether the member runs on files in which the scrub finds corruption.
    pub(super) is_corrupt: bool,
    /// The reason the process exited on its own, if it did.
    pub(super) exit: Option<String>,
    /// Whether a blank node is looking for its cluster.
    pub(super) is_waiting: bool,
    /// In a run of forks, the keys that it has had since the operator last replaced its data.
    pub(super) keys: BTreeSet<Bytes>,
}

/// The persistent state and configuration of a stopped member.
#[derive(Clone, Debug, Default)]
pub(super) struct StoppedMember {
    pub(super) files: DirectoryImage,
    pub(super) promises: Promises,
    /// `--initial-cluster`, which is empty for a member that joined.
    pub(super) initial_members: Vec<Member>,
    /// Whether `--force-new-cluster` is set.
    pub(super) has_force_flag: bool,
}

/// The identity and Raft state that a member must preserve across restarts.
#[derive(Clone, Debug, Default)]
pub(super) struct Promises {
    pub(super) metadata: WalMetadata,
    pub(super) term: Term,
    pub(super) vote: NodeId,
    pub(super) commit: Index,
    /// The entries after `commit`, which the member may have acknowledged.
    pub(super) tail: Vec<Entry>,
}

#[derive(Debug)]
pub(super) struct OperatorProcess {
    pub(super) node: Node<Requests>,
    pub(super) wal: Wal,
    pub(super) database: EtcdDb,
    pub(super) disk: MemFs,
    pub(super) segment_bytes: u64,
    /// `--max-learners`, which the server checks before it proposes an addition.
    pub(super) max_learners: usize,
    pub(super) inbox: VecDeque<SimInput>,
    /// The highest sequence number of log work that is durable.
    pub(super) durable: u64,
    /// Whether log work never completes.
    pub(super) is_disk_hung: bool,
    /// Committed entries up to this index were compared with the history.
    pub(super) compared: Index,
    /// Whether the process has proposed its client URLs.
    pub(super) is_published: bool,
    /// In a run of forks, the memory of its survey.
    pub(super) life: Life,
    /// The number of rounds of that survey.
    pub(super) rounds: u64,
    /// The facts of the last round.
    pub(super) facts: SurveyFacts,
    /// The time of the start.
    pub(super) started: Time,
    /// The last entry of the log at the start.
    pub(super) started_at: quoin_raft::EntryId,
}

impl OperatorMachine {
    pub(super) fn new(stopped: StoppedMember) -> Self {
        Self { stopped, ..Self::default() }
    }

    /// Returns the member as it would be if it stopped now.
    pub(super) fn capture(&self) -> StoppedMember {
        let mut stopped = self.stopped.clone();
        let Some(process) = &self.process else { return stopped };
        if !self.is_rebuilding {
            stopped.promises = Promises::of(stopped.promises.metadata, process.node.raft());
        }
        stopped.files = DirectoryImage::read(&process.disk, DATA_ROOT);
        stopped
    }
}

impl StoppedMember {
    /// Creates a member that has never run.
    pub(super) fn new(metadata: WalMetadata, initial_members: Vec<Member>) -> Self {
        let promises = Promises { metadata, ..Promises::default() };
        Self { promises, initial_members, ..Self::default() }
    }

    /// Makes the next start force a new cluster, even if an earlier start did.
    pub(super) fn force(&mut self) {
        self.has_force_flag = true;
        self.files = self.files.filter(|path| path != Marker::Forced.path(&data_dir()));
    }
}

impl Promises {
    /// Captures the state that `raft` must preserve. All of its log work must be durable.
    fn of(metadata: WalMetadata, raft: &Raft) -> Self {
        let status = raft.status();
        let tail = raft.entries_from(status.commit.next(), u64::MAX);
        Self { metadata, term: status.term, vote: status.vote, commit: status.commit, tail }
    }

    pub(super) fn last_index(&self) -> Index {
        self.commit + self.tail.len() as u64
    }

    /// Releases the member from the entries after `last`, which its disk has lost.
    pub(super) fn forget_after(&mut self, last: Index) {
        self.commit = self.commit.min(last);
        self.tail.retain(|entry| entry.index <= last);
    }
}

/// Draws random node and WAL options. Called for every start of every member.
pub(super) fn draw_options(
    id: NodeId,
    now_ms: u64,
    rng: &mut Rng,
) -> (NodeOptions, quoin_wal::WalOptions) {
    // Without pre-vote, a member with a short timeout and a short log resets the election timers of
    // the others forever, as in etcd.
    let pre_vote = rng.chance(800);
    let options = NodeOptions {
        id,
        election_ticks: if pre_vote { *rng.pick(&[5, 6, 10, 15]) } else { 15 },
        heartbeat_ticks: *rng.pick(&[1, 1, 2]),
        tick_ms: *rng.pick(&[10, 100, 100, 1000]),
        lease_checkpoint_ticks: rng.between(1, 60),
        lease_checkpoints: rng.chance(500),
        request_timeout_ticks: rng.between(10, 60),
        read_retry_ticks: rng.between(2, 6),
        snapshot_count: *rng.pick(&[3, 10, 10, 20, 40, 100_000]),
        memory_budget: *rng.pick(&[0, 0, 4096, 1 << 20]),
        memory: quoin_node::MemoryBudget::UNLIMITED,
        segment_bytes: 32 << 20,
        catchup_entries: *rng.pick(&[0, 5, 50]),
        pre_vote,
        seed: rng.seed(),
        start_ms: now_ms,
    };

    let segment_bytes = *rng.pick(&[4 << 10, 16 << 10, 1 << 20, 1 << 20]);
    let fill_bytes = rng.between(1, 8) << 10;
    (options, quoin_wal::WalOptions { segment_bytes, fill_bytes })
}

pub(super) fn learner(id: u64) -> Member {
    Member { is_learner: true, name: String::new(), ..member(id) }
}

/// Returns the configuration of the member with this ID.
pub(super) fn member(id: u64) -> Member {
    let peer_urls = vec![format!("http://10.0.0.{id}:2380")];
    Member { id, peer_urls, name: format!("member-{id}"), ..Member::default() }
}

/// Returns a member that is restored from `snapshot`, and has not run yet.
pub(super) fn restored_member(
    snapshot: &[u8],
    metadata: WalMetadata,
    members: &[Member],
) -> Result<StoppedMember, Violation> {
    let disk = MemFs::new();
    let fs: Arc<dyn FileSystem> = Arc::new(disk.clone());
    let mut store = restored(snapshot, members)?;
    let _lock = etcd_db::lock_new(&disk, &data_dir()).map_err(unexpected)?;
    write_store(&disk, &data_dir(), &mut store).map_err(unexpected)?;
    etcd_db::write_new(&disk, &data_dir(), &store.view(), 0).map_err(unexpected)?;
    let options = quoin_wal::WalOptions { fill_bytes: 4096, ..quoin_wal::WalOptions::default() };
    write_log(&fs, &data_dir(), &options, metadata, members).map_err(unexpected)?;

    let files = DirectoryImage::read(&disk, DATA_ROOT);
    Ok(StoppedMember { files, ..StoppedMember::new(metadata, members.to_vec()) })
}
