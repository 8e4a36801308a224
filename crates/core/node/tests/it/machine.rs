//! A member with its log, driven as the server drives it, in one thread.
//!
//! Not here: what becomes of a checkpoint, and what a test makes of entries and answers.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;

use quoin_node::driver::{self, Published};
use quoin_node::recover::{Bootstrap, recover};
use quoin_node::wal::{self, Metadata, Wal};
use quoin_node::{
    Answer, Counts, DataDir, Environment, Event, Fatal, LogWork, Node, Options, RecoverError,
    Recovered, Status,
};
use quoin_raft::{Entry, Message, NodeId, Notice, SnapshotMeta, StepError};
use quoin_store::{Checkpoint, Member, V2Changes};
use quoin_vfs::FileSystem;

/// What distinguishes the members of the tests.
pub(crate) struct Settings {
    pub(crate) wal: wal::Options,
    /// Whether the log is synced, or only written.
    pub(crate) syncs: bool,
    pub(crate) snapshot_count: u64,
    pub(crate) catchup_entries: u64,
    pub(crate) memory_budget: usize,
}

/// The member.
pub(crate) struct Machine {
    pub(crate) node: Node<()>,
    wal: Wal,
    syncs: bool,
    /// The last work for the log that was done.
    durable: u64,
}

/// Who looks at the turns of a member.
pub(crate) trait Observer {
    /// Entries are about to be written to the log.
    fn entries(&mut self, _entries: &[Entry]) {}

    /// A request was answered.
    fn answer(&mut self, _node: &Node<()>, _answer: Answer<()>) {}

    /// A checkpoint is to be written; the node hears of it now or later.
    fn checkpoint(&mut self, node: &mut Node<()>, meta: SnapshotMeta, checkpoint: Checkpoint);
}

impl Machine {
    /// Starts the only member of a cluster from what its directory has.
    pub(crate) fn start(fs: &Arc<dyn FileSystem>, root: &Path, settings: &Settings) -> Self {
        Self::try_start(fs, root, settings).expect("the member starts")
    }

    /// The same, or why it does not start.
    pub(crate) fn try_start(
        fs: &Arc<dyn FileSystem>,
        root: &Path,
        settings: &Settings,
    ) -> Result<Self, RecoverError> {
        let metadata = Metadata { node: NodeId(1), cluster: 9 };
        let peer_urls = vec!["http://one:1".to_owned()];
        let member = Member { id: 1, name: "one".to_owned(), peer_urls, ..Member::default() };
        let bootstrap = Bootstrap { metadata, members: vec![member] };
        let options = Options {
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
            catchup_entries: settings.catchup_entries,
            pre_vote: true,
            seed: 1,
            start_ms: 1,
        };
        let recovered = recover(fs, &DataDir::new(root), &settings.wal, options, &bootstrap);
        let Recovered { node, wal, .. } = recovered?;
        Ok(Self { node, wal, syncs: settings.syncs, durable: 0 })
    }

    /// Runs turns until nothing moves.
    pub(crate) fn settle(&mut self, observer: &mut impl Observer) {
        let mut world = World { machine: self, observer };
        loop {
            let Ok(idle) = driver::turn(&mut world);
            if idle && !world.machine.node.wants_turn() {
                return;
            }
        }
    }

    /// Lets the member be elected.
    pub(crate) fn lead(&mut self, observer: &mut impl Observer) {
        self.settle(observer);
        self.node.campaign();
        self.settle(observer);
    }
}

/// The world around the member: a disk that is never busy, and nobody else.
struct World<'a, O> {
    machine: &'a mut Machine,
    observer: &'a mut O,
}

impl<O: Observer> Environment for World<'_, O> {
    type Clients = ();
    type End = Infallible;

    fn node(&mut self) -> &mut Node<()> {
        &mut self.machine.node
    }

    fn durable(&mut self) -> u64 {
        self.machine.durable
    }

    fn is_reachable(&mut self, _: NodeId) -> bool {
        true
    }

    fn begin_turn(&mut self) -> Result<(), Infallible> {
        Ok(())
    }

    fn end_turn(&mut self, _: Counts, _: &[Event]) {}

    fn note(&mut self, _: &[Notice]) {}

    fn send(&mut self, _: Vec<Message>) -> Result<(), Infallible> {
        Ok(())
    }

    fn write_log(&mut self, work: LogWork) -> Result<(), Infallible> {
        let Machine { wal, syncs, durable, .. } = &mut *self.machine;
        self.observer.entries(&work.entries);
        work.append_to(wal).expect("the log can be written");
        if work.must_sync {
            let synced = if *syncs { wal.sync() } else { wal.flush() };
            synced.expect("the log can be written");
        }
        if let Some(release) = work.release {
            wal.release_to(release).expect("the log can be cut");
        }
        *durable = work.ready.unwrap_or(*durable);
        Ok(())
    }

    fn publish_v2(&mut self, _: V2Changes) -> Result<(), Infallible> {
        Ok(())
    }

    fn publish(&mut self, _: Published) -> Result<(), Infallible> {
        Ok(())
    }

    fn publish_status(&mut self, _: Status) {}

    fn handle(&mut self, event: Event) -> Result<(), Infallible> {
        if let Event::Checkpoint(meta, checkpoint) = event {
            self.observer.checkpoint(&mut self.machine.node, meta, checkpoint);
        }
        Ok(())
    }

    fn answer(&mut self, answers: Vec<Answer<()>>) -> Result<(), Infallible> {
        answers.into_iter().for_each(|answer| self.observer.answer(&self.machine.node, answer));
        Ok(())
    }

    fn ask_about(&mut self, sender: NodeId) {
        panic!("nobody else is there: {sender}");
    }

    fn refused(&mut self, error: StepError) {
        panic!("{error}");
    }

    fn fail(&mut self, fatal: Fatal) -> Infallible {
        panic!("{fatal:?}");
    }
}
