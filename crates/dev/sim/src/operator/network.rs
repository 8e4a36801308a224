//! The network of an operator run, and the checks of the peer transport.
//!
//! A message goes to the machine that has the recipient's ID as its address. It arrives at once,
//! unless that machine is down or isolated.

use std::sync::Arc;

use bytes::Bytes;
use quoin_api::history::HistoryId;
use quoin_node::wire;
use quoin_raft::{Body, Message, NodeId, RaftSnapshot};
use quoin_store::{Store, TransferReceiver};

use super::OperatorRun;
use crate::check::{CheckResult, Violation, unexpected};
use crate::coverage::Mark;
use crate::event::SentForm;
use crate::member::SimInput;
use crate::sabotage::Sabotage;
use crate::simulation::data_dir;
use crate::simulation::snapshots::store;

/// Maximum number of messages that one input may trigger.
const MESSAGES_MAX: usize = 100_000;

/// A Raft message in flight.
#[derive(Debug)]
pub(super) struct Packet {
    /// The sending machine, which may run a copy of another member.
    pub(super) sender: NodeId,
    /// The history that the sender states.
    pub(super) history: HistoryId,
    pub(super) message: Message,
    /// The state that a snapshot message carries.
    pub(super) chunks: Vec<Bytes>,
}

/// How a leader catches up a follower that lacks entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CatchUp {
    /// From its WAL, or else with a state transfer.
    Transfer,
    /// From its WAL, or else with a database.
    Database,
    /// With a database, which has no history.
    Etcd34,
    /// With a database, and without the v2 keys.
    Etcd37,
}

impl CatchUp {
    pub(super) fn is_etcd(self) -> bool {
        matches!(self, Self::Etcd34 | Self::Etcd37)
    }
}

impl OperatorRun {
    /// Passes an input to a member and delivers all resulting messages.
    pub(super) fn submit(&mut self, id: NodeId, input: SimInput) -> CheckResult {
        self.react(id, input)?;
        for _ in 0..MESSAGES_MAX {
            let Some(packet) = self.network.pop_front() else { return Ok(()) };
            self.deliver(packet)?;
        }
        Err("the members never stop exchanging messages".to_owned().into())
    }

    fn deliver(&mut self, packet: Packet) -> CheckResult {
        let is_accepted = self.check_transport(&packet)?;
        let Packet { sender, mut message, chunks, .. } = packet;
        let to = message.to;
        self.apply_local_limit(&mut message);

        if let Body::Snapshot(snapshot) = &message.body {
            if is_accepted {
                let store = self.receive(to, snapshot, &chunks)?;
                self.react(to, SimInput::Snapshot(message, Box::new(store)))?;
            }
            return self.react(sender, SimInput::SnapshotSent(to, is_accepted));
        }
        if !is_accepted {
            return Ok(());
        }

        let is_append = matches!(message.body, Body::Append { .. });
        self.count_rejected_probe(&message);
        self.react(to, SimInput::Message(message))?;
        if is_append && self.has_forks() { self.check_follower(sender, to) } else { Ok(()) }
    }

    /// Applies the checks of the transport in its order. Returns whether the message arrives.
    fn check_transport(&mut self, packet: &Packet) -> Result<bool, Violation> {
        let Message { from, to, .. } = packet.message;
        let is_cut = self.isolated.is_some_and(|id| id == packet.sender || id == to);
        let Some(node) = self.node(to).filter(|_| !is_cut) else { return Ok(false) };

        if node.history_claim().current.conflicts_with(packet.history)
            && !self.has_bug(Sabotage::HistoryIsNotChecked)
        {
            self.coverage.hit(Mark::OtherHistoryRejected);
            return Ok(false);
        }
        if node.store().membership().is_removed(from.0) {
            self.exit_on_conflict(packet.sender, "it is reported as removed")?;
            return Ok(false);
        }
        Ok(node.options().id == to)
    }

    /// Writes a snapshot to the disk of a running member, and loads it.
    fn receive(
        &mut self,
        id: NodeId,
        snapshot: &RaftSnapshot,
        chunks: &[Bytes],
    ) -> Result<Store, Violation> {
        let mut announced = wire::announced(snapshot);
        if self.catch_up == CatchUp::Etcd37 {
            announced.v2_store.clear();
        }
        if !self.has_bug(Sabotage::EtcdErasesV2) {
            announced.local_v2 = Some(self.view(id).v2().clone());
        }

        let form = match self.catch_up {
            CatchUp::Transfer => SentForm::Transfer { resumes: None },
            CatchUp::Database | CatchUp::Etcd34 | CatchUp::Etcd37 => SentForm::Database,
        };
        let process = self.process(id);
        let mut receiver = TransferReceiver::new(&data_dir().store(), process.segment_bytes);
        let loaded = store(Arc::new(process.disk.clone()), &mut receiver, form, chunks, &announced);
        let loaded = loaded.map_err(unexpected)?;
        Ok(loaded.ok_or_else(|| unexpected("a whole snapshot is incomplete"))?.store)
    }
}
