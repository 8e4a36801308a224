//! Read access to the key space at the current or a past revision.

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::mvccpb::KeyValue;

use crate::file_error::CheckpointError;
use crate::history::{HistoryView, RecordPosition};
use crate::index::{KeyIndex, KeyMetadata, KeyState};
use crate::record;
use crate::revision::Revision;
use crate::tree::Slot;

/// A borrowed, read-only view of the key space at one revision.
#[derive(Clone, Copy)]
pub(crate) struct KvReader<'a> {
    pub(crate) index: &'a KeyIndex,
    pub(crate) history: &'a HistoryView,
    /// The newest revision visible to this reader.
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
}

/// The key or key range that a request addresses.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KeySpan<'a> {
    /// A single key.
    Key(&'a [u8]),
    /// A half-open range: an inclusive start, and an exclusive end or `None` if unbounded.
    Range(&'a [u8], Option<&'a [u8]>),
}

impl<'a> KeySpan<'a> {
    /// Interprets a request's `key` and `range_end`. An empty end means a single key, and a single
    /// zero byte means all keys from `key` on.
    pub(crate) fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        match range_end {
            [] => Self::Key(key),
            [0] => Self::Range(key, None),
            end => Self::Range(key, Some(end)),
        }
    }
}

/// A key that exists at the read revision, with the revision of its visible record.
pub(crate) struct VisibleKey<'a> {
    key: Key<'a>,
    latest: KeyMetadata,
    pub(crate) revision: Revision,
}

enum Key<'a> {
    Given(&'a [u8]),
    Stored(Slot<'a, KeyState>),
}

impl<'a> VisibleKey<'a> {
    /// Resolves an index entry at main revision `at`. Returns `None` if the key did not exist then.
    pub(crate) fn at(slot: Slot<'a, KeyState>, at: i64) -> Option<Self> {
        let latest = slot.latest();
        // Fast path: nearly all reads see the latest change, so unpack the state only once.
        let is_visible = latest.modified.main <= at && !latest.tombstone;
        let revision = if is_visible { latest.modified } else { slot.visible_at(at)? };
        Some(Self { key: Key::Stored(slot), latest, revision })
    }

    /// Returns the key's metadata from the index, or `None` if the key changed after the read
    /// revision.
    pub(crate) fn latest(&self) -> Option<&KeyMetadata> {
        if self.latest.modified == self.revision { Some(&self.latest) } else { None }
    }

    /// Returns the length of the key in bytes.
    pub(crate) fn key_bytes(&self) -> usize {
        match &self.key {
            Key::Given(key) => key.len(),
            Key::Stored(slot) => slot.key_len(),
        }
    }

    /// Builds a `KeyValue` without the value, from the index alone. Valid only if the key has not
    /// changed since the read revision.
    pub(crate) fn keys_only_pair(&self) -> KeyValue {
        debug_assert!(self.latest().is_some(), "the index describes only a key's latest change");
        let key = match &self.key {
            // Copy the key, because a slice would keep the whole request in memory for the lifetime
            // of the response.
            Key::Given(key) => Bytes::copy_from_slice(key),
            Key::Stored(slot) => slot.key().into(),
        };
        KeyValue {
            key,
            create_revision: self.latest.created,
            mod_revision: self.latest.modified.main,
            version: self.latest.version,
            value: Bytes::new(),
            lease: self.latest.lease,
        }
    }
}

impl<'a> KvReader<'a> {
    /// Validates a requested revision and returns the main revision to read at. Zero or a negative
    /// value means the current revision.
    pub(crate) fn resolve(&self, revision: i64) -> Result<i64, Error> {
        if revision > self.revision {
            return Err(Error::FutureRevision);
        }

        // etcd treats a negative revision like 0.
        let revision = if revision <= 0 { self.revision } else { revision };
        if revision < self.compacted {
            return Err(Error::Compacted);
        }
        Ok(revision)
    }

    /// Returns the keys in `span` that exist at main revision `at`, in ascending order.
    pub(crate) fn found(
        &self,
        span: KeySpan<'a>,
        at: i64,
    ) -> impl Iterator<Item = VisibleKey<'a>> + use<'a> {
        self.scan(span, at).flatten()
    }

    /// Scans `span` at main revision `at`. Yields `None` for each scanned key that did not exist
    /// then, so that callers can charge it to a budget.
    pub(crate) fn scan(
        &self,
        span: KeySpan<'a>,
        at: i64,
    ) -> impl Iterator<Item = Option<VisibleKey<'a>>> + use<'a> {
        let newest = at == self.revision;
        let (single, range) = match span {
            KeySpan::Key(key) => (self.index.find(key).map(|slot| (key, slot)), None),
            KeySpan::Range(from, end) => {
                // At the current revision, skip subtrees with no live keys. At an older revision,
                // check every key, since a deleted key may have been live then.
                let slots = self.index.range(from, end);
                (None, Some(if newest { slots.live_only() } else { slots }))
            }
        };

        let single = single.into_iter().map(move |(key, slot)| {
            let found = VisibleKey::at(slot, at)?;
            Some(VisibleKey { key: Key::Given(key), ..found })
        });
        single.chain(range.into_iter().flatten().map(move |slot| VisibleKey::at(slot, at)))
    }

    /// Returns the index entries of the live keys in `span` at the current revision.
    pub(crate) fn live(
        &self,
        span: KeySpan<'a>,
    ) -> impl Iterator<Item = Slot<'a, KeyState>> + use<'a> {
        let (single, range) = match span {
            KeySpan::Key(key) => (self.index.find(key), None),
            KeySpan::Range(from, end) => (None, Some(self.index.range(from, end).live_only())),
        };
        let slots = single.into_iter().chain(range.into_iter().flatten());
        // The range iterator already skips deleted keys, but the single-key lookup does not.
        slots.filter(Slot::is_live)
    }

    /// Returns copies of the live keys in `span` at the current revision.
    pub(crate) fn keys(&self, span: KeySpan<'a>) -> Vec<Vec<u8>> {
        self.live(span).map(|slot| slot.key()).collect()
    }

    /// Reads the key-value pairs stored at `revisions`. Keys and values are zero-copy slices of the
    /// records.
    pub(crate) fn pairs(&self, revisions: &[Revision]) -> Result<Vec<KeyValue>, CheckpointError> {
        let located: Vec<_> =
            revisions.iter().map(|&revision| self.history.locate(revision)).collect();
        read_pairs(self.history, &located)
    }

    /// Reads the key-value pair stored at `revision`.
    pub(crate) fn pair(&self, revision: Revision) -> Result<KeyValue, CheckpointError> {
        let record = self.history.record(revision)?;
        let record = record.expect("every revision in the index has a record");
        Ok(record::decode(&record.bytes).expect("stored records are canonical"))
    }
}

/// Reads the key-value pairs of records that have already been located.
pub(super) fn read_pairs(
    history: &HistoryView,
    located: &[RecordPosition],
) -> Result<Vec<KeyValue>, CheckpointError> {
    let records = history.read(located)?;
    let pairs = records.iter().map(|record| record::decode(&record.bytes));
    Ok(pairs.map(|pair| pair.expect("stored records are canonical")).collect())
}
