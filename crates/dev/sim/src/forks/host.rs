//! One machine of a run of forks: its disk, and the node that runs on it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quoin_datadir::{Bootstrap, OtherMembers, rebuild, write_checkpoint};
use quoin_node::recover::{Recovered, recover_with};
use quoin_node::{Node, NodeEvent, NodeOptions, Turn};
use quoin_raft::NodeId;
use quoin_store::{View, WriteOptions};
use quoin_vfs::{FileSystem, MemFs};
use quoin_wal::Wal;

use super::ForkWorld;
use super::network::ForkPacket;
use crate::check::{CheckResult, ensure};
use crate::operator::{draw_options, unexpected};
use crate::simulation::data_dir;
use crate::workload::Workload;

/// Maximum number of turns that one input may trigger.
const TURNS_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(super) struct ForkHost {
    pub(super) disk: MemFs,
    pub(super) process: Option<Box<ForkProcess>>,
    /// Whether a blank node is looking for its cluster.
    pub(super) is_waiting: bool,
    /// The keys that the host has had since the operator last replaced its data.
    pub(super) keys: BTreeSet<Bytes>,
}

#[derive(Debug)]
pub(super) struct ForkProcess {
    pub(super) node: Node<()>,
    wal: Wal,
    pub(super) is_published: bool,
    /// Whether the process is a copy that has found its original.
    pub(super) is_isolated: bool,
}

impl ForkWorld {
    /// Starts the process of `host`, which replays its log before it uses the network.
    pub(super) fn start(
        &mut self,
        host: usize,
        bootstrap: &Bootstrap,
        others: OtherMembers,
    ) -> CheckResult {
        self.serial += 1;
        let (options, wal_options) = draw_options(NodeId::NONE, self.serial, &mut self.rng);
        let options =
            NodeOptions { catchup_entries: 2, pre_vote: true, election_ticks: 6, ..options };
        let fs: Arc<dyn FileSystem> = Arc::new(self.hosts[host].disk.clone());
        let recovered = recover_with(&fs, &data_dir(), &wal_options, options, bootstrap, others);
        let Recovered { node, wal, .. } = recovered.map_err(unexpected)?;

        let process = ForkProcess { node, wal, is_published: false, is_isolated: false };
        self.hosts[host].process = Some(Box::new(process));
        self.hosts[host].is_waiting = false;
        self.run_turns(host)
    }

    /// Runs the node of `host` until it is idle.
    pub(super) fn run_turns(&mut self, host: usize) -> CheckResult {
        for _ in 0..TURNS_MAX {
            let turn = self.process(host).node.turn();
            let is_idle = turn.idle && turn.log.is_empty();
            self.execute(host, turn)?;
            if is_idle {
                return Ok(());
            }
        }
        Err(format!("host {host} never becomes idle").into())
    }

    fn execute(&mut self, host: usize, turn: Turn<()>) -> CheckResult {
        let Turn { messages, log, events, fatal, .. } = turn;
        ensure(fatal.is_none(), || format!("host {host} exits: {fatal:?}"))?;
        let disk = self.hosts[host].disk.clone();
        let ForkProcess { node, wal, .. } = self.process(host);
        if !log.is_empty() {
            log.append_to(wal).and_then(|()| wal.sync()).map_err(unexpected)?;
            log.resolve_snapshots(&disk, &data_dir().store()).map_err(unexpected)?;
            node.persisted(log.ready.unwrap_or(0));
        }

        let mut sent: Vec<_> =
            messages.into_iter().chain(log.messages).map(|it| (it, None)).collect();
        for event in events {
            match event {
                NodeEvent::Checkpoint(meta, state) => {
                    let position = wal.durable_position().get();
                    let options = WriteOptions::default();
                    let written =
                        write_checkpoint(&disk, &data_dir(), &state, position, &options, &mut drop);
                    node.checkpointed(Some((meta, written.map_err(unexpected)?)));
                }
                NodeEvent::SendSnapshot(snapshot) => {
                    let (message, state) = snapshot.encode();
                    sent.push((message, Some(state)));
                }
                NodeEvent::Backfill(_) => node.backfilled(None),
                NodeEvent::Refilled => rebuild::finish(&disk, &data_dir()).map_err(unexpected)?,
                NodeEvent::Removed => return Err(format!("host {host} is removed").into()),
                NodeEvent::Leader(_)
                | NodeEvent::Members
                | NodeEvent::Witness(_)
                | NodeEvent::WitnessRetired(_)
                | NodeEvent::Compacted(_)
                | NodeEvent::StateHashed(_)
                | NodeEvent::Auth(_) => {}
            }
        }

        let history = node.history_claim().current;
        let packet = |(message, state)| ForkPacket { sender: host, history, message, state };
        self.network.extend(sent.into_iter().map(packet));
        Ok(())
    }

    pub(super) fn process(&mut self, host: usize) -> &mut ForkProcess {
        self.hosts[host].process.as_mut().expect("callers name running hosts")
    }

    pub(super) fn node(&self, host: usize) -> &Node<()> {
        &self.hosts[host].process.as_ref().expect("callers name running hosts").node
    }

    pub(super) fn view(&self, host: usize) -> View {
        self.node(host).store().view()
    }
}

/// Returns the v3 keys. Every write has its own key, and none is deleted.
pub(super) fn v3_keys(view: &View) -> BTreeSet<Bytes> {
    let pairs = view.range(&Workload::everything()).expect("no disk is corrupt").kvs;
    pairs.into_iter().map(|pair| pair.key).collect()
}

/// Returns the keys of both APIs.
pub(super) fn all_keys(view: &View) -> BTreeSet<Bytes> {
    let listing = view.v2().get(b"/1", true).expect("the v2 root exists");
    listing.descendants.into_iter().map(|node| node.key).chain(v3_keys(view)).collect()
}
