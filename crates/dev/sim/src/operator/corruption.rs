//! Members that run with corrupt values or index files, and salvage of corrupt files.

use quoin_api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::{Compare, TxnRequest};
use quoin_api::mvccpb::KeyValue;
use quoin_datadir::rebuild;
use quoin_datadir::salvage::salvage;
use quoin_node::PINNED_SEGMENTS;
use quoin_raft::NodeId;
use quoin_store::View;
use quoin_vfs::{FileSystem as _, MemFs, OpenMode};

use super::OperatorRun;
use super::files::DirectoryImage;
use crate::check::{CheckResult, Violation, ensure, unexpected};
use crate::coverage::Mark;
use crate::member::SimInput;
use crate::sabotage::Sabotage;
use crate::simulation::data_dir;
use crate::store_files::{self, KEY_FILE};
use crate::workload::Workload;

/// How long a repair may delay a stop.
const REPAIR_TICKS_MAX: usize = 30;

impl OperatorRun {
    /// Corrupts a checkpoint, lineage or key file of a running member, requests a repair if the
    /// scrub finds that, and waits until the member is ready to stop.
    pub(super) fn corrupt_index(&mut self, id: NodeId) -> CheckResult {
        let Some(process) = &self.machines[&id].process else { return Ok(()) };
        let disk = process.disk.clone();
        let dir = data_dir().store();
        let mut names = disk.list(&dir).map_err(unexpected)?;
        let prefixes = ["checkpoint-", "lineage-", KEY_FILE];
        names.retain(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)));
        let Some(name) = names.get(self.rng.below(names.len().max(1))) else { return Ok(()) };

        self.note(&format!("{id}: {name} becomes corrupt"));
        let file = disk.open(&dir.join(name), OpenMode::ReadWrite).map_err(unexpected)?;
        file.write_at(b"corrupt", 0).map_err(unexpected)?;
        if name.starts_with(KEY_FILE) {
            self.coverage.hit(Mark::KeyFileRepaired);
        }

        if store_files::scrub(&disk).is_some() && !self.has_bug(Sabotage::IndexNotRepaired) {
            self.submit(id, SimInput::RepairCheckpoint)?;
        }
        for _ in 0..REPAIR_TICKS_MAX {
            if self.machine(id).process.as_mut().is_none_or(|it| it.node.prepare_stop()) {
                return Ok(());
            }
            self.tick()?;
        }
        Err(format!("member {id} does not repair {name}").into())
    }

    /// Sends client requests to members that have corrupt values, and then repairs the cluster.
    ///
    /// A member may exit at a committed entry that needs a corrupt value, because it must not guess
    /// the outcome. A single-member cluster must keep such entries out of its log.
    pub(super) fn run_with_corruption(&mut self) -> CheckResult {
        let mut corrupt = self.ids();
        corrupt.retain(|id| self.machines[id].is_corrupt);
        if corrupt.is_empty() {
            return Ok(());
        }

        self.await_leader()?;
        let lone = self.leader().filter(|_| self.machines.len() == 1);
        let held: Vec<_> = corrupt.iter().map(|&id| self.report(id)).collect::<Result<_, _>>()?;
        self.compare_all_values()?;
        self.serve()?;

        for (&id, held) in corrupt.iter().zip(held) {
            let Some(left) = self.log_segments(id)? else { continue };
            let released = held.iter().flatten().find(|name| !left.contains(name));
            ensure(released.is_none() || left.len() >= PINNED_SEGMENTS, || {
                format!("member {id} releases {released:?}, although its values are corrupt")
            })?;
        }
        if let Some(reason) = lone.and_then(|id| self.machines[&id].exit.as_ref()) {
            return Err(format!("one corrupt value stops the only member: {reason}").into());
        }
        self.check_states()?;

        for id in corrupt {
            // Mirror what the server does when a scrub or a read detects corruption.
            self.stop(id);
            self.await_leader()?;
            let files = self.machine(id).stopped.files.clone();
            let mark = |disk: &MemFs| rebuild::mark_corrupt(disk, &data_dir(), "corrupt value");
            self.machine(id).stopped.files.change(mark)?;
            if !self.start_rebuild(id, true)? {
                self.check_salvage(id, &files)?;
                return self.roll_back();
            }
            self.start(id)?;
        }
        Ok(())
    }

    /// Reports corrupt values as the scrub does, and returns the WAL segments from before that.
    fn report(&mut self, id: NodeId) -> Result<Option<Vec<String>>, Violation> {
        self.submit(id, SimInput::PinLog(!self.has_bug(Sabotage::LogNotPinned)))?;
        let segments = self.log_segments(id)?;
        self.submit(id, SimInput::RepairCheckpoint)?;
        Ok(segments)
    }

    /// Returns the names of the WAL segments, or `None` if the member is not running.
    fn log_segments(&self, id: NodeId) -> Result<Option<Vec<String>>, Violation> {
        let Some(process) = &self.machines[&id].process else { return Ok(None) };
        let names = process.disk.list(&data_dir().wal()).map_err(unexpected)?;
        Ok(Some(names.into_iter().filter(|name| name.ends_with(".wal")).collect()))
    }

    /// Proposes a value comparison on every key, which forces apply to read the value.
    fn compare_all_values(&mut self) -> CheckResult {
        let Some(leader) = self.leader() else { return Ok(()) };
        for pair in pairs(self.histories.latest())? {
            let operand = if self.rng.chance(500) { pair.value } else { pair.key.clone() };
            let compare = Compare {
                key: pair.key,
                target: CompareTarget::Value.into(),
                target_union: Some(TargetUnion::Value(operand)),
                ..Compare::default()
            };
            let txn = TxnRequest { compare: vec![compare], ..TxnRequest::default() };
            self.request(leader, &txn.into())?;
        }
        Ok(())
    }

    /// Checks that salvage either recovers every key of a stopped member or reports the loss.
    pub(super) fn check_salvage(&mut self, id: NodeId, files: &DirectoryImage) -> CheckResult {
        let machine = &self.machines[&id];
        let promises = &machine.stopped.promises;
        // Salvage also applies uncommitted entries, for which no history has a state.
        let is_known = promises.tail.is_empty() && !machine.is_rebuilding;
        let expected = self.histories.current().state_at(promises.commit.0).filter(|_| is_known);
        let Some(expected) = expected else { return Ok(()) };

        let salvaged = match salvage(&files.mount(), &data_dir()) {
            Ok(salvaged) => salvaged,
            Err(error) => {
                return ensure(!machine.is_corrupt, || format!("salvage of {id} fails: {error}"));
            }
        };

        let report = &salvaged.report;
        let unreported = |view: &View| {
            let pairs = pairs(view)?.into_iter().filter(|it| !report.keys.contains_key(&*it.key));
            Ok::<Vec<_>, Violation>(pairs.map(|pair| (pair.key, pair.value)).collect())
        };
        let (found, wanted) = (unreported(&salvaged.store.view())?, unreported(expected)?);
        ensure(found == wanted || !report.losses.is_empty(), || {
            format!("salvage of {id} reports {report:?} and has {found:?}, expected {wanted:?}")
        })?;

        self.coverage.hit(Mark::Salvaged);
        Ok(())
    }
}

fn pairs(view: &View) -> Result<Vec<KeyValue>, Violation> {
    Ok(view.range(&Workload::everything()).map_err(unexpected)?.kvs)
}
