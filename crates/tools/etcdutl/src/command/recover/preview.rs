//! Computes the effect of `recover` by replaying the log in memory. Modifies no file.

use std::fmt;
use std::sync::Arc;

use quoin_datadir::export::ExportDirError;
use quoin_datadir::{DataDir, Marker, data_of, newest_state};
use quoin_gocompat::one_line;
use quoin_store::{Member, Membership, Store};
use quoin_vfs::FileSystem;
use quoin_wal::{LoggedEntries, WalMetadata};

use crate::command::salvage::with_salvage_hint;

/// A member's state at the end of its log, all of which a recovery commits.
pub(super) struct RecoveryPreview {
    pub(super) metadata: WalMetadata,
    pub(super) membership: Membership,
    pub(super) revision: i64,
    last_index: u64,
    last_term: u64,
    /// The number of entries that the member does not know to be committed.
    pub(super) uncommitted: usize,
    /// Whether the committed entries alone make this member the only one.
    is_alone_when_committed: bool,
    /// The size of a write that a crash left incomplete at the end of the WAL.
    torn_bytes: u64,
    is_marked_corrupt: bool,
}

impl RecoveryPreview {
    /// Reads a stopped member. Fails if it cannot be recovered.
    pub(super) fn read(fs: &Arc<dyn FileSystem>, dir: &DataDir) -> Result<Self, String> {
        let is_marked =
            Marker::Removed.is_set(fs.as_ref(), dir).map_err(|error| error.to_string())?;
        let preview = Self::replay(fs, dir).map_err(|error| with_salvage_hint(&error))?;
        if is_marked || preview.membership.is_removed(preview.metadata.node.0) {
            return Err("this member was removed from its cluster; recover another member, or \
                        copy this one's keys to a snapshot with `etcdutl salvage`"
                .to_owned());
        }
        if preview.last_index == 0 {
            return Err("this member has not received any data; recover another member".to_owned());
        }
        Ok(preview)
    }

    fn replay(fs: &Arc<dyn FileSystem>, dir: &DataDir) -> Result<Self, ExportDirError> {
        let loaded = newest_state(fs, dir)?;
        let from = loaded.as_ref().map(|(_, meta)| meta);
        let mut log = quoin_wal::read(fs.as_ref(), &dir.wal(), from)?;
        let mut store = loaded.map_or_else(Store::new, |(store, _)| store);

        let uncommitted = log.entries.split_off(log.hard_state.commit);
        apply(fs.as_ref(), &mut store, &log.entries)?;
        let is_alone_when_committed = is_alone(store.membership(), log.metadata);
        apply(fs.as_ref(), &mut store, &uncommitted)?;

        let last = store.applied();
        Ok(Self {
            metadata: log.metadata,
            membership: Membership::clone(store.membership()),
            revision: store.revision(),
            last_index: last.index,
            last_term: last.term,
            uncommitted: uncommitted.len(),
            is_alone_when_committed,
            torn_bytes: log.repaired.map_or(0, |repair| repair.dropped_bytes),
            is_marked_corrupt: Marker::Corrupt.is_set(fs.as_ref(), dir).unwrap_or(false),
        })
    }

    /// Returns whether the member needs a recovery to start on its own. An interrupted recovery can
    /// leave removals that are not committed.
    pub(super) fn is_needed(&self) -> bool {
        !(self.is_alone_when_committed && is_alone(&self.membership, self.metadata))
            || self.is_marked_corrupt
    }

    fn describe(&self, member: &Member) -> String {
        let name = if member.name.is_empty() { "(unstarted)" } else { &member.name };
        let role = if self.membership.is_replica(member.id) {
            "replica"
        } else if member.is_learner {
            "learner"
        } else {
            "voter"
        };
        format!("{name} ({:x}), {role}, {}", member.id, member.peer_urls.join(","))
    }
}

fn apply(
    fs: &dyn FileSystem,
    store: &mut Store,
    entries: &LoggedEntries,
) -> Result<(), ExportDirError> {
    for entry in entries.read(fs) {
        let entry = entry?;
        store.apply(entry.index.0, entry.term.0, data_of(&entry)?)?;
    }
    Ok(())
}

fn is_alone(membership: &Membership, metadata: WalMetadata) -> bool {
    membership.members().map(|it| (it.id, it.is_learner)).eq([(metadata.node.0, false)])
}

impl fmt::Display for RecoveryPreview {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut row = |label: &str, text: &str| {
            writeln!(f, "{:12} {}", format!("{label}:"), one_line(text.as_bytes()))
        };

        let id = self.metadata.node.0;
        let own = self.membership.member(id);
        row("Member", &own.map_or_else(|| format!("{id:x}"), |member| self.describe(member)))?;
        row("Cluster", &format!("{:x}", self.metadata.cluster))?;
        row("Revision", &self.revision.to_string())?;
        row("Last entry", &format!("term {}, index {}", self.last_term, self.last_index))?;

        let kept = self.uncommitted;
        row("Log", &format!("all entries are kept, {kept} of them not known to be committed"))?;
        if self.torn_bytes > 0 {
            let bytes = self.torn_bytes;
            row("Discard", &format!("{bytes} bytes of an incomplete write, never acknowledged"))?;
        }

        if own.is_some_and(|member| member.is_learner) {
            row("Promote", "this member becomes the only voter")?;
        }
        for member in self.membership.members().filter(|member| member.id != id) {
            row("Remove", &self.describe(member))?;
        }
        if let Some(witness) = self.membership.witness() {
            row("Witness", &format!("{} stays configured; one voter needs none", witness.url))?;
            if self.membership.members().any(|member| member.id != id) {
                row(
                    "Warning",
                    "a removed member may continue with a witness; make sure that it never starts \
                     again",
                )?;
            }
        }

        if own.is_none() {
            row(
                "Warning",
                "the log ends before this member was added, so its data is incomplete; correct \
                 its peer URL afterward with `etcdctl --endpoints=URL member update`",
            )?;
        }
        if self.is_marked_corrupt {
            row("Warning", "the member has found corruption, and will serve only its intact keys")?;
        }
        Ok(())
    }
}
