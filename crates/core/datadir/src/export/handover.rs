//! Decides which entries an export applies, and which it leaves to etcd.
//!
//! The export applies as few as it can: a bug in apply must not block the way back to etcd. It
//! applies the log up to the last entry that is one of these:
//!
//! - An entry on which the target etcd would crash, or that it would misread.
//! - A change of the cluster version, because etcd checks the version before it reads the log.
//! - A v2 request to an unused v2 store, if the export lowers the version below 3.6. quoin resets
//!   that store at the first write and etcd does not, so members would get different v2 indexes.

use quoin_raft::Index;
use quoin_store::{ClusterVersion, EntryData, Store};
use quoin_vfs::FileSystem;
use quoin_wal::LoggedEntries;

use super::ExportDirError;
use crate::data_of;

/// The first etcd version that applies no v2 request.
const WITHOUT_V2: ClusterVersion = ClusterVersion { major: 3, minor: 6, patch: 0 };

/// The division of a log between the export and etcd.
pub(super) struct Handover {
    /// The version of the etcd that applies the rest of the log.
    pub(super) etcd: ClusterVersion,
    /// The last entry that the export applies, if it is committed.
    pub(super) through: Index,
    /// The last entry that this etcd does not support.
    pub(super) unsupported: Option<Index>,
    /// The URL of the witness at the end of the log.
    pub(super) witness: Option<String>,
}

impl Handover {
    /// Reads the `entries` that follow `store`, and applies none. Without a `target`, the etcd is
    /// that of the cluster version.
    pub(super) fn plan(
        fs: &dyn FileSystem,
        store: &Store,
        entries: &LoggedEntries,
        target: Option<ClusterVersion>,
    ) -> Result<Self, ExportDirError> {
        let mut version = store.membership().version();
        let mut witness = store.membership().witness().cloned();
        let mut through = Index::ZERO;
        for entry in entries.read(fs) {
            let entry = entry?;
            match data_of(&entry)? {
                EntryData::Normal(data) => {
                    if let Some(set) = Store::version_set_by(data) {
                        version = Some(set);
                        through = entry.index;
                    }
                }
                EntryData::ConfChange(data) => {
                    witness = Store::witness_change_in(data).map_or(witness, |change| change.to);
                }
            }
        }
        // Such a cluster has only just started, and the member may have no checkpoint.
        if version.is_none() {
            through = entries.last().map_or(through, |last| last.index);
        }

        let decided = version.filter(|version| *version != ClusterVersion::UNDECIDED);
        let etcd = target.or(decided).unwrap_or(ClusterVersion::NEWEST);
        let unsupported = last_unsupported(fs, entries, etcd)?;
        through = through.max(unsupported.unwrap_or_default());

        if etcd < WITHOUT_V2 && version >= Some(WITHOUT_V2) && !store.v2().is_used() {
            let last_v2_request = last_unsupported(fs, entries, WITHOUT_V2)?;
            through = through.max(last_v2_request.unwrap_or_default());
        }
        Ok(Self { etcd, through, unsupported, witness: witness.map(|witness| witness.url) })
    }
}

/// Returns the last entry that quoin can apply and `etcd` cannot. An entry that quoin cannot even
/// decode is left to etcd.
fn last_unsupported(
    fs: &dyn FileSystem,
    entries: &LoggedEntries,
    etcd: ClusterVersion,
) -> Result<Option<Index>, ExportDirError> {
    let mut last = None;
    for entry in entries.read(fs) {
        let entry = entry?;
        let data = data_of(&entry)?;
        if !Store::is_supported_by(data, etcd) && Store::can_apply(data) {
            last = Some(entry.index);
        }
    }
    Ok(last)
}
