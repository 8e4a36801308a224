//! A single-threaded test harness that drives a node and its WAL as the server does.
//!
//! Each test supplies an `Observer` to write checkpoints and inspect entries and results.

use std::path::Path;
use std::sync::Arc;

use quoin_datadir::{Bootstrap, DataDir, RecoverError};
use quoin_node::driver::{self, PublishedView};
use quoin_node::recover::recover;
use quoin_node::{
    Completion, Environment, LeaderLink, LogWork, Node, NodeEvent, NodeFatal, NodeOptions,
    NodeStatus, Recovered, TurnCounts,
};
use quoin_raft::{Entry, Message, NodeId, Notice, SnapshotMeta, StepError};
use quoin_store::{Checkpoint, Member, V2Changes};
use quoin_vfs::FileSystem;
use quoin_wal::{self as wal, Wal, WalMetadata};

/// The member settings that vary between tests.
pub(crate) struct Settings {
    pub(crate) wal: wal::WalOptions,
    /// Whether the WAL is synced, or only flushed.
    pub(crate) syncs: bool,
    pub(crate) snapshot_count: u64,
    pub(crate) catchup_entries: u64,
    pub(crate) memory_budget: usize,
}

/// A node and its WAL.
pub(crate) struct Machine {
    pub(crate) node: Node<()>,
    pub(crate) wal: Wal,
    syncs: bool,
    /// Sequence number of the last completed log work.
    durable: u64,
}

/// Test callbacks for the effects of a turn.
pub(crate) trait Observer {
    /// Called before entries are written to the WAL.
    fn entries(&mut self, _entries: &[Entry]) {}

    /// Called when a request completes.
    fn complete(&mut self, _node: &Node<()>, _answer: Completion<()>) {}

    /// Called when a checkpoint is due. The observer may report the result to the node now or
    /// later.
    fn checkpoint(&mut self, node: &mut Node<()>, meta: SnapshotMeta, checkpoint: Checkpoint);
}

impl Machine {
    /// Starts the only member of a cluster from the data directory `root`.
    pub(crate) fn start(fs: &Arc<dyn FileSystem>, root: &Path, settings: &Settings) -> Self {
        Self::try_start(fs, root, settings).expect("the member starts")
    }

    /// Like `start`, but returns recovery errors instead of panicking.
    pub(crate) fn try_start(
        fs: &Arc<dyn FileSystem>,
        root: &Path,
        settings: &Settings,
    ) -> Result<Self, RecoverError> {
        let metadata = WalMetadata { node: NodeId(1), cluster: 9 };
        let peer_urls = vec!["http://one:1".to_owned()];
        let member = Member { id: 1, name: "one".to_owned(), peer_urls, ..Member::default() };
        let bootstrap = Bootstrap { metadata, members: vec![member] };
        let options = NodeOptions {
            tick_ms: 100,
            lease_checkpoint_ticks: 100,
            lease_checkpoints: true,
            id: NodeId(1),
            election_ticks: 10,
            heartbeat_ticks: 1,
            request_timeout_ticks: 70,
            read_retry_ticks: 5,
            snapshot_count: settings.snapshot_count,
            memory_budget: settings.memory_budget,
            memory: quoin_node::MemoryBudget::UNLIMITED,
            segment_bytes: 32 << 20,
            catchup_entries: settings.catchup_entries,
            pre_vote: true,
            seed: 1,
            start_ms: 1,
        };
        let recovered = recover(fs, &DataDir::new(root), &settings.wal, options, &bootstrap);
        let Recovered { node, wal, .. } = recovered?;
        Ok(Self { node, wal, syncs: settings.syncs, durable: 0 })
    }

    /// Runs turns until the node is idle.
    pub(crate) fn settle(&mut self, observer: &mut impl Observer) {
        let mut world = TestEnvironment { machine: self, observer };
        loop {
            let Ok(idle) = driver::turn(&mut world);
            if idle && !world.machine.node.wants_turn() {
                return;
            }
        }
    }

    /// Elects the member as leader.
    pub(crate) fn lead(&mut self, observer: &mut impl Observer) {
        self.settle(observer);
        self.node.campaign();
        self.settle(observer);
    }
}

/// An `Environment` with synchronous WAL writes and no peers.
struct TestEnvironment<'a, O> {
    machine: &'a mut Machine,
    observer: &'a mut O,
}

impl<O: Observer> Environment for TestEnvironment<'_, O> {
    type Clients = ();
    type StopReason = !;

    fn node(&mut self) -> &mut Node<()> {
        &mut self.machine.node
    }

    fn durable(&mut self) -> u64 {
        self.machine.durable
    }

    fn leader_link(&mut self, _: NodeId) -> LeaderLink {
        LeaderLink::Extended
    }

    fn begin_turn(&mut self) -> Result<(), !> {
        Ok(())
    }

    fn end_turn(&mut self, _: TurnCounts, _: &[NodeEvent]) {}

    fn log_notices(&mut self, _: &[Notice]) {}

    fn send(&mut self, _: Vec<Message>) -> Result<(), !> {
        Ok(())
    }

    fn write_log(&mut self, work: LogWork) -> Result<(), !> {
        let Machine { wal, syncs, durable, .. } = &mut *self.machine;
        self.observer.entries(&work.entries);
        work.append_to(wal).expect("the log can be written");
        if work.must_sync {
            let synced = if *syncs { wal.sync() } else { wal.flush() };
            synced.expect("the log can be written");
        }
        if let Some(release) = work.release {
            wal.release_to(release).expect("old WAL segments can be released");
        }
        *durable = work.ready.unwrap_or(*durable);
        Ok(())
    }

    fn publish_v2(&mut self, _: V2Changes) -> Result<(), !> {
        Ok(())
    }

    fn publish(&mut self, _: PublishedView) -> Result<(), !> {
        Ok(())
    }

    fn publish_status(&mut self, _: NodeStatus) {}

    fn handle(&mut self, event: NodeEvent) -> Result<(), !> {
        if let NodeEvent::Checkpoint(meta, checkpoint) = event {
            self.observer.checkpoint(&mut self.machine.node, meta, checkpoint);
        }
        Ok(())
    }

    fn complete(&mut self, answers: Vec<Completion<()>>) -> Result<(), !> {
        answers
            .into_iter()
            .for_each(|complete| self.observer.complete(&self.machine.node, complete));
        Ok(())
    }

    fn verify_sender(&mut self, sender: NodeId) {
        panic!("unexpected sender: {sender}");
    }

    fn message_rejected(&mut self, error: StepError) {
        panic!("{error}");
    }

    fn fail(&mut self, fatal: NodeFatal) -> ! {
        panic!("{fatal:?}");
    }
}
