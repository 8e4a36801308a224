//! The entry points: each scans the directory, plans, and executes the plan.
//!
//! Invariant: a start either resumes exactly at the end of the synced data, or fails and names the
//! offending file. It accepts less only if it is forced or no peers can rebuild it, and then
//! reports what is missing.

use std::assert_matches;
use std::sync::Arc;

use quoin_raft::{Index, SnapshotMeta};
use quoin_store::{Member, ReceivedId, Store};
use quoin_vfs::FileSystem;
use quoin_wal::{Replay, Wal, WalMetadata, WalOptions};

use crate::convert::with_meta;
use crate::execute::Executor;
use crate::inventory::{FileFault, Overview, Phase};
use crate::plan::{Base, Outcome, Purpose, StartFlags, Step, TornCopy, plan, unfinished_move};
use crate::sync::sync_existing;
use crate::{
    Budget, DataDir, Imported, OtherMembers, Rebuild, RecoverError, Scan, autopilot, scan,
};

/// The most plans that one start needs: to move directories twice, to create or rebase the log, and
/// to open it.
const PLANS_MAX: usize = 4;

/// The initial configuration for a member that has no WAL yet.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    /// The member and cluster IDs.
    pub metadata: WalMetadata,
    /// The initial members of a new cluster. Empty when joining an existing cluster, whose leader
    /// replicates the membership.
    pub members: Vec<Member>,
}

/// A data directory that is ready for a member to run on.
#[derive(Debug)]
pub struct Opened {
    /// The state that the log continues.
    pub store: Store,
    /// The last entry and the configuration of `store`.
    pub base: SnapshotMeta,
    /// The log after `base`.
    pub replay: Replay,
    /// The WAL, open for appending.
    pub wal: Wal,
    /// The disk budget, which `wal` already uses.
    pub budget: Arc<Budget>,
    /// The etcd database that this startup imported, if any.
    pub imported: Option<Imported>,
    /// The received snapshots that recovery adopted or deleted.
    pub received: RecoveredSnapshots,
    /// The commit index before `--force-new-cluster` removed the other members, if this startup did
    /// so.
    pub forced_from: Option<Index>,
    /// The missing entries, if the start accepted a torn copy.
    pub torn: Option<TornCopy>,
    /// The rebuild in progress, if any.
    pub rebuild: Option<Rebuild>,
}

/// The received snapshots that a start adopted or deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredSnapshots {
    /// The snapshot that the WAL records. The start completed its installation.
    pub adopted: Option<ReceivedId>,
    /// The snapshots that the WAL does not record. The start deleted them.
    pub discarded: Vec<ReceivedId>,
}

/// Opens the member in `dir`, or bootstraps a new member if there is none. `history_name` is a
/// random number, which a forced start uses.
///
/// A plan that moves directories, or creates or rebases the log, is followed by a new scan.
///
/// # Errors
/// Fails if the plan refuses the files, if they are in use, or on an I/O error.
///
/// # Panics
/// Panics if the plans make no progress.
pub fn open(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
    wal_options: &WalOptions,
    bootstrap: &Bootstrap,
    others: OtherMembers,
    history_name: u64,
) -> Result<Opened, RecoverError> {
    let mut flags = StartFlags {
        force_new_cluster: others == OtherMembers::Removed,
        accepts_short_log: others == OtherMembers::MayBeAhead,
        founders: bootstrap.members.iter().map(|member| member.id).collect(),
        ..StartFlags::default()
    };
    let mut executor =
        Executor::new(Budget::new(fs, dir, wal_options), wal_options, bootstrap, history_name);

    sync_existing(fs.as_ref(), dir)?;
    for _ in 0..PLANS_MAX {
        // No running quoin or etcd may change the files between the scan and the steps.
        let lock = Wal::lock(fs.as_ref(), &dir.wal())?;
        let mut scan = scan(fs.as_ref(), dir)?;
        let plan = plan(&scan.inventory, &Purpose::Start(flags.clone()));
        executor.execute(&plan, &mut scan, lock)?;

        flags.is_new |= plan.steps.iter().any(|step| matches!(step, Step::CreateLog));
        match plan.outcome {
            Outcome::Rescan => {}
            Outcome::Use(_) => return executor.finish(scan),
            Outcome::Refuse(refusal) => return Err(into_error(refusal.cause, scan)),
        }
    }
    panic!("the steps of {PLANS_MAX} plans did not make {dir:?} ready");
}

/// Loads the state that a start would replay the log on, or `None` for the empty state. Modifies no
/// file.
///
/// # Errors
/// Fails if a start would refuse the files, or if they are the partial ones of a rebuild.
pub fn newest_state(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
) -> Result<Option<(Store, SnapshotMeta)>, RecoverError> {
    let scan = scan(fs.as_ref(), dir)?;
    let plan = plan(&scan.inventory, &Purpose::Read);
    debug_assert!(plan.steps.is_empty(), "a plan for reading has no steps");

    match plan.outcome {
        Outcome::Use(Base::Empty) => Ok(None),
        Outcome::Use(Base::Checkpoint) => Ok(scan.checkpoint),
        Outcome::Use(Base::Database) => Ok(scan.database.map(|(_, loaded)| with_meta(loaded))),
        Outcome::Refuse(refusal) => Err(into_error(refusal.cause, scan)),
        Outcome::Rescan => unreachable!("a plan for reading has no steps"),
    }
}

/// Makes a removed member a blank node, which must happen before it looks for its cluster. Returns
/// false if the member was not removed.
///
/// Its directories are renamed to `*.kept-<n>`. `rejoins` is true under autopilot, which adds the
/// node to the cluster again.
///
/// # Errors
/// Fails if it was removed but `rejoins` is false, if its files are in use, or on an I/O error.
pub fn set_aside_if_removed(
    fs: &dyn FileSystem,
    dir: &DataDir,
    rejoins: bool,
) -> Result<bool, RecoverError> {
    let overview = Overview::read(fs, dir)?;
    if overview.phase != Phase::Removed {
        return Ok(false);
    }

    let step = unfinished_move(&overview, &StartFlags { rejoins, ..StartFlags::default() })?;
    assert_matches!(step, Some(Step::SetAside), "a removed member is set aside or refused");

    let _lock = Wal::lock(fs, &dir.wal())?;
    autopilot::set_aside(fs, dir)?;
    Ok(true)
}

/// Takes the error out of its `Arc`. `scan` holds the other references, so it is dropped first.
fn into_error(cause: FileFault, scan: Scan) -> RecoverError {
    drop(scan);
    Arc::into_inner(cause).expect("only the inventory shares the cause")
}
