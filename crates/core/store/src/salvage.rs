//! Recovers the intact keys from corrupt files.
//!
//! A [`Salvage`] starts from the best state that can still be read, applies the log entries that
//! are left, and finishes with a store that has no unreadable record. It never guesses a value.
//!
//! Invariant: unless [`Report::losses`] reports otherwise, every key that is not in
//! [`Report::keys`] is as the member had it.
//!
//! Not here: which files to start from (`quoin_node::salvage`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quoin_api::etcdserverpb::AlarmType;
use quoin_vfs::FileSystem;

use crate::checkpoint;
use crate::cluster::Cluster;
use crate::file_error::CheckpointError;
use crate::kv::{Span, Write};
use crate::revision::Revision;
use crate::store::{EntryData, Fatal, Store};
use crate::view::KeptRevisions;

mod segments;
mod writes;

use writes::Writes;

/// The TTL of a lease whose grant is lost. It gives clients time to renew or rewrite their keys.
const UNKNOWN_LEASE_TTL_S: i64 = 3600;

/// A recovery in progress.
#[derive(Debug)]
pub struct Salvage {
    store: Store,
    report: Report,
    /// Leases that keys name and whose grants are lost.
    unknown_leases: BTreeSet<i64>,
}

/// The recovered state.
#[derive(Debug)]
pub struct Salvaged {
    /// Every record in it can be read, as long as the source files stay in place.
    pub store: Store,
    /// How it differs from the state that the member had.
    pub report: Report,
}

/// The findings of a recovery, for the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The keys that are known to be affected.
    pub keys: BTreeMap<Vec<u8>, KeyLoss>,
    /// Losses that may affect more than those keys.
    pub losses: Vec<String>,
    /// Findings that cost nothing beyond the above.
    pub notes: Vec<String>,
    /// Whether everything before the newest revision was compacted, because parts of it are lost.
    pub is_history_dropped: bool,
}

/// The way in which a key is affected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyLoss {
    /// Its value cannot be read. The key is left out.
    Lost,
    /// A write or a deletion of it may be missing or wrongly applied, or no checksum covers it.
    Uncertain,
}

impl Report {
    /// Whether the recovered state has every key of the member.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.keys.is_empty() && self.losses.is_empty()
    }
}

impl Salvaged {
    /// Whether every key that has the same revision in both states has the same record. A database
    /// of etcd has no checksums, and may be of another history.
    #[must_use]
    pub fn agrees_with(&self, other: &Self) -> bool {
        let (own, other) = (self.store.kv.reader(), other.store.kv.reader());
        other.index.iter().live_only().all(|key| {
            let revision = key.latest().modified;
            own.index.find(&key.key()).is_none_or(|it| it.latest().modified != revision)
                || own.pair(revision).ok() == other.pair(revision).ok()
        })
    }

    /// Lists the keys up to `revision` as uncertain, because they come from a file without
    /// checksums. Exempts those that a `witness` which [agrees](Self::agrees_with) is certain of.
    pub fn doubt_until(&mut self, revision: i64, witness: Option<&Self>) {
        for slot in self.store.kv.index.iter().live_only() {
            let (key, modified) = (slot.key(), slot.latest().modified);
            let confirms = |it: &Self| {
                it.store.kv.index.find(&key).is_some_and(|it| it.latest().modified == modified)
                    && !it.report.keys.contains_key(&key)
            };
            if modified.main <= revision && !witness.is_some_and(confirms) {
                self.report.keys.insert(key, KeyLoss::Uncertain);
            }
        }
    }

    /// Takes the v2 keys from another recovery of the same member.
    pub fn take_v2_of(&mut self, other: Self) {
        if other.store.v2().is_used() {
            self.store.cluster = other.store.cluster;
            if !other.report.losses.is_empty() {
                self.report.losses.push("writes of v2 keys may be missing".to_owned());
            }
        }
    }
}

impl Salvage {
    /// Starts from an intact state.
    #[must_use]
    pub fn new(store: Store) -> Self {
        Self { store, report: Report::default(), unknown_leases: BTreeSet::new() }
    }

    /// Starts from a checkpoint whose segments may be corrupt or missing.
    ///
    /// # Errors
    /// If the checkpoint file itself cannot be used.
    pub fn of_checkpoint(fs: &dyn FileSystem, path: &Path) -> Result<Self, CheckpointError> {
        checkpoint::load_unchecked(fs, path).map(|loaded| Self::new(loaded.store))
    }

    /// The state so far.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Records a loss. The state may differ from the member's from here on, and so may the outcome
    /// of every conditional write.
    pub fn lose(&mut self, what: String) {
        self.report.losses.push(what);
    }

    /// Takes the v2 keys from `json`, the v2 store after log entry `index`. Returns false if that
    /// cannot be read.
    pub fn restore_v2(&mut self, json: &Bytes, index: u64) -> bool {
        let Ok(cluster) = Cluster::of_v2_json(json) else { return false };
        if cluster.v2().is_used() {
            self.store.cluster = cluster;
            if index != self.store.applied.0 {
                self.lose(format!("v2 keys are those of entry {index}, and may miss writes"));
            }
        }
        true
    }

    /// Skips the lost entries up to `last`. `unverified` has corrupt bytes of some of them.
    pub fn skip_to<'a>(&mut self, last: u64, unverified: impl Iterator<Item = &'a Bytes>) {
        let first = self.store.applied.0 + 1;
        self.lose(match first == last {
            true => format!("log entry {first} is lost"),
            false => format!("log entries {first} to {last} are lost"),
        });
        // Later transactions compare revisions. Most entries take one, so these are assumed to.
        let mut revisions = last - self.store.applied.0;
        for writes in unverified.filter_map(Writes::of) {
            revisions = revisions.saturating_sub(writes.keeps_revision.into());
            self.doubt(self.keys_of(&writes));
        }
        self.store.kv.revision = self.store.kv.revision.saturating_add_unsigned(revisions);
        self.store.applied.0 = last;
    }

    /// Applies the next entry.
    pub fn apply(&mut self, index: u64, term: u64, entry: EntryData<'_>) {
        let writes = match entry {
            EntryData::Normal(data) => Writes::of(data).unwrap_or_default(),
            EntryData::ConfChange(_) => Writes::default(),
        };
        let (keys, is_exact) = (self.keys_of(&writes), self.report.losses.is_empty());
        if !is_exact {
            writes.puts.iter().for_each(|put| self.assume_lease(put.lease));
        }
        match self.store.apply(index, term, entry) {
            Ok(_) if is_exact => {}
            Ok(applied) if applied.result.is_err() || writes.is_conditional => self.doubt(keys),
            Ok(_) => keys.iter().for_each(|key| _ = self.report.keys.remove(key)),
            Err(fatal) => {
                self.lose(match fatal {
                    Fatal::Unreadable { reason, .. } => {
                        format!("skipped log entry {index}, which needs a lost value: {reason}")
                    }
                    other => format!("skipped a log entry: {other}"),
                });
                self.doubt(keys);
                self.store.applied = (index, term);
            }
        }
    }

    /// Reads every record, and drops the keys whose values cannot be read.
    #[must_use]
    pub fn finish(mut self) -> Salvaged {
        for lease in self.unknown_leases.iter().filter_map(|id| self.store.lease(*id)) {
            self.report.keys.extend(lease.keys().map(|key| (key, KeyLoss::Uncertain)));
            self.report.losses.push(format!(
                "the grant of lease {:016x} is lost; it has a TTL of {UNKNOWN_LEASE_TTL_S} s now",
                lease.id
            ));
        }
        let view = self.store.view();
        let unreadable = self.unreadable();
        let keys = view.index.iter().live_only();
        let lost = keys.filter(|key| unreadable.contains(&key.latest().modified));
        let lost: Vec<Vec<u8>> = lost.map(|key| key.key()).collect();
        if !unreadable.is_empty() || !self.report.losses.is_empty() {
            self.drop_with_history(&lost);
        }
        self.report.keys.extend(lost.into_iter().map(|key| (key, KeyLoss::Lost)));
        // The alarm would make the restored cluster refuse every request.
        for alarm in view.alarms(AlarmType::Corrupt) {
            Arc::make_mut(&mut self.store.alarms).clear(alarm);
            let member = alarm.member_id;
            self.report.notes.push(format!("cleared the alarm CORRUPT of member {member:x}"));
        }
        Salvaged { store: self.store, report: self.report }
    }

    /// The revisions of the kept records that cannot be read. Notes which files they are in.
    fn unreadable(&mut self) -> BTreeSet<Revision> {
        let view = self.store.view();
        let (kept, mut unreadable) = (KeptRevisions::of(&view), BTreeSet::new());
        let collect = |revision| {
            unreadable.extend(kept.contains(revision).then_some(revision));
            false
        };
        view.history.iter_from(Revision::first_of(0)).needing(collect).for_each(drop);
        let listed = self.store.kv.history.segments().by_number.values();
        self.report.notes.extend(listed.filter_map(|it| it.segment.damage()).map(str::to_owned));
        unreadable
    }

    /// Deletes keys and compacts at a new revision, so that no client reads or watches a history
    /// with holes.
    fn drop_with_history(&mut self, keys: &[Vec<u8>]) {
        let Store { kv, leases, .. } = &mut self.store;
        let revision = kv.revision.saturating_add(1);
        let mut write = Write::begin(kv, leases);
        keys.iter().for_each(|key| write.delete_key(key));
        write.finish();
        kv.revision = revision;
        kv.compact(revision).ok();
        kv.collect(usize::MAX);
        kv.history.sweep_all();
        self.report.is_history_dropped = true;
    }

    /// The keys that an entry may change in the present state.
    fn keys_of(&self, writes: &Writes) -> Vec<Vec<u8>> {
        let reader = self.store.kv.reader();
        let deletes = writes.deletes.iter();
        let deleted = deletes.flat_map(|it| reader.keys(Span::new(&it.key, &it.range_end)));
        let revoked = writes.revoked.and_then(|id| self.store.lease(id));
        let put = writes.puts.iter().map(|put| put.key.to_vec());
        put.chain(deleted).chain(revoked.iter().flat_map(|lease| lease.keys())).collect()
    }

    fn doubt(&mut self, keys: Vec<Vec<u8>>) {
        self.report.keys.extend(keys.into_iter().map(|key| (key, KeyLoss::Uncertain)));
    }

    fn assume_lease(&mut self, id: i64) {
        if self.store.leases.grant(id, UNKNOWN_LEASE_TTL_S).is_ok() {
            self.unknown_leases.insert(id);
        }
    }
}
