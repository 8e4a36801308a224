//! Edits the files of stopped members, and simulates how the server and the operator react.
//!
//! `undetectable` lists the edits that a member cannot detect. Raft guarantees nothing for a
//! cluster with such a member, so the operator restores its files before it contacts its peers.

use std::path::Path;

use quoin_datadir::rebuild::{Rebuild, SurvivingState};
use quoin_datadir::{Marker, RecoverError};
use quoin_health::{HealthEvidence, VoterReport};
use quoin_node::life::Life;
use quoin_node::startup::{StartCase, StartStep};
use quoin_node::survey::{PeerAnswer, PeerSurvey};
use quoin_raft::{NodeId, Term};
use quoin_vfs::FileSystem as _;

use super::OperatorRun;
use super::files::{DirectoryImage, EditKind};
use super::machine::StoppedMember;
use super::undetectable::{DirectoryEdit, holds_data};
use crate::check::{CheckResult, Violation, ensure, unexpected};
use crate::coverage::Mark;
use crate::simulation::{DATA_ROOT, data_dir};
use crate::store_files::{KEY_FILE, VALUE_FILE, has_prefix};

const EDITS: [EditKind; 9] = [
    EditKind::Delete,
    EditKind::DeleteByPrefix,
    EditKind::Truncate,
    EditKind::FlipBit,
    EditKind::FlipBit,
    EditKind::FlipBit,
    EditKind::Replace,
    EditKind::Replace,
    EditKind::UnpackOver,
];

/// A member that refused to start after an edit.
struct RefusedStart {
    id: NodeId,
    error: RecoverError,
    change: DirectoryEdit,
}

impl OperatorRun {
    /// Edits the files of one member, or of several at once.
    pub(super) fn tamper(&mut self) -> CheckResult {
        let mut victims = self.ids();
        let first = *self.rng.pick(&victims);
        let others = *self.rng.pick(&[0, 0, 500, 1000]);
        victims.retain(|id| *id == first || self.rng.chance(others));
        victims.iter().for_each(|id| self.stop(*id));
        let mut refusals = Vec::new();
        for id in victims {
            refusals.extend(self.edit_and_start(id)?);
        }
        for refusal in refusals {
            self.await_leader()?;
            self.resolve(refusal)?;
        }
        self.run_with_corruption()
    }

    fn edit_and_start(&mut self, id: NodeId) -> Result<Option<RefusedStart>, Violation> {
        let original = self.machine(id).stopped.files.clone();
        let mut edited = original.clone();
        let mut has_copies = false;
        let mut foreign = Vec::new();
        for _ in 0..*self.rng.pick(&[1, 1, 1, 2]) {
            let edit = *self.rng.pick(&EDITS);
            // Prefer recent backups, whose files are the hardest to distinguish from the current
            // ones.
            let count = self.backups.len();
            let number = self.rng.below(count).max(self.rng.below(count));
            let members = &self.backups[number].members;
            let ids: Vec<NodeId> = members.keys().copied().collect();
            let is_own = members.contains_key(&id) && self.rng.chance(700);
            let source = if is_own { id } else { *self.rng.pick(&ids) };

            let Some(mut text) = edited.edit(edit, &members[&source].files, &mut self.rng) else {
                continue;
            };
            if matches!(edit, EditKind::Replace | EditKind::UnpackOver) {
                has_copies = true;
                if self.backups[number].history != self.histories.current_number() {
                    foreign.push(members[&source].files.clone());
                }
                text += &format!(" from {source} in backup {number}");
            }
            self.note(&format!("{id}: {text}"));
        }

        let change = DirectoryEdit { original, edited, has_copies, foreign };
        self.count_edited_files(&change);
        if !has_copies && !change.is_log_replaced() {
            self.check_salvage(id, &change.edited)?;
        }
        self.start_edited(id, change)
    }

    fn count_edited_files(&mut self, DirectoryEdit { original, edited, .. }: &DirectoryEdit) {
        for (path, _) in original.contents().filter(|it| edited.content(it.0) != Some(it.1)) {
            if has_prefix(path, KEY_FILE) {
                self.coverage.hit(Mark::KeyFileEdited);
            } else if has_prefix(path, VALUE_FILE) {
                let is_linked = edited.links().iter().any(|(values, _)| values == path);
                let mark = if is_linked { Mark::LinkedFileEdited } else { Mark::ValueFileEdited };
                self.coverage.hit(mark);
            }
        }
    }

    fn start_edited(
        &mut self,
        id: NodeId,
        change: DirectoryEdit,
    ) -> Result<Option<RefusedStart>, Violation> {
        let edited = &change.edited;
        if change.leaves_no_data() {
            return self.restore_original(id, change.original).map(|()| None);
        }

        let stopped = &mut self.machine(id).stopped;
        stopped.files = edited.clone();
        // Deleting this file with the flag set is the documented way to force a cluster again.
        stopped.has_force_flag &= edited.has(Marker::Forced);

        let mut started = match self.recover(id) {
            Ok(started) => started,
            Err(error) => {
                self.coverage.hit(Mark::EditRefused);
                check_message(&error)?;
                return Ok(Some(RefusedStart { id, error, change }));
            }
        };

        let is_trusted_blindly = change.has_checkpoint_without_lineage()
            || (started.is_imported && change.affects_import());
        if is_trusted_blindly {
            return self.restore_original(id, change.original).map(|()| None);
        }

        // A sibling history uses the same terms, so Raft takes its extra entries for the leader's.
        let has_foreign_entries = change.has_sibling_log() && self.has_longer_log(id, &started);
        if change.may_be_another_member()
            && (has_foreign_entries || self.check_promises(id, &started).is_err())
        {
            self.check_not_mixed(id, &started)?;
            return self.restore_original(id, change.original).map(|()| None);
        }

        if change.has_copies {
            // Recover twice: the first recovery rewrites some files, which can expose foreign ones
            // to the next.
            self.machine(id).stopped.files = started.files();
            if let Err(error) = self.recover(id) {
                check_message(&error)?;
                self.machine(id).stopped.files = change.original;
                return self.start(id).map(|()| None);
            }
        }

        if change.affects_import() {
            started.mark_database();
        }
        self.coverage.hit(Mark::EditSurvived);
        self.admit(id, started).map(|()| None)
    }

    /// Restores the original files after an undetectable edit, and starts the member.
    fn restore_original(&mut self, id: NodeId, original: DirectoryImage) -> CheckResult {
        self.coverage.hit(Mark::EditUndetectable);
        self.note(&format!("{id} cannot detect this, and gets its files back"));
        self.machine(id).stopped.files = original;
        self.start(id)
    }

    /// Handles a refused start by rebuilding the member, as the server would, or by undoing the
    /// edit.
    fn resolve(&mut self, RefusedStart { id, error, change }: RefusedStart) -> CheckResult {
        if error.is_corruption() && self.start_rebuild(id, change.keeps_id())? {
            return self.continue_rebuild(id);
        }
        self.undo(id, &change)
    }

    fn undo(&mut self, id: NodeId, change: &DirectoryEdit) -> CheckResult {
        self.coverage.hit(Mark::EditUndone);
        self.note(&format!("{id}: the edit is undone"));
        let files = &mut self.machine(id).stopped.files;
        files.undo(&change.original, &change.edited);
        // A start that fails after opening the WAL has already moved the `synced` mark, so restore
        // that too.
        files.unpack(change.original.filter(|path| path == data_dir().wal().join("synced")));
        self.start(id)
    }

    /// Starts a rebuild by moving the member's files aside, if the cluster can spare the member.
    /// Returns false otherwise. Unless `knows_id` is set, only the WAL identifies the member, and
    /// the WAL may be foreign.
    pub(super) fn start_rebuild(&mut self, id: NodeId, knows_id: bool) -> Result<bool, Violation> {
        let stopped = &self.machines[&id].stopped;
        let own = stopped.promises.metadata;
        let remains = SurvivingState::read(&stopped.files.mount(), &data_dir());
        // The server aborts the rebuild unless its peers list the member that the files identify.
        let is_listed = |it: &quoin_wal::WalMetadata| {
            it.cluster == own.cluster && self.machines.contains_key(&it.node)
        };
        let Some(metadata) = remains.metadata.filter(is_listed) else { return Ok(false) };
        if !self.can_spare(id) || (metadata != own && !knows_id) {
            return Ok(false);
        }
        ensure(metadata == own, || format!("member {id} is rebuilt as {}", metadata.node))?;
        self.quarantine(id).map(|()| true)
    }

    /// Moves the files of a stopped member aside, so that its next start refills an empty log.
    pub(super) fn quarantine(&mut self, id: NodeId) -> CheckResult {
        self.note(&format!("{id} is rebuilt"));
        let machine = self.machine(id);
        machine.is_rebuilding = true;
        let StoppedMember { files, promises, .. } = &mut machine.stopped;
        let before = files.clone();

        let dir = data_dir();
        files.change(|disk| {
            disk.create_dir_all(&Path::new(DATA_ROOT).join("member")).map_err(unexpected)?;
            let term = SurvivingState::read(disk, &dir).term;
            let rebuild = Rebuild { metadata: promises.metadata, term, contacts: Vec::new() };
            rebuild.start(disk, &dir).map_err(unexpected)
        })?;

        for (path, content) in before.contents().filter(|(path, _)| holds_data(path)) {
            ensure(files.contents().any(|(_, kept)| kept == content), || {
                format!("member {id} deletes {} before it has another copy", path.display())
            })?;
        }
        Ok(())
    }

    /// Starts a member that is being rebuilt, and sometimes interrupts the rebuild with another
    /// edit.
    fn continue_rebuild(&mut self, id: NodeId) -> CheckResult {
        self.start(id)?;
        if !self.machine(id).is_rebuilding || !self.rng.chance(300) {
            return Ok(());
        }
        self.stop(id);
        match self.edit_and_start(id)? {
            Some(refusal) => self.undo(id, &refusal.change),
            None => Ok(()),
        }
    }

    /// Returns whether the cluster has a leader, and can spare member `id`.
    fn can_spare(&self, id: NodeId) -> bool {
        let report = |voter: u64| {
            let machine = &self.machines[&NodeId(voter)];
            // A corrupt member is about to be rebuilt.
            let is_rebuilding = machine.is_rebuilding || machine.is_corrupt;
            let evidence = HealthEvidence { is_rebuilding, ..HealthEvidence::default() };
            let is_up = machine.process.is_some();
            VoterReport { id: voter, is_up, evidence, ..VoterReport::default() }
        };
        let Some(mut cluster) = self.leader().and_then(|it| self.cluster_at(it)) else {
            return false;
        };

        // Only runs of forks publish client URLs, but every member here has run.
        cluster.members.iter_mut().for_each(|it| it.client_urls.clone_from(&it.peer_urls));

        let metadata = self.machines[&id].stopped.promises.metadata;
        let contacts = cluster.members.iter().flat_map(|it| it.peer_urls.clone()).collect();
        let case = StartCase::Corrupt(Rebuild { metadata, term: Term::ZERO, contacts });
        let node = |_| PeerAnswer::Member(cluster.clone());
        let health = |voter: NodeId| Some(report(voter.0)).filter(|it| it.is_up);
        let step =
            self.start_step(&mut Life::default(), &case, PeerSurvey::default(), node, health);
        step == StartStep::Rebuild(metadata)
    }
}

/// Checks that a recovery error names a file or directory, or describes a problem with the log.
fn check_message(error: &RecoverError) -> CheckResult {
    let text = error.to_string();
    ensure(text.contains(DATA_ROOT) || text.contains("the log"), || {
        format!("a refusal does not name its cause: {text}")
    })
}
