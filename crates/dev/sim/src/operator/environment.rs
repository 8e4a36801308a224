//! The environment of a node in an operator run. Log writes and checkpoints complete instantly,
//! unless the disk hangs.

use bytes::Bytes;
use quoin_datadir::etcd_db::write_snap_file;
use quoin_datadir::{rebuild, write_checkpoint};
use quoin_node::driver::{self, PublishedView};
use quoin_node::{
    Completion, Environment, LeaderLink, LogWork, Node, NodeEvent, NodeFatal, NodeStatus,
    TurnCounts,
};
use quoin_raft::{Message, NodeId, Notice, StepError};
use quoin_store::{
    Checkpoint, ExportError, TRANSFER_BATCH_BYTES, TransferOffer, TransferOrigin, V2Changes,
    WriteOptions,
};

use super::OperatorRun;
use super::cluster::diverged;
use super::machine::{OperatorProcess, Promises};
use super::network::{CatchUp, Packet};
use crate::check::{CheckResult, Violation, ensure, unexpected};
use crate::coverage::Mark;
use crate::member::{Requests, SimInput};
use crate::sabotage::Sabotage;
use crate::simulation::data_dir;

/// Maximum number of turns that one input may trigger.
const TURNS_MAX: usize = 10_000;

struct OperatorEnvironment<'a> {
    run: &'a mut OperatorRun,
    id: NodeId,
}

enum OperatorStop {
    /// The process exits with this message.
    Exit(String),
    /// The process exits because a peer contradicts its log.
    Conflict(String),
    Violated(Violation),
}

impl From<Violation> for OperatorStop {
    fn from(violation: Violation) -> Self {
        Self::Violated(violation)
    }
}

impl OperatorRun {
    /// Passes an input to a member, if it is running, and runs turns until it is idle.
    pub(super) fn react(&mut self, id: NodeId, input: SimInput) -> CheckResult {
        let process = self.machines.get_mut(&id).and_then(|machine| machine.process.as_mut());
        let Some(process) = process else { return Ok(()) };
        process.inbox.push_back(input);
        match (OperatorEnvironment { run: self, id }).run_until_idle() {
            Ok(()) => Ok(()),
            Err(OperatorStop::Violated(violation)) => Err(violation),
            Err(OperatorStop::Exit(reason)) => self.exit(id, &reason, false),
            Err(OperatorStop::Conflict(reason)) => self.exit_on_conflict(id, &reason),
        }
    }

    /// Stops a member that a peer contradicts. Among forks, that is harmless if the member has
    /// never served a client.
    pub(super) fn exit_on_conflict(&mut self, id: NodeId, reason: &str) -> CheckResult {
        let Some(node) = self.node(id) else { return Ok(()) };
        let has_served = node.store().history_id().name.is_some();
        let Promises { term, vote, .. } = self.machines[&id].stopped.promises;
        self.exit(id, reason, self.has_forks() && !has_served)?;

        // The peer's message may have raised the term in memory, which no turn has written or sent.
        let promises = &mut self.machine(id).stopped.promises;
        promises.term = term;
        promises.vote = vote;
        Ok(())
    }

    fn exit(&mut self, id: NodeId, reason: &str, is_harmless: bool) -> CheckResult {
        let text = format!("member {id} exits: {reason}");
        ensure(is_harmless || self.machine(id).is_corrupt, || text.clone())?;

        self.note(&text);
        self.stop(id);
        self.machine(id).exit = Some(reason.to_owned());
        Ok(())
    }
}

impl OperatorEnvironment<'_> {
    fn run_until_idle(&mut self) -> Result<(), OperatorStop> {
        for _ in 0..TURNS_MAX {
            while let Some(input) = self.process().inbox.pop_front() {
                driver::handle_input(self, input)?;
            }
            let durable = self.process().durable;
            let is_idle = driver::turn(self)?;
            let process = self.process();
            let has_pending_work = process.durable != durable || !process.inbox.is_empty();
            if is_idle && !has_pending_work && !process.node.wants_turn() {
                return self.begin_turn();
            }
        }
        Err(Violation::from(format!("member {} never becomes idle", self.id)).into())
    }

    fn process(&mut self) -> &mut OperatorProcess {
        self.run.process(self.id)
    }

    fn transmit(&mut self, message: Message, chunks: Vec<Bytes>) {
        let history = self.node().history_claim().current;
        self.run.network.push_back(Packet { sender: self.id, history, message, chunks });
    }

    fn encode(&self, message: &Message, state: &Checkpoint) -> Result<Vec<Bytes>, ExportError> {
        if self.run.catch_up != CatchUp::Transfer {
            return state.export()?.collect();
        }
        let origin = TransferOrigin { process: self.id.0, term: message.term.0 };
        state.transfer(origin, TransferOffer::default(), TRANSFER_BATCH_BYTES).collect()
    }
}

impl Environment for OperatorEnvironment<'_> {
    type Clients = Requests;
    type StopReason = OperatorStop;

    fn node(&mut self) -> &mut Node<Requests> {
        &mut self.process().node
    }

    fn durable(&mut self) -> u64 {
        self.process().durable
    }

    fn leader_link(&mut self, _: NodeId) -> LeaderLink {
        LeaderLink::Extended
    }

    fn begin_turn(&mut self) -> Result<(), OperatorStop> {
        if self.run.has_forks() {
            return Ok(());
        }
        let OperatorProcess { node, compared, .. } = self.process();
        let commit = node.raft().commit();
        if commit <= *compared {
            return Ok(());
        }
        let entries = node.raft().entries_from(compared.next(), u64::MAX);
        *compared = commit;
        for entry in entries.iter().take_while(|entry| entry.index <= commit) {
            // This bug changes an entry's effect, so leave its detection to the state comparison.
            let is_known = entry.index <= self.run.histories.last_index();
            if is_known && self.run.has_bug(Sabotage::LocalLearnerLimit) {
                continue;
            }
            self.run.histories.commit(entry).map_err(|it| diverged(self.id, &it))?;
        }
        Ok(())
    }

    fn end_turn(&mut self, _: TurnCounts, _: &[NodeEvent]) {}

    fn log_notices(&mut self, _: &[Notice]) {}

    fn send(&mut self, messages: Vec<Message>) -> Result<(), OperatorStop> {
        messages.into_iter().for_each(|message| self.transmit(message, Vec::new()));
        Ok(())
    }

    fn write_log(&mut self, work: LogWork) -> Result<(), OperatorStop> {
        if self.process().is_disk_hung {
            return Ok(());
        }

        let OperatorProcess { wal, disk, durable, inbox, .. } = self.process();
        let sealed = wal.sealed_index();
        work.append_to(wal).and_then(|()| wal.sync()).map_err(unexpected)?;
        if wal.sealed_index() != sealed {
            inbox.push_back(SimInput::LogSealed(wal.sealed_index()));
        }
        work.resolve_snapshots(disk, &data_dir().store()).map_err(unexpected)?;
        if let Some(index) = work.release {
            wal.release_to(index).map_err(unexpected)?;
        }
        *durable = work.ready.unwrap_or(*durable);
        self.send(work.messages)
    }

    fn publish_v2(&mut self, _: V2Changes) -> Result<(), OperatorStop> {
        Ok(())
    }

    fn publish(&mut self, published: PublishedView) -> Result<(), OperatorStop> {
        let view = published.view;
        self.run.trace.note(self.run.now, view.state_point().state ^ self.id.0);
        // A joining member has no state until the leader sends it one.
        if view.applied().index > 0 && !self.run.has_forks() {
            let checked = self.run.histories.current().check_summary(&view);
            checked.map_err(|violation| diverged(self.id, &violation))?;
        }
        Ok(())
    }

    fn publish_status(&mut self, _: NodeStatus) {}

    fn handle(&mut self, event: NodeEvent) -> Result<(), OperatorStop> {
        let disk = self.process().disk.clone();
        let input = match event {
            NodeEvent::Checkpoint(meta, checkpoint) => {
                let options = WriteOptions::new(self.process().segment_bytes);
                let position = self.process().wal.durable_position().get();
                let written = write_checkpoint(
                    &disk,
                    &data_dir(),
                    &checkpoint,
                    position,
                    &options,
                    &mut |_| (),
                );
                let written = written.map_err(unexpected)?;

                let metadata = self.run.machine(self.id).stopped.promises.metadata;
                let members = checkpoint.view().membership().members();
                rebuild::save_member_list(&disk, &data_dir(), metadata, members)
                    .map_err(unexpected)?;
                write_snap_file(&disk, &data_dir(), &checkpoint.view().snap_file())
                    .map_err(unexpected)?;
                self.run.refresh_database(self.id, checkpoint.view());
                self.process().inbox.push_back(SimInput::Checkpointed(Some(Box::new(written))));
                SimInput::RecordCheckpoint(Box::new(meta))
            }
            NodeEvent::SendSnapshot(snapshot) => {
                let (message, checkpoint) = snapshot.encode();
                match self.encode(&message, &checkpoint) {
                    Ok(chunks) => {
                        self.transmit(message, chunks);
                        return Ok(());
                    }
                    Err(_) if self.run.machine(self.id).is_corrupt => {
                        SimInput::SnapshotSent(message.to, false)
                    }
                    Err(error) => return Err(unexpected(error).into()),
                }
            }
            NodeEvent::Backfill(span) => SimInput::Backfilled(match self.run.catch_up {
                CatchUp::Transfer | CatchUp::Database => span.read(&disk, &data_dir().wal()),
                CatchUp::Etcd34 | CatchUp::Etcd37 => None,
            }),
            NodeEvent::Refilled => {
                let has_forks = self.run.has_forks();
                let mark = if has_forks { Mark::RebuiltAmongForks } else { Mark::RebuiltAfterEdit };
                self.run.coverage.hit(mark);
                self.run.machine(self.id).is_rebuilding = false;
                return Ok(rebuild::finish(&disk, &data_dir()).map_err(unexpected)?);
            }
            NodeEvent::Removed => return Err(OperatorStop::Exit("it was removed".to_owned())),
            NodeEvent::Leader(_)
            | NodeEvent::Members
            | NodeEvent::Witness(_)
            | NodeEvent::WitnessRetired(_)
            | NodeEvent::Compacted(_)
            | NodeEvent::StateHashed(_)
            | NodeEvent::Auth(_) => return Ok(()),
        };

        self.process().inbox.push_back(input);
        Ok(())
    }

    fn complete(&mut self, answers: Vec<Completion<Requests>>) -> Result<(), OperatorStop> {
        if answers.iter().any(|answer| self.run.is_fatal(answer)) {
            return Err(OperatorStop::Exit("a write needs a corrupt value".to_owned()));
        }
        Ok(())
    }

    fn verify_sender(&mut self, sender: NodeId) {
        if self.run.accepts_sender(self.id, sender) {
            self.process().inbox.push_back(SimInput::SenderConfirmed(sender));
        }
    }

    fn message_rejected(&mut self, _: StepError) {}

    fn fail(&mut self, fatal: NodeFatal) -> OperatorStop {
        match fatal {
            NodeFatal::Apply(reason) => OperatorStop::Exit(reason),
            NodeFatal::Log(error) => OperatorStop::Conflict(error.to_string()),
        }
    }
}
