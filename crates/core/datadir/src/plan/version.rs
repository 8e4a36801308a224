//! Refuses a directory of a cluster whose version is newer than this release.
//!
//! The check precedes the choice of a base. Otherwise a database that cannot be imported would pass
//! for corruption, and quoin would replay a newer etcd's log, or rebuild the member.

use quoin_bbolt::Origin;
use quoin_store::{ClusterVersion, ImportError};

use crate::inventory::Inventory;
use crate::{RecoverError, TakeoverError};

/// Fails if etcd's database, or any state at the end of the log, has an unsupported version.
pub(super) fn check(inventory: &Inventory) -> Result<(), RecoverError> {
    let mut versions = of_etcd_database(inventory).into_iter().chain(after_replay(inventory));
    match versions.find(|version| !version.is_supported()) {
        Some(version) => {
            Err(RecoverError::NewerVersion { wal: inventory.overview.dir.wal(), version })
        }
        None => Ok(()),
    }
}

/// Returns the version for which the import has rejected etcd's database, if it has.
fn of_etcd_database(inventory: &Inventory) -> Option<ClusterVersion> {
    // quoin's own copy may be older than a downgrade in the log.
    if inventory.overview.origin != Some(Origin::Other) {
        return None;
    }

    let cause = match inventory.database.as_ref()? {
        Ok(database) => database.replay.as_ref().err()?,
        Err(cause) => cause,
    };
    let RecoverError::Takeover(TakeoverError::Database(ImportError::Newer { version, .. })) =
        **cause
    else {
        return None;
    };
    Some(version)
}

/// Returns the version at the end of the log, for each state that the log continues.
fn after_replay(inventory: &Inventory) -> impl Iterator<Item = ClusterVersion> {
    let from_start = inventory.log.as_ref().and_then(|log| log.from_start.clone()?.ok());
    let checkpoint = inventory.checkpoint.clone().and_then(|it| it.state.ok()?.replay.ok());
    let database = inventory.database.clone().and_then(|it| it.ok()?.replay.ok()?);
    [from_start, checkpoint, database].into_iter().filter_map(|replay| replay?.version)
}
