//! The markers that record an operator's decisions until they have taken effect: to found a
//! cluster, to choose between histories, to enable authentication, and to force a new cluster.
//!
//! They are files, because a blank node serves no clients, and a member without a quorum cannot
//! authorize a request.

use std::io;

use quoin_api::history::HistoryId;
use quoin_vfs::FileSystem;

use crate::files::create_durably;
use crate::{DataDir, Marker};

/// Lets the node in `dir`, which has no log yet, bootstrap a new cluster under `--found-once`. Its
/// first log uses up the permission.
///
/// # Errors
/// Fails on an I/O error.
pub fn permit_founding(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
    let path = Marker::Founding.path(dir);
    if let Some(parent) = path.parent() {
        create_durably(fs, parent)?;
    }
    Marker::Founding.set(fs, dir)
}

/// Withdraws the permission of [`permit_founding`], if there is one.
///
/// # Errors
/// Fails on an I/O error.
pub fn withdraw_founding(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
    Marker::Founding.clear(fs, dir)
}

/// Asks the member that runs in `dir` to tell the nodes of `histories` to discard them.
///
/// A history is the data that follows from one bootstrap, restore or forced start. The request is a
/// file, because a member without a quorum cannot authorize an RPC.
///
/// # Errors
/// Fails on an I/O error.
pub fn request_discard(
    fs: &dyn FileSystem,
    dir: &DataDir,
    histories: &[HistoryId],
) -> io::Result<()> {
    let lines: Vec<String> = histories.iter().map(|history| format!("{history}\n")).collect();
    Marker::Chosen.write(fs, dir, &lines.concat())
}

/// Returns the cluster histories that the operator has rejected in favor of this member's, or none
/// if no [`request_discard`] is pending.
///
/// # Errors
/// Fails if the file is corrupt or unreadable.
pub fn requested_discard(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<Vec<HistoryId>> {
    let text = Marker::Chosen.read(fs, dir)?.unwrap_or_default();
    text.lines().map(|line| line.parse().map_err(io::Error::other)).collect()
}

/// Removes a [`request_discard`], which is either done or canceled.
///
/// # Errors
/// Fails on an I/O error.
pub fn end_discard(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
    Marker::Chosen.clear(fs, dir)
}

/// Makes the next start of a stopped member rename its files to `*.kept-<n>` and join its peers.
///
/// # Errors
/// Fails on an I/O error.
pub fn discard_history(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
    Marker::Discarded.set(fs, dir)?;
    Marker::Removed.set(fs, dir)
}

/// Lets `--force-new-cluster` take effect although the last start had it too.
///
/// # Errors
/// Fails on an I/O error.
pub fn force_again(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
    Marker::Forced.clear(fs, dir)
}

/// Records that `--force-new-cluster` has had no effect, so that it counts as repeated from now on.
///
/// # Errors
/// Fails on an I/O error.
pub fn spend_force(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
    Marker::Forced.set(fs, dir)
}

/// Records that the cluster's data has come from etcd.
///
/// # Errors
/// Fails on an I/O error.
pub fn mark_from_etcd(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
    Marker::FromEtcd.set(fs, dir)
}

/// Undoes [`mark_from_etcd`].
///
/// # Errors
/// Fails on an I/O error.
pub fn unmark_from_etcd(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
    Marker::FromEtcd.clear(fs, dir)
}

/// Records that `--initial-root-password-file` has yet to take effect.
///
/// # Errors
/// Fails on an I/O error.
pub fn begin_initial_auth(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
    Marker::InitialAuth.set(fs, dir)
}

/// Records that `--initial-root-password-file` has taken effect, or never will.
///
/// # Errors
/// Fails on an I/O error.
pub fn end_initial_auth(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
    Marker::InitialAuth.clear(fs, dir)
}

/// Records that a forced member has yet to retire the witness's record, which the line `json`
/// describes.
///
/// # Errors
/// Fails on an I/O error.
pub fn begin_retirement(fs: &dyn FileSystem, dir: &DataDir, json: &str) -> io::Result<()> {
    Marker::Tombstone.write(fs, dir, &format!("{json}\n"))
}

/// Records that the witness's record is retired.
///
/// # Errors
/// Fails on an I/O error.
pub fn end_retirement(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
    Marker::Tombstone.clear(fs, dir)
}
