//! Builds the key index and the history from records that arrive in revision order.
//!
//! An etcd database and a state transfer both deliver records in that order. Every record is
//! validated, but only its location is kept. Memory use therefore grows with the number of keys and
//! revisions, not with the size of the values.

use quoin_vfs::Threshold;

use crate::history::segment::SegmentLocation;
use crate::history::{Chunk, FULL_CHUNK_SLOTS, History, LocationsBuilder};
use crate::index::{KeyChange, KeyIndex, KeyState, LoadedIndex};
use crate::lease::Leases;
use crate::record::{self, Record};
use crate::revision::Revision;
use crate::state_hash::KeySums;

/// Number of keys compacted per batch.
const TRIM_STEP: Threshold = Threshold::new("store: keys per trim at load", 4096, 1);

/// Builds the key index.
#[derive(Default)]
pub(crate) struct KeyLoader {
    index: KeyIndex,
    last: Revision,
}

impl KeyLoader {
    /// Returns the highest revision added so far.
    pub(crate) fn last(&self) -> Revision {
        self.last
    }

    /// Validates and indexes the next record of an etcd database or a state transfer. The error
    /// describes why the record is invalid.
    pub(crate) fn push(&mut self, record: &Record) -> Result<(), &'static str> {
        let &Record { revision, tombstone, ref bytes } = record;
        // Store hashes cover these bytes, so they are never re-encoded. etcd only writes the
        // canonical encoding, and all later reads rely on it.
        let pair = record::decode(bytes).ok_or("a record that is not canonical")?;
        if !record::is_valid_for(bytes, &pair, revision.main, tombstone) {
            return Err("a record does not match its revision");
        }
        if revision <= self.last || revision.main == 0 {
            return Err("a record out of order");
        }

        self.last = revision;
        self.index.upsert(&pair.key, |state| {
            let change = KeyChange { revision, tombstone };
            state.restore(change, pair.create_revision, pair.version, pair.lease);
        });
        Ok(())
    }

    /// Compacts the keys and their `history` at main revision `compacted`, attaches them to their
    /// leases and returns the result. This also finishes an interrupted compaction.
    pub(crate) fn finish(
        self,
        mut history: History,
        compacted: i64,
        leases: &mut Leases,
    ) -> (LoadedIndex, History) {
        let mut index = self.index;
        let mut from = Some(Vec::new());

        // The index cannot be modified during iteration, so collect and compact keys in batches.
        // Each batch resumes at the previous batch's last key, which is now filtered out.
        while let Some(start) = from {
            let slots = index.range(&start, None).filter(|slot| !slot.is_compact(compacted));
            let keys: Vec<Vec<u8>> = slots.take(TRIM_STEP.value()).map(|slot| slot.key()).collect();
            for key in &keys {
                let mut dropped = Vec::new();
                let trim =
                    |state: &mut KeyState| state.compact(compacted, |change| dropped.push(change));
                let has_changes = index.upsert(key, trim);
                if !has_changes {
                    index.remove(key);
                }

                for revision in dropped {
                    history.drop_record(revision);
                }
            }

            let is_full = TRIM_STEP.is_reached(keys.len());
            from = if is_full { keys.into_iter().last() } else { None };
        }

        // Chunks normally keep dropped records until enough accumulate. Sweep them now, or they
        // would keep the database file open after its records are copied.
        history.sweep_all();

        // A key's lease is that of its latest revision, which is only known after the last row.
        let mut sums = KeySums::default();
        for slot in index.iter().live_only() {
            let latest = slot.latest();
            sums.restore(latest.hash_input());
            if latest.lease != 0 {
                leases.attach(latest.lease, &slot.key());
            }
        }

        (LoadedIndex { index, sums }, history)
    }
}

/// Groups the locations of consecutive records into the chunks of a history.
#[derive(Default)]
pub(crate) struct ChunkBuilder {
    chunks: Vec<Chunk>,
    /// The chunk currently being filled.
    chunk: LocationsBuilder,
}

impl ChunkBuilder {
    pub(crate) fn push(&mut self, location: &SegmentLocation<'_>) {
        if FULL_CHUNK_SLOTS.is_reached(self.chunk.len()) {
            self.end_chunk();
        }
        self.chunk.push(location);
    }

    pub(crate) fn finish(mut self) -> Vec<Chunk> {
        self.end_chunk();
        self.chunks
    }

    /// Turns the collected locations, if any, into a chunk whose records are on disk and uncached.
    fn end_chunk(&mut self) {
        let locations = std::mem::take(&mut self.chunk).finish();
        self.chunks.extend(locations.map(|locations| Chunk::flushed(locations, None)));
    }
}
