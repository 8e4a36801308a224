//! Decides from an inventory what happens to a data directory. Everything here is a pure function.
//!
//! A plan is a list of steps and an outcome. Steps that move directories end the plan, and the next
//! one starts from a new inventory. `kind` decides where the IDs come from, `base` chooses the
//! state that the log continues, `torn` handles a copy of a running member, `version` refuses the
//! data of a newer etcd, and `rebuild` decides whether the peers can repair a refusal.
//!
//! Invariants:
//! - A plan deletes only files whose data the chosen state and the log also hold. Everything else
//!   that it replaces is kept for the operator.
//! - A refusal changes no data, and has a remedy.
//! - A plan for reading has no steps.

use std::sync::Arc;

use quoin_api::replica::is_replica_id;
use quoin_bbolt::Origin;
use quoin_raft::{Index, Term};
use quoin_store::ReceivedId;

use crate::inventory::{FileFault, Inventory, LogFacts, LogSuffix, Overview, Phase};
use crate::{Marker, MismatchError, Rebuild, RecoverError};

mod base;
mod kind;
mod rebuild;
mod text;
mod torn;
mod version;

pub use base::Base;
use base::Choice;
pub use kind::{BlankRule, FoundingFlags, StartKind};
pub use rebuild::{RebuildObstacle, RebuildSite, plan_rebuild};
pub use text::salvage_command;
pub use torn::TornCopy;

/// The intended use of the directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Read the member's state, as the offline tools do.
    Read,
    /// Run the member.
    Start(StartFlags),
}

/// The settings of a start that affect the files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StartFlags {
    /// `--force-new-cluster`.
    pub force_new_cluster: bool,
    /// Whether a log that has lost its end is used. [`crate::short_log`] decides that.
    pub accepts_short_log: bool,
    /// Whether a removed member becomes a blank node, as under autopilot.
    pub rejoins: bool,
    /// The IDs of the initial members, if the flags found a new cluster.
    pub founders: Vec<u64>,
    /// Whether an earlier plan of this start created the log.
    pub is_new: bool,
}

/// The steps to take, and what follows them.
#[derive(Clone, Debug)]
pub struct StartupPlan {
    /// The steps, in order. A crash between or within them is safe.
    pub steps: Vec<Step>,
    /// The result after the steps.
    pub outcome: Outcome,
    /// The missing entries, if the plan accepts an incomplete copy.
    pub torn: Option<TornCopy>,
}

/// One change to the directory.
#[derive(Clone, Debug)]
pub enum Step {
    /// Creates a marker.
    Set(Marker),
    /// Removes a marker.
    Clear(Marker),
    /// Renames the directories of a removed member to `*.kept-<n>`.
    SetAside,
    /// Renames the directories of a corrupt member to `*.damaged`.
    Quarantine(Rebuild),
    /// Deletes or keeps what a rebuild has left, as its marker specifies.
    CleanUp,
    /// Deletes the store of a refill that has no log.
    DiscardPartialStore,
    /// Creates the store directory and the parent of the WAL directory.
    CreateDirectories,
    /// Creates an empty log.
    CreateLog,
    /// Removes the synced mark of a log that stops before it.
    ForgetSyncedMark,
    /// Renames a received snapshot to the newest checkpoint.
    AdoptReceived(ReceivedId),
    /// Deletes a received snapshot that Raft did not accept.
    DiscardReceived(ReceivedId),
    /// Renames the store directory to `store.kept-<n>`, and creates an empty one.
    KeepStore,
    /// Copies the log to `wal.kept-<n>`.
    KeepLog,
    /// Deletes the segments of an interrupted first checkpoint or import.
    RemoveLeftovers,
    /// Writes the database as the first checkpoint.
    Import,
    /// Writes `base` as the checkpoint of entry `index`, and records that in the log.
    Rebase {
        /// The state to continue from.
        base: Base,
        /// The last entry of `base`, or an index after all that the files mention.
        index: Index,
        /// The log that gets the record.
        log: LogSuffix,
    },
    /// Opens the log after the base, and truncates a torn tail.
    OpenLog(Base),
    /// Deletes the store's files that the base does not use, and writes its lineage file.
    ConfirmBase,
    /// Appends the entries that add the initial members.
    WriteInitialEntries,
    /// Enters a term above any in which the lost end of the log may have recorded a vote.
    SkipTerms,
    /// Appends entries that remove all other members.
    RemoveOthers,
}

/// The result of a plan, after its steps.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// Scan and plan again.
    Rescan,
    /// Use this state and the log after it.
    Use(Base),
    /// Stop.
    Refuse(Refusal),
}

/// Why a directory cannot be used.
#[derive(Clone, Debug)]
pub struct Refusal {
    /// The cause, which names the files.
    pub cause: FileFault,
    /// The action for the operator.
    pub remedy: Remedy,
}

/// A way out of a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Start with `--force-new-cluster`, which accepts this incomplete copy.
    ForceNewCluster,
    /// Recover the keys with `etcdutl salvage`.
    Salvage,
    /// Discard quoin's files, and continue with etcd's.
    UseEtcdData,
    /// Name the WAL directory that belongs to the store.
    SetWalDir,
    /// Start without `--force-new-cluster`, so that the rebuild completes.
    FinishRebuild,
    /// Start under autopilot, which joins the cluster again.
    Rejoin,
    /// Restore a snapshot into an empty directory.
    Restore,
    /// Lower the cluster version with the etcd that raised it.
    Downgrade,
    /// Make the files accessible.
    FixAccess,
}

/// Plans what happens to the directory that `inventory` describes.
#[must_use]
pub fn plan(inventory: &Inventory, purpose: &Purpose) -> StartupPlan {
    let Purpose::Start(flags) = purpose else {
        let outcome = match plan_read(inventory) {
            Ok(base) => Outcome::Use(base),
            Err(cause) => refuse(inventory, cause),
        };
        return StartupPlan { steps: Vec::new(), outcome, torn: None };
    };

    let mut plan = StartupPlan { steps: Vec::new(), outcome: Outcome::Rescan, torn: None };
    // This precedes a refusal too, so that the flag takes effect at the start after that.
    if !flags.force_new_cluster && inventory.overview.has(Marker::Forced) {
        plan.steps.push(Step::Clear(Marker::Forced));
    }

    let steps_before = plan.steps.len();
    if let Err(cause) = plan.add_start(inventory, flags) {
        assert_eq!(plan.steps.len(), steps_before, "a refusal changes no data");
        plan.outcome = refuse(inventory, cause);
    }
    plan
}

impl StartFlags {
    /// Returns whether `--force-new-cluster` takes effect. A repeated flag needs
    /// [`force_again`](crate::choice::force_again) first.
    #[must_use]
    pub fn is_forced(&self, overview: &Overview) -> bool {
        self.force_new_cluster && !overview.has(Marker::Forced)
    }
}

/// Returns the step that completes an interrupted move of the directories, if there is one.
///
/// # Errors
/// Fails if the member must not start in this phase.
pub fn unfinished_move(
    overview: &Overview,
    flags: &StartFlags,
) -> Result<Option<Step>, RecoverError> {
    // A forced start would treat a partial log as complete, although the quarantined files hold
    // more data.
    if overview.rebuild().is_some() && flags.is_forced(overview) {
        return Err(rebuild_in_progress(overview));
    }

    Ok(match &overview.phase {
        Phase::Removed if flags.rejoins || overview.has(Marker::Discarded) => Some(Step::SetAside),
        // On an empty directory, the other flags could bootstrap a second cluster.
        Phase::Removed => {
            return Err(RecoverError::Removed { marker: Marker::Removed.path(&overview.dir) });
        }
        Phase::Quarantining(rebuild) => Some(Step::Quarantine(rebuild.clone())),
        Phase::CleaningUp => Some(Step::CleanUp),
        Phase::Refilling(_) if !overview.has_log && overview.has_store => {
            Some(Step::DiscardPartialStore)
        }
        Phase::Refilling(_) | Phase::Normal => None,
    })
}

/// Checks that a directory without a WAL has never had one.
///
/// An unmounted WAL disk looks like a new member. Bootstrapping again would lose acknowledged
/// entries and could vote twice in one term.
///
/// # Errors
/// Fails if other files show that a WAL existed.
pub fn check_blank(overview: &Overview) -> Result<(), RecoverError> {
    let dir = &overview.dir;
    if overview.has_store {
        return Err(RecoverError::NoLog { store: dir.store(), wal: dir.wal() });
    }
    if overview.origin == Some(Origin::Placeholder) || overview.copy_index() > Index::ZERO {
        return Err(RecoverError::NoLog { store: dir.snap(), wal: dir.wal() });
    }
    Ok(())
}

impl StartupPlan {
    /// Adds the steps of a start. Adds none if it fails.
    fn add_start(&mut self, inventory: &Inventory, flags: &StartFlags) -> Result<(), FileFault> {
        let overview = &inventory.overview;
        if let Some(step) = unfinished_move(overview, flags)? {
            self.steps.push(step);
            return Ok(());
        }
        version::check(inventory)?;
        let Some(log) = &inventory.log else { return self.add_new_log(inventory) };

        let is_forced = flags.is_forced(overview);
        check_same_member(overview, log)?;
        check_not_marked(overview, log, is_forced)?;

        match base::choose(inventory, log) {
            Ok(choice) => self.add_open(inventory, flags, choice),
            Err(cause) => {
                let is_allowed = |torn: &torn::Acceptance| {
                    is_forced || (flags.accepts_short_log && torn.is_short_log(overview))
                };
                let torn = torn::accept(inventory, log).filter(is_allowed).ok_or(cause)?;
                self.add_torn(inventory, flags, torn);
            }
        }
        Ok(())
    }

    /// Plans an empty WAL for a directory that has none. Except during a rebuild, fails if other
    /// files show that a WAL was lost.
    fn add_new_log(&mut self, inventory: &Inventory) -> Result<(), FileFault> {
        if inventory.overview.rebuild().is_none() {
            check_blank(&inventory.overview)?;
            // A database with data requires a WAL.
            if let Some(database) = inventory.database.clone() {
                database?.replay?;
            }
        }

        self.steps.extend([Step::CreateDirectories, Step::CreateLog]);
        Ok(())
    }

    /// Plans a start from a torn copy, such as files copied one by one from a running member.
    ///
    /// If the log does not connect to the chosen state, a copy of the log is kept. A forced start
    /// renumbers the state to follow every known entry. Any other keeps the index and term, which
    /// its peers compare with their logs.
    fn add_torn(&mut self, inventory: &Inventory, flags: &StartFlags, torn: torn::Acceptance) {
        let is_forced = flags.is_forced(&inventory.overview);
        assert!(is_forced || flags.accepts_short_log, "no other start accepts a torn copy");

        self.torn = Some(torn.report);
        let forget_mark = torn.report.is_log_short.then_some(Step::ForgetSyncedMark);
        match torn.link {
            torn::Link::Replay(replay) => {
                self.steps.extend(forget_mark);
                self.add_open(inventory, flags, Choice { base: torn.base, replay })
            }
            torn::Link::Gap(log) => {
                assert!(torn.report.known >= log.last, "a rebased state follows the whole log");
                self.steps.push(Step::KeepLog);
                self.add_store_for(inventory, torn.base);

                // The mark may be the only proof of the loss. After a crash between the next two
                // steps, the start may need `--force-new-cluster`.
                self.steps.extend(forget_mark);
                let index = if is_forced { torn.report.known.next() } else { torn.report.kept };
                self.steps.push(Step::Rebase { base: torn.base, index, log });
            }
        }
    }

    /// Adds the steps that make the store directory ready to hold `base`, the state on which the
    /// log is replayed. `KeepStore` renames the old directory for the operator.
    fn add_store_for(&mut self, inventory: &Inventory, base: Base) {
        let overview = &inventory.overview;
        self.steps.push(Step::CreateDirectories);
        self.steps.extend(inventory.unrecorded.iter().copied().map(Step::DiscardReceived));

        // Once the member has run, segments may be all that is left of a lost checkpoint.
        let may_hold_data = inventory.checkpoint.is_some()
            || (overview.has_segments && overview.has(Marker::LogBegun));
        match base {
            Base::Checkpoint => {
                let received = inventory.checkpoint.as_ref().and_then(|it| it.received);
                self.steps.extend(received.map(Step::AdoptReceived));
            }
            Base::Database if may_hold_data => self.steps.push(Step::KeepStore),
            Base::Database | Base::Empty if overview.has_segments => {
                assert!(inventory.checkpoint.is_none(), "a checkpoint's segments are kept");
                self.steps.push(Step::RemoveLeftovers);
            }
            Base::Database | Base::Empty => {}
        }
    }

    /// Adds the final steps of a start: open the log on `base`, and then bootstrap or force a new
    /// cluster if the flags ask for it.
    fn add_open(
        &mut self,
        inventory: &Inventory,
        flags: &StartFlags,
        Choice { base, replay }: Choice,
    ) {
        let overview = &inventory.overview;
        self.add_store_for(inventory, base);
        if base == Base::Database {
            self.steps.push(Step::Import);
        }
        // The marker follows the durable WAL, and precedes any vote or acknowledgment.
        self.steps.extend([Step::OpenLog(base), Step::ConfirmBase, Step::Set(Marker::LogBegun)]);

        // This also covers a crash after the WAL was created but before it had the entries.
        let owner = inventory.log.as_ref().and_then(|log| log.owner);
        let is_founder = owner.is_some_and(|owner| flags.founders.contains(&owner.node.0));
        if base == Base::Empty && replay.is_untouched && is_founder && overview.rebuild().is_none()
        {
            self.steps.push(Step::WriteInitialEntries);
        }

        if flags.accepts_short_log {
            self.steps.push(Step::SkipTerms);
        }

        if flags.is_forced(overview) {
            if !flags.is_new {
                self.steps.push(Step::RemoveOthers);
            }
            // A rebuild is no longer possible. A new member needs the other marker too, or its next
            // start would remove the other members.
            self.steps.extend([Step::Clear(Marker::Corrupt), Step::Set(Marker::Forced)]);
        }

        // These apply only to a blank node.
        for marker in [Marker::Newcomer, Marker::Founding, Marker::Discarded] {
            if overview.has(marker) {
                self.steps.push(Step::Clear(marker));
            }
        }
        self.outcome = Outcome::Use(base);
    }
}

/// Chooses the state on which an offline tool replays the log. Fails during a rebuild, whose files
/// are incomplete.
fn plan_read(inventory: &Inventory) -> Result<Base, FileFault> {
    let overview = &inventory.overview;
    if overview.rebuild().is_some() {
        return Err(Arc::new(rebuild_in_progress(overview)));
    }

    let no_log = || RecoverError::NoLog { store: overview.dir.store(), wal: overview.dir.wal() };
    let log = inventory.log.as_ref().ok_or_else(no_log)?;
    check_same_member(overview, log)?;
    Ok(base::choose(inventory, log)?.base)
}

fn check_same_member(overview: &Overview, log: &LogFacts) -> Result<(), RecoverError> {
    match (log.owner, overview.store_owner) {
        (Some(of_log), Some(of_store)) if of_log != of_store => {
            let wal = overview.dir.wal();
            let store = overview.dir.store();
            Err(MismatchError::ForeignLog { wal, of_log, store, of_store }.into())
        }
        _ => Ok(()),
    }
}

/// Fails if the markers say that the files must not be used.
fn check_not_marked(
    overview: &Overview,
    log: &LogFacts,
    is_forced: bool,
) -> Result<(), RecoverError> {
    // A forced start has no peers to rebuild from, so it serves the data that is intact.
    if !is_forced && let Some(reason) = &overview.corruption {
        return Err(RecoverError::MarkedCorrupt {
            path: Marker::Corrupt.path(&overview.dir),
            reason: reason.clone(),
        });
    }

    // A WAL from before the rebuild would be mistaken for a complete refill, which always has a
    // later term. A replica's may not, so Raft has the leader check that log again.
    let term = log.refilled_term;
    if let Some(rebuild) = overview.rebuild()
        && !is_replica_id(rebuild.metadata.node.0)
        && Term::ZERO < term
        && term <= rebuild.term
    {
        let reason = "the log of this rebuild was replaced by an older one".to_owned();
        return Err(RecoverError::MarkedCorrupt { path: overview.dir.wal(), reason });
    }
    Ok(())
}

fn rebuild_in_progress(Overview { dir, .. }: &Overview) -> RecoverError {
    let note = Marker::Rebuild.path(dir);
    RecoverError::RebuildInProgress { wal: dir.wal(), store: dir.store(), snap: dir.snap(), note }
}

/// Returns the refusal for `cause`, with the remedy to suggest to the operator. A torn copy, made
/// file by file from a running member, can be started with `--force-new-cluster`.
fn refuse(inventory: &Inventory, cause: FileFault) -> Outcome {
    let overview = &inventory.overview;
    let may_force = overview.phase == Phase::Normal;
    let is_torn = || {
        let log = inventory.log.as_ref();
        log.is_some_and(|log| {
            base::choose(inventory, log).is_err() && torn::accept(inventory, log).is_some()
        })
    };

    let remedy = match &*cause {
        RecoverError::Removed { .. } => Remedy::Rejoin,
        RecoverError::RebuildInProgress { .. } => Remedy::FinishRebuild,
        RecoverError::NewerVersion { .. } => Remedy::Downgrade,
        RecoverError::Mismatch(MismatchError::RolledBack { .. }) => Remedy::UseEtcdData,
        RecoverError::Mismatch(MismatchError::ForeignLog { .. }) => Remedy::SetWalDir,
        _ if inventory.log.is_none() && !matches!(inventory.database, Some(Err(_))) => {
            Remedy::SetWalDir
        }
        RecoverError::Takeover(_) => Remedy::Restore,
        RecoverError::Wal(_)
        | RecoverError::Checkpoint(_)
        | RecoverError::Mismatch(_)
        | RecoverError::NoLog { .. }
        | RecoverError::MarkedCorrupt { .. }
        | RecoverError::Rebuild(_)
        | RecoverError::Restore(_)
        | RecoverError::Io { .. } => {
            if !cause.is_corruption() {
                Remedy::FixAccess
            } else if !may_force || !is_torn() {
                Remedy::Salvage
            } else {
                Remedy::ForceNewCluster
            }
        }
    };
    Outcome::Refuse(Refusal { cause, remedy })
}
