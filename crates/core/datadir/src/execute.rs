//! Carries out the steps of a plan. It makes no decisions.
//!
//! Invariant: after a crash at any point, the next scan finds a directory that some plan completes.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quoin_raft::{HardState, Index, NodeId, SnapshotMeta, Term};
use quoin_store::{Checkpoint, Member, ReceivedDatabase, Store, TransferReceiver};
use quoin_vfs::{FileSystem, Lock};
use quoin_wal::{Replay, Wal, WalError, WalMetadata, WalOptions};

use crate::budget::{Budget, Writer};
use crate::convert::with_meta;
use crate::error::io_error;
use crate::files::{create_durably, keep, keep_copy};
use crate::inventory::LogSuffix;
use crate::lineage::{self, Lineage};
use crate::plan::{Base, StartupPlan, Step, TornCopy};
use crate::{Bootstrap, DataDir, Imported, Opened, RecoverError, RecoveredSnapshots, Scan};
use crate::{TakeoverError, autopilot, force_new_cluster, import, rebuild, restored};

/// A member that has lost the end of its log skips this many terms. It then cannot vote twice in
/// one term, and deposes a leader that still counts on its lost acknowledgments.
const TERMS_SKIPPED: u64 = 100;

/// Executes the plans of one start, and collects what they did.
pub(crate) struct Executor<'a> {
    budget: Arc<Budget>,
    fs: Arc<dyn FileSystem>,
    dir: DataDir,
    wal_options: &'a WalOptions,
    bootstrap: &'a Bootstrap,
    history_name: u64,
    log: Option<OpenLog>,
    imported: Option<Imported>,
    received: RecoveredSnapshots,
    forced_from: Option<Index>,
    torn: Option<TornCopy>,
}

/// The log, and the state that it continues.
struct OpenLog {
    wal: Wal,
    replay: Replay,
    state: Option<(Store, SnapshotMeta)>,
}

impl<'a> Executor<'a> {
    /// Creates the executor of one startup. `history_name` is a random number that identifies the
    /// new cluster history if `--force-new-cluster` takes effect.
    pub(crate) fn new(
        budget: Arc<Budget>,
        wal_options: &'a WalOptions,
        bootstrap: &'a Bootstrap,
        history_name: u64,
    ) -> Self {
        Self {
            fs: budget.fs(Writer::Store),
            dir: budget.dir().clone(),
            budget,
            wal_options,
            bootstrap,
            history_name,
            log: None,
            imported: None,
            received: RecoveredSnapshots::default(),
            forced_from: None,
            torn: None,
        }
    }

    /// Takes the steps of `plan`, which was made from `scan` under the WAL's `lock`.
    pub(crate) fn execute(
        &mut self,
        plan: &StartupPlan,
        scan: &mut Scan,
        mut lock: Option<Arc<dyn Lock>>,
    ) -> Result<(), RecoverError> {
        assert!(self.log.is_none(), "no plan changes the files of an open log");

        self.torn = self.torn.or(plan.torn);
        for step in &plan.steps {
            // An open log takes the lock itself.
            if matches!(step, Step::OpenLog(_) | Step::Rebase { .. }) {
                drop(lock.take());
            }
            self.take(step, scan)?;
        }
        Ok(())
    }

    /// Returns the result of a start whose last plan has opened the log.
    pub(crate) fn finish(self, scan: Scan) -> Result<Opened, RecoverError> {
        let Self { budget, fs, dir, bootstrap, log, imported, received, forced_from, torn, .. } =
            self;
        let OpenLog { wal, replay, state } = log.expect("a plan that uses a base opens the log");
        let (store, base) = state.unwrap_or_else(|| (Store::new(), SnapshotMeta::default()));
        save_member_list(fs.as_ref(), &dir, replay.metadata, &store, &bootstrap.members)?;

        let rebuild = scan.inventory.overview.rebuild().cloned();
        Ok(Opened {
            store,
            base,
            replay,
            wal,
            budget,
            imported,
            received,
            forced_from,
            torn,
            rebuild,
        })
    }

    /// Carries out one step of a startup plan. To keep a directory means to preserve it for the
    /// operator as `*.kept-<n>`.
    fn take(&mut self, step: &Step, scan: &mut Scan) -> Result<(), RecoverError> {
        let fs = self.fs.as_ref();
        let dir = &self.dir;
        let store = dir.store();
        let wal = dir.wal();

        match step {
            Step::Set(marker) => marker.set(fs, dir).map_err(io_error(&marker.path(dir)))?,
            Step::Clear(marker) => marker.clear(fs, dir).map_err(io_error(&marker.path(dir)))?,
            Step::SetAside => autopilot::set_aside(fs, dir)?,
            Step::Quarantine(rebuild) => rebuild.resume(fs, dir)?,
            Step::CleanUp => rebuild::clean_up(fs, dir)?,
            Step::DiscardPartialStore => rebuild::discard(fs, &store).map_err(io_error(&store))?,
            Step::CreateDirectories => {
                // If a crash lost a parent, all synced data under it would be lost too, and the
                // member would restart empty under an ID that has already voted.
                for path in [wal.parent().unwrap_or(Path::new("")), &store] {
                    create_durably(fs, path).map_err(io_error(path))?;
                }
            }
            Step::CreateLog => {
                // A rebuilt member keeps its original IDs, regardless of the current flags.
                let rebuild = scan.inventory.overview.rebuild();
                let metadata = rebuild.map_or(self.bootstrap.metadata, |rebuild| rebuild.metadata);
                Wal::create(self.budget.fs(Writer::Log), &wal, &metadata, self.wal_options)?;
            }
            Step::ForgetSyncedMark => Wal::forget_synced_mark(fs, &wal)?,
            Step::AdoptReceived(id) => {
                id.adopt(fs, &store)?;
                self.received.adopted = Some(*id);
            }
            Step::DiscardReceived(id) => {
                id.discard(fs, &store);
                self.received.discarded.push(*id);
            }
            Step::KeepStore => {
                scan.checkpoint = None;
                keep(fs, &store, &store).map_err(io_error(&store))?;
                create_durably(fs, &store).map_err(io_error(&store))?;
            }
            Step::KeepLog => keep_copy(fs, &wal).map_err(io_error(&wal))?,
            Step::RemoveLeftovers => Store::new().remove_unused_files(fs, &store),
            Step::Import => self.import(scan)?,
            Step::Rebase { base, index, log } => self.rebase(scan, *base, *index, log)?,
            Step::OpenLog(base) => self.open_log(scan, *base)?,
            Step::ConfirmBase => self.confirm_base()?,
            Step::WriteInitialEntries => {
                let members = &self.bootstrap.members;
                write_initial_entries(&mut self.log().wal, members)?;
                self.read_log_again()?;
            }
            Step::SkipTerms => self.skip_terms()?,
            Step::RemoveOthers => {
                let OpenLog { wal, replay, state } = self.log.as_mut().expect("the log is open");
                let base = state.as_ref();
                force_new_cluster::remove_others(fs, wal, replay, base, self.history_name)?;
                self.forced_from = Some(replay.hard_state.commit);
                self.read_log_again()?;
            }
        }
        Ok(())
    }

    /// Writes the database as a checkpoint, and loads that in its place.
    fn import(&mut self, scan: &mut Scan) -> Result<(), RecoverError> {
        assert!(scan.checkpoint.is_none(), "a store with a checkpoint is kept before an import");

        let fs = self.fs.as_ref();
        let store = self.dir.store();
        let (database, mut loaded) = scan.database.take().expect("the plan chose the database");
        let index = loaded.index;
        let revision = loaded.store.revision();

        let checkpoint = loaded.store.checkpoint(loaded.conf);
        let id = checkpoint.write(fs, &store).map_err(TakeoverError::from)?.id;
        drop((checkpoint, loaded.store));

        scan.checkpoint = Some(with_meta(Checkpoint::load(fs, &store, id)?));
        self.imported = Some(Imported { database, index, revision });
        Ok(())
    }

    /// Makes a state usable with a log that does not connect to it, in a torn copy.
    ///
    /// Makes `base` the checkpoint of `index`, which no entry of the log follows, and records it
    /// there as a committed snapshot. If that renumbers the state, the v3 writes of the skipped
    /// entries are lost.
    fn rebase(
        &self,
        scan: &mut Scan,
        base: Base,
        index: Index,
        log: &LogSuffix,
    ) -> Result<(), RecoverError> {
        let state = match base {
            Base::Database => scan.database.take().map(|(_, loaded)| with_meta(loaded)),
            Base::Checkpoint | Base::Empty => scan.checkpoint.take(),
        };
        let (mut store, meta) = state.expect("the plan chose a state that is loaded");
        let is_renumbered = index > meta.index;

        // The `.snap` file is what `etcdctl backup` saves of the v2 store. One that cannot be read
        // leaves the keys of the base, and the loss is reported either way.
        if base == Base::Database
            && is_renumbered
            && let Ok(Some(replayed)) = import::replay_v2(self.fs.as_ref(), &self.dir, &log.from)
        {
            replayed.update_v2_keys(&mut store);
        }

        let log_fs = self.budget.fs(Writer::Log);
        let (mut wal, replay) =
            Wal::open(log_fs, &self.dir.wal(), Some(&log.from), self.wal_options)?;

        // After a crash before the record, the checkpoint is ahead of the log: a torn copy again.
        let term = log.term.max(meta.term);
        let meta =
            SnapshotMeta { index, term: if is_renumbered { term } else { meta.term }, ..meta };
        let path = self.dir.store();
        if is_renumbered || base == Base::Database {
            store.skip_entries(index.0, meta.term.0);
            store.checkpoint(store.view().conf()).write(self.fs.as_ref(), &path)?;
        } else {
            // The old lineage file names a position in the lost end of the log.
            lineage::write(self.fs.as_ref(), &path, index, wal.position())
                .map_err(io_error(&path))?;
        }

        wal.append_snapshot(&meta)?;
        wal.append(Some(&HardState { term, commit: index, ..replay.hard_state }), &[])?;
        Ok(wal.sync()?)
    }

    /// Opens the WAL for appending, and finds the entries after `base`, the state chosen for
    /// replay.
    fn open_log(&mut self, scan: &mut Scan, base: Base) -> Result<(), RecoverError> {
        scan.database = None;
        let state = scan.checkpoint.take();
        assert_eq!(state.is_none(), base == Base::Empty, "any other base is a checkpoint by now");

        let from = state.as_ref().map(|(_, meta)| meta);
        let (wal, replay) =
            Wal::open(self.budget.fs(Writer::Log), &self.dir.wal(), from, self.wal_options)?;
        self.log = Some(OpenLog { wal, replay, state });
        Ok(())
    }

    fn skip_terms(&mut self) -> Result<(), WalError> {
        let OpenLog { wal, replay, .. } = self.log();
        let term = Term(replay.hard_state.term.0.saturating_add(TERMS_SKIPPED));
        wal.append(Some(&HardState { term, vote: NodeId::NONE, ..replay.hard_state }), &[])?;
        wal.sync()?;
        self.read_log_again()
    }

    /// Updates the replay after a step has appended entries to the open log.
    fn read_log_again(&mut self) -> Result<(), WalError> {
        let OpenLog { replay, state, .. } = self.log.as_mut().expect("the log is open");
        let from = state.as_ref().map(|(_, meta)| meta);
        let current = quoin_wal::read(self.fs.as_ref(), &self.dir.wal(), from)?;
        *replay = Replay { repaired: replay.repaired.take(), ..current };
        Ok(())
    }

    /// Makes the state that the log was opened from the only one in the store directory, and ties
    /// it to this WAL.
    ///
    /// The tie is the lineage file: a WAL position and checksum, by which later starts detect a
    /// replaced or rolled-back log.
    fn confirm_base(&mut self) -> Result<(), RecoverError> {
        let fs = self.fs.as_ref();
        let path = self.dir.store();
        let OpenLog { wal, replay, state } = self.log.as_mut().expect("the log is open");

        ReceivedDatabase::remove_unfinished(fs, &path);
        TransferReceiver::remove_unfinished(fs, &path);

        // Remove lineage files left by interrupted checkpoints. A later checkpoint at the same
        // index could belong to a different history.
        let index = state.as_ref().map(|(_, meta)| meta.index);
        lineage::remove(fs, &path, |of| Some(of) != index).map_err(io_error(&path))?;

        let Some((store, meta)) = state else { return Ok(()) };
        store.remove_unused_files(fs, &path);

        let is_recorded = replay.snapshots.iter().any(|snapshot| snapshot.index == meta.index);
        if self.imported.is_some() && !is_recorded {
            // Record that this checkpoint existed, because the earlier entries may not be enough to
            // reproduce the imported state.
            wal.append_snapshot(meta)?;
            wal.append(Some(&replay.hard_state), &[])?;
            wal.sync()?;
            replay.snapshots.push(meta.clone());
        }

        let file = lineage::path(&path, meta.index);
        if let Lineage::Known(_) = lineage::read(fs, &path, meta.index).map_err(io_error(&file))? {
            return Ok(());
        }
        unless_full(lineage::write(fs, &path, meta.index, wal.position())).map_err(io_error(&file))
    }

    fn log(&mut self) -> &mut OpenLog {
        self.log.as_mut().expect("the log is open")
    }
}

/// Ignores a full disk, which must not keep a member from starting.
fn unless_full(written: io::Result<()>) -> io::Result<()> {
    match written {
        Err(error) if quoin_vfs::is_full(&error) => Ok(()),
        other => other,
    }
}

/// Writes the member list that a later rebuild uses to find its peers. A full disk is ignored:
/// without the list a rebuild may need an operator, but that must not block startup.
fn save_member_list(
    fs: &dyn FileSystem,
    dir: &DataDir,
    metadata: WalMetadata,
    store: &Store,
    initial_members: &[Member],
) -> Result<(), RecoverError> {
    let membership = store.membership();
    let saved = if membership.members().next().is_some() {
        rebuild::save_member_list(fs, dir, metadata, membership.members())
    } else if initial_members.iter().any(|member| member.id == metadata.node.0) {
        // In a new cluster, the initial members are in the log but not yet applied.
        rebuild::save_member_list(fs, dir, metadata, initial_members.iter())
    } else {
        // This member joined later, so the IDs that its flags imply are wrong.
        Ok(())
    };
    unless_full(saved).map_err(io_error(&dir.store()))
}

/// Writes the initial entries of a new cluster, which are identical on every member.
fn write_initial_entries(wal: &mut Wal, members: &[Member]) -> Result<(), WalError> {
    let (hard_state, entries) = restored::first_entries(members);
    // Use one sync: a member with only some of these entries would disagree about the voters.
    wal.append(Some(&hard_state), &entries)?;
    wal.sync()
}
