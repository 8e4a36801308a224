//! The environment of a node in an operator run. Log writes and checkpoints complete instantly.

use bytes::Bytes;
use quoin_datadir::etcd_db::write_snap_file;
use quoin_datadir::{rebuild, write_checkpoint};
use quoin_node::driver::{self, PublishedView};
use quoin_node::{
    Completion, Environment, LeaderLink, LogWork, Node, NodeEvent, NodeFatal, NodeStatus,
    TurnCounts,
};
use quoin_raft::{Message, NodeId, Notice, StepError};
use quoin_store::{V2Changes, WriteOptions};

use super::cluster::{Packet, diverged};
use super::machine::OperatorProcess;
use super::{OperatorRun, unexpected};
use crate::check::{CheckResult, Violation};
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
            Err(OperatorStop::Exit(reason)) if self.machine(id).is_corrupt => {
                self.note(&format!("{id} exits: {reason}"));
                self.stop(id);
                self.machine(id).exit = Some(reason);
                Ok(())
            }
            Err(OperatorStop::Exit(reason)) => Err(format!("member {id} exits: {reason}").into()),
        }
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
        self.run.machine(self.id).process.as_mut().expect("only a running member takes turns")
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
        let packets = messages.into_iter().map(|message| Packet { message, database: None });
        self.run.network.extend(packets);
        Ok(())
    }

    fn write_log(&mut self, work: LogWork) -> Result<(), OperatorStop> {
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
        if view.applied().0 > 0 {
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
                write_snap_file(&disk, &data_dir(), checkpoint.view()).map_err(unexpected)?;
                self.run.refresh_database(self.id, checkpoint.view());
                SimInput::Checkpointed(Some(Box::new((meta, written))))
            }
            NodeEvent::SendSnapshot(snapshot) => {
                let (message, checkpoint) = snapshot.encode();
                let chunks = checkpoint.export().and_then(Iterator::collect::<Result<Vec<_>, _>>);
                match chunks {
                    Ok(chunks) => {
                        let database = Some(Bytes::from(chunks.concat()));
                        self.run.network.push_back(Packet { message, database });
                        return Ok(());
                    }
                    Err(_) if self.run.machine(self.id).is_corrupt => {
                        SimInput::SnapshotSent(message.to, false)
                    }
                    Err(error) => return Err(unexpected(error).into()),
                }
            }
            NodeEvent::Backfill(span) => SimInput::Backfilled(span.read(&disk, &data_dir().wal())),
            NodeEvent::Refilled => {
                self.run.coverage.hit(Mark::RebuiltAfterEdit);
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
        if self.run.machines.contains_key(&sender) {
            self.process().inbox.push_back(SimInput::SenderConfirmed(sender));
        }
    }

    fn message_rejected(&mut self, _: StepError) {}

    fn fail(&mut self, fatal: NodeFatal) -> OperatorStop {
        OperatorStop::Exit(format!("{fatal:?}"))
    }
}
