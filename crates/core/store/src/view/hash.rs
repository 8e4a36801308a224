//! The etcd-compatible KV hash (`HashKV`), which members compare to detect corruption.
//!
//! The hash is a CRC-32C over the bucket name `key`, followed by the row key and record of each
//! change up to the requested revision, in order. These rules match etcd:
//!
//! - A change at or before the compacted revision is included only if it is visible at the
//!   requested revision. If no key is visible there, all changes that the compaction kept are
//!   included instead.
//! - For that emptiness test, a key deleted and recreated at exactly the requested revision is not
//!   visible, because etcd stops at the tombstone.
//! - Deletions exactly at the compacted revision are never included, because only some etcd
//!   releases keep them.

use quoin_api::error::Error;

use super::View;
use crate::record::{self, Record};
use crate::state_hash::ContentHash;

/// The name of the bbolt bucket that etcd hashes.
const BUCKET: &[u8] = b"key";

/// A KV hash and the revisions that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// The CRC-32C of the covered changes.
    pub hash: u32,
    /// The compacted revision when the hash was computed, or -1 if there was none.
    pub compact_revision: i64,
    /// The newest revision that the hash covers.
    pub hash_revision: i64,
}

/// The not yet computed KV hash of a compaction. Holds the pre-compaction view, which still has the
/// changes between the previous compaction and this one. Members can compare these hashes because
/// they all compute them for the same revisions.
#[derive(Clone, Debug)]
pub struct CompactionHash {
    /// The view from just before the compaction.
    view: View,
    /// The compaction's main revision.
    revision: i64,
}

impl CompactionHash {
    pub(crate) fn new(view: View, revision: i64) -> Self {
        Self { view, revision }
    }

    /// Returns the view from just before the compaction.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Returns the compaction's main revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Computes the hash by reading all changes up to the compaction revision from the
    /// pre-compaction view.
    pub fn compute(&self) -> Result<HashKv, Error> {
        let Self { view, revision } = self;
        // If a compaction keeps no key, etcd's keep set is empty and etcd hashes every row that it
        // has not yet removed. A tombstone exactly at the compaction revision is kept, which makes
        // the set non-empty.
        let keeps_nothing = view.is_empty_at(*revision) && !view.ends_with_deletion(*revision)?;
        view.hash_up_to(*revision, keeps_nothing)
    }
}

impl View {
    /// Computes the KV hash up to main revision `revision`, where 0 means the current revision.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, Error> {
        if revision > 0 && revision < self.compacted {
            return Err(Error::Compacted);
        }
        if revision > self.revision {
            return Err(Error::FutureRevision);
        }

        let at = if revision == 0 { self.revision } else { revision };
        self.hash_up_to(at, self.is_empty_at(at))
    }

    /// Hashes the names and values of the keys that are visible at `revision`. It reads them all.
    /// Unlike the KV hash, the result depends on no compaction.
    ///
    /// # Errors
    /// Fails if the revision is compacted or in the future, or if a record is unreadable.
    pub fn content_hash(&self, revision: i64) -> Result<ContentHash, Error> {
        if revision < self.compacted {
            return Err(Error::Compacted);
        }
        if revision > self.revision {
            return Err(Error::FutureRevision);
        }

        let mut hash = 0;
        for record in self.records_from(crate::Revision::first_of(0)) {
            let record = record.map_err(|_| Error::Corrupt)?;
            if record.revision.main > revision {
                break;
            }
            if self.is_visible(&record, revision) {
                hash = crc32c::crc32c_append(hash, &record.bytes);
            }
        }
        Ok(ContentHash { revision, hash })
    }

    fn is_visible(&self, record: &Record, at: i64) -> bool {
        let key = record::key(&record.bytes).expect("stored records are canonical");
        self.index.find(&key).and_then(|slot| slot.visible_at(at)) == Some(record.revision)
    }

    /// Hashes the changes up to main revision `at`. `empty` specifies that no key is visible at
    /// that revision.
    fn hash_up_to(&self, at: i64, empty: bool) -> Result<HashKv, Error> {
        let mut hash = crc32c::crc32c(BUCKET);
        for record in self.records_from(crate::Revision::first_of(0)) {
            let record = record.map_err(|_| Error::Corrupt)?;
            if record.revision.main > at {
                break;
            }

            if self.is_hashed(&record, at, empty) {
                let row_key = record.revision.row_key(record.tombstone);
                hash = crc32c::crc32c_append(hash, row_key.as_bytes());
                hash = crc32c::crc32c_append(hash, &record.bytes);
            }
        }

        Ok(HashKv { hash, compact_revision: self.compacted, hash_revision: at })
    }

    /// Returns whether no key is visible at main revision `at`, ignoring keys deleted and recreated
    /// at exactly that revision.
    fn is_empty_at(&self, at: i64) -> bool {
        let slots = self.index.iter();
        // The search usually stops at the first live key. At an older revision, deleted keys must
        // be checked too, since they may have been live then.
        let mut slots = if at == self.revision { slots.live_only() } else { slots };
        !slots.any(|slot| slot.visible_at(at).is_some() && !slot.was_deleted_at(at))
    }

    /// Returns whether some key's last change at main revision `at` is a deletion, which a
    /// compaction at `at` keeps.
    fn ends_with_deletion(&self, at: i64) -> Result<bool, Error> {
        for record in self.history.iter_from(crate::Revision::first_of(at)) {
            let record = record.map_err(|_| Error::Corrupt)?;
            if record.revision.main > at {
                break;
            }

            let key = record::key(&record.bytes).expect("stored records are canonical");
            // Ignore the tombstone if the key was recreated in the same revision.
            let newest = self.index.find(&key).and_then(|slot| slot.newest_at(at));
            if record.tombstone && newest.is_some_and(|newest| newest.revision == record.revision) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether etcd's `HashKV` at main revision `at` covers `record`.
    ///
    /// A record up to the compacted revision counts only if it is visible at `at`. If no key is
    /// visible there (`empty`), etcd's keep set is empty and it hashes all that compaction kept.
    fn is_hashed(&self, record: &Record, at: i64, empty: bool) -> bool {
        let main = record.revision.main;
        if main > self.compacted {
            return true;
        }

        // etcd 3.5.16 and later keep a tombstone at the compacted revision, and older releases
        // remove it. Exclude it so that both compute the same hash.
        if main == self.compacted && record.tombstone {
            return false;
        }

        if empty { self.is_kept(record) } else { self.is_visible(record, at) }
    }

    /// Returns whether `record` has survived all compactions. The history can also contain
    /// compacted records that have not been swept yet.
    pub(crate) fn is_kept(&self, record: &Record) -> bool {
        if record.revision.main > self.compacted {
            return true;
        }

        let key = record::key(&record.bytes).expect("stored records are canonical");
        let slot = self.index.find(&key);
        slot.and_then(|slot| slot.survivor(self.compacted)) == Some(record.revision)
    }
}
