//! Rebuilds the keys from the segments alone, when the checkpoint that indexes them is lost.
//!
//! The newest intact record of each key becomes its state. That is wrong if a later record is
//! corrupt, or was a tombstone that compaction removed. Both cases leave a revision without a
//! record, so every key older than such a gap is reported as uncertain.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use quoin_vfs::FileSystem;

use super::{KeyLoss, Salvage};
use crate::checkpoint;
use crate::file_error::CheckpointError;
use crate::history::segment::{self, Packing, Segment, SegmentLocation};
use crate::history::{ChunkSorter, History, SegmentList};
use crate::index::{IndexBuilder, KeyChange, KeyMetadata, KeyState};
use crate::kv::{FIRST_REVISION, Kv};
use crate::revision::{MAX_REVISION, next_main};
use crate::store::{AppliedEntry, Store};

/// The result of scanning all segments for intact records.
#[derive(Default)]
struct ScannedRecords {
    newest: BTreeMap<Vec<u8>, NewestRecord>,
    /// Sorted main revisions that have an intact record.
    revisions: Vec<i64>,
    /// Numbers of the segments that contain corrupt bytes.
    corrupt: Vec<u64>,
}

/// The metadata and location of a key's newest intact record.
struct NewestRecord {
    state: KeyMetadata,
    segment: Arc<Segment>,
    offset: u32,
    length: u32,
    packing: Packing,
}

impl Salvage {
    /// Loads the users, leases, members and revision from the header of a corrupt checkpoint,
    /// without the keys. Returns `None` if the header is unreadable too.
    #[must_use]
    pub fn load_header(fs: &dyn FileSystem, checkpoint: &Path) -> Option<Store> {
        checkpoint::load_head(fs, checkpoint).ok()
    }

    /// Starts a recovery from the segments in `dir`, which belong to the checkpoint at log index
    /// `index`. All state except the keys comes from `rest`, which may be older. Returns `None` if
    /// there is no intact record.
    ///
    /// # Errors
    /// Fails if a file is unreadable for a reason other than corruption.
    pub fn from_segments(
        fs: &dyn FileSystem,
        dir: &Path,
        index: u64,
        term: u64,
        rest: Store,
    ) -> Result<Option<Self>, CheckpointError> {
        // An interrupted checkpoint may have left records of later entries.
        let is_revision_known = index > 0 && rest.applied.index == index;
        let revision_max = if is_revision_known { rest.revision() } else { MAX_REVISION };
        let mut records = ScannedRecords::read(fs, dir, revision_max)?;
        let Some(&last) = records.revisions.last() else { return Ok(None) };

        let revision = last.max(rest.revision());
        // A missing, compacted or corrupt record may have changed any key that is older.
        let has_record = |main: &i64| records.revisions.binary_search(main).is_ok();
        let missing = (next_main(FIRST_REVISION)..=revision).rev().find(|main| !has_record(main));
        let certain_after = if records.corrupt.is_empty() {
            missing.unwrap_or(0).max(rest.kv.compacted)
        } else {
            revision
        };

        let mut salvage = Self::new(rest);
        salvage.record_loss(
            "no checkpoint is intact; the keys were rebuilt from the segments".to_owned(),
        );
        for number in records.corrupt.drain(..) {
            let path = segment::path(dir, number);
            salvage.record_loss(format!("{} has corrupt records of unknown keys", path.display()));
        }

        salvage.replace_keys(records, revision, certain_after);
        salvage.store.applied = AppliedEntry { index, term };
        Ok(Some(salvage))
    }

    /// Replaces the store's keys with the newest scanned record of each, at store revision
    /// `revision`. Keys last modified at or before `certain_after` are reported as uncertain.
    fn replace_keys(&mut self, records: ScannedRecords, revision: i64, certain_after: i64) {
        // Keep the leases, but detach their keys.
        let leases = std::mem::take(&mut self.store.leases);
        for lease in leases.iter_from(i64::MIN) {
            self.store.leases.restore(lease.id, lease.ttl_s, lease.remaining_ttl_s);
        }

        let mut index = IndexBuilder::new();
        let mut locations = ChunkSorter::default();
        // Segments from a different history could assign one revision to two keys.
        let mut taken = std::collections::BTreeSet::new();
        for (key, NewestRecord { state, segment, offset, length, packing }) in records.newest {
            let KeyMetadata { modified: revision, tombstone, created, version, lease } = state;
            if tombstone {
                continue;
            }
            if !taken.insert(revision) {
                self.report.keys.insert(key, KeyLoss::Lost);
                continue;
            }
            if revision.main <= certain_after {
                self.report.keys.insert(key.clone(), KeyLoss::Uncertain);
            }

            self.assume_lease(lease);
            self.store.leases.attach(lease, &key);

            let mut state = KeyState::default();
            state.restore(KeyChange { revision, tombstone }, created, version, lease);
            index.push(key, state);
            locations.push(&SegmentLocation {
                segment: &segment,
                offset,
                revision,
                tombstone,
                length,
                packing,
            });
        }

        let chunks = locations.finish().expect("each revision was pushed once");
        let history = History::from_segments(chunks, SegmentList::default());
        let compacted = self.store.kv.compacted;
        self.store.kv = Kv::restored(index.finish(), history, revision, compacted);
    }
}

impl ScannedRecords {
    /// Scans all segments in `dir` for each key's newest intact record up to `revision_max`.
    fn read(fs: &dyn FileSystem, dir: &Path, revision_max: i64) -> Result<Self, CheckpointError> {
        let names = fs.list(dir).map_err(|source| CheckpointError::Io { path: dir.into(), source });
        let mut records = Self::default();
        for number in names?.iter().filter_map(|name| segment::parse(name)) {
            let segment = Arc::new(Segment::open_unchecked(fs, dir, number)?);
            let is_intact = segment.scan(|location, pair| {
                let SegmentLocation {
                    offset, revision: modified, tombstone, length, packing, ..
                } = location;
                if modified.main > revision_max {
                    return;
                }
                records.revisions.push(modified.main);

                let known = records.newest.get(&pair.key[..]);
                let is_newest = known.is_none_or(|known| known.state.modified < modified);
                // Skip the empty key, which only marks a revision bump from a restore.
                if !pair.key.is_empty() && is_newest {
                    let state = KeyMetadata {
                        modified,
                        tombstone,
                        created: pair.create_revision,
                        version: pair.version,
                        lease: pair.lease,
                    };
                    let newest = NewestRecord {
                        state,
                        segment: Arc::clone(&segment),
                        offset,
                        length,
                        packing,
                    };
                    records.newest.insert(pair.key.to_vec(), newest);
                }
            });
            if !is_intact {
                records.corrupt.push(number);
            }
        }

        records.revisions.sort_unstable();
        Ok(records)
    }
}
