//! An LRU cache of range responses, used to serve serializable reads.
//!
//! Invariants:
//! - After a write through this proxy completes, no response that it may have changed is served. A
//!   response to a read that was in flight during the write is not cached.
//! - No response older than [`AGE_MAX`] is served, because other clients may write without this
//!   proxy.
//! - Cached requests and responses total at most [`BYTES_MAX`].
//!
//! The cache does no authorization, so callers must use it only for requests without a token.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;

/// Maximum age of a response served from the cache.
const AGE_MAX: Duration = Duration::from_secs(5);
/// Maximum number of entries, as in etcd.
const ENTRIES_MAX: usize = 2048;
/// Maximum total size of cached requests and responses.
const BYTES_MAX: usize = 64 << 20;
/// Maximum size of one entry.
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// Number of recent writes kept to validate in-flight reads. A read that overlaps more writes is
/// not cached.
const WRITES_MAX: usize = 256;

/// The keys in `key..end`. An empty `end` means the single key, and a zero byte means no upper
/// bound.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ProxyKeyRange {
    pub(crate) key: Bytes,
    pub(crate) end: Bytes,
}

impl ProxyKeyRange {
    fn overlaps(&self, other: &Self) -> bool {
        self.starts_before_end_of(other) && other.starts_before_end_of(self)
    }

    fn starts_before_end_of(&self, other: &Self) -> bool {
        other.ends_after(&self.key)
    }

    fn ends_after(&self, key: &[u8]) -> bool {
        match &self.end[..] {
            [] => *key <= *self.key,
            [0] => true,
            end => key < end,
        }
    }
}

/// Range responses, keyed by the encoded request.
#[derive(Debug, Default)]
pub(crate) struct RangeCache {
    entries: HashMap<Bytes, CacheEntry>,
    /// The cached requests in LRU order, keyed by the `clock` value of their last use.
    by_use: BTreeMap<u64, Bytes>,
    /// The key and the request of each entry that a write to only that key invalidates.
    by_key: BTreeSet<(Bytes, Bytes)>,
    /// The requests of the entries that depend on several keys. Each write checks them all.
    wide: HashMap<Bytes, ProxyKeyRange>,
    bytes: usize,
    /// A logical clock that advances on every lookup, insert and write.
    clock: u64,
    writes: VecDeque<(u64, ProxyKeyRange)>,
    /// The `clock` value of the newest write evicted from `writes`.
    last_evicted_write: u64,
    compacted: i64,
}

#[derive(Debug)]
struct CacheEntry {
    response: Bytes,
    /// The range whose writes invalidate this entry; `None` for a read at a fixed revision.
    range: Option<ProxyKeyRange>,
    created_at: Instant,
    used: u64,
}

/// The result of a cache lookup.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CacheLookup {
    Response(Bytes),
    /// The requested revision has been compacted.
    Compacted,
    /// A miss. Holds the logical time at which the read starts, to pass to `RangeCache::add`.
    Miss(u64),
}

impl RangeCache {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the logical start time for a read that skips the lookup but may be cached.
    pub(crate) fn now(&self) -> u64 {
        self.clock
    }

    /// Looks up the response to `request`. `revision` is the requested revision, or 0 for the
    /// latest.
    pub(crate) fn find(&mut self, request: &Bytes, revision: i64, now: Instant) -> CacheLookup {
        if revision > 0 && revision < self.compacted {
            self.remove(request);
            return CacheLookup::Compacted;
        }
        let is_old = |entry: &CacheEntry| now.saturating_duration_since(entry.created_at) > AGE_MAX;
        if self.entries.get(request).is_some_and(is_old) {
            self.remove(request);
        }
        self.clock += 1;
        let Some(entry) = self.entries.get_mut(request) else {
            return CacheLookup::Miss(self.clock);
        };
        if let Some(request) = self.by_use.remove(&entry.used) {
            self.by_use.insert(self.clock, request);
        }
        entry.used = self.clock;
        CacheLookup::Response(entry.response.clone())
    }

    /// Caches the response to a read that started at logical time `started_at`, unless it is too
    /// large or a write may have changed it since. `range` is `None` for a read at a fixed
    /// revision.
    pub(crate) fn add(
        &mut self,
        request: Bytes,
        response: Bytes,
        range: Option<ProxyKeyRange>,
        started_at: u64,
        now: Instant,
    ) {
        let bytes = request.len() + response.len();
        if bytes > ENTRY_BYTES_MAX
            || range.as_ref().is_some_and(|range| self.written_since(range, started_at))
        {
            return;
        }

        self.remove(&request);
        while self.entries.len() >= ENTRIES_MAX || self.bytes + bytes > BYTES_MAX {
            let Some((_, oldest)) = self.by_use.pop_first() else { break };
            self.remove(&oldest);
        }

        self.clock += 1;
        self.bytes += bytes;
        debug_assert!(self.bytes <= BYTES_MAX, "eviction makes room for the entry");
        self.by_use.insert(self.clock, request.clone());
        match &range {
            Some(range) if range.end.is_empty() => {
                self.by_key.insert((range.key.clone(), request.clone()));
            }
            Some(range) => drop(self.wide.insert(request.clone(), range.clone())),
            None => {}
        }
        let entry = CacheEntry { response, range, created_at: now, used: self.clock };
        self.entries.insert(request, entry);
    }

    /// Returns whether keys in `range` may have been written after logical time `since`.
    fn written_since(&self, range: &ProxyKeyRange, since: u64) -> bool {
        let writes = self.writes.iter().rev().take_while(|(at, _)| *at > since);
        self.last_evicted_write > since
            || writes.into_iter().any(|(_, written)| written.overlaps(range))
    }

    /// Records a write to `range` and evicts the entries that overlap it.
    pub(crate) fn written(&mut self, range: ProxyKeyRange) {
        let from_start = self.by_key.range((range.key.clone(), Bytes::new())..);
        let narrow = from_start.take_while(|(key, _)| range.ends_after(key)).map(|(_, it)| it);
        let wide = self.wide.iter().filter(|(_, of)| of.overlaps(&range)).map(|(it, _)| it);
        let stale: Vec<Bytes> = narrow.chain(wide).cloned().collect();
        for request in stale {
            self.remove(&request);
        }

        self.clock += 1;
        self.writes.push_back((self.clock, range));
        if self.writes.len() > WRITES_MAX
            && let Some((at, _)) = self.writes.pop_front()
        {
            self.last_evicted_write = at;
        }
    }

    /// Records that the history before `revision` has been compacted.
    pub(crate) fn compact(&mut self, revision: i64) {
        self.compacted = self.compacted.max(revision);
    }

    fn remove(&mut self, request: &Bytes) {
        if let Some(entry) = self.entries.remove(request) {
            self.by_use.remove(&entry.used);
            self.bytes -= request.len() + entry.response.len();
            self.wide.remove(request);
            if let Some(range) = entry.range {
                self.by_key.remove(&(range.key, request.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn range(key: &'static str, end: &'static str) -> ProxyKeyRange {
        ProxyKeyRange { key: key.into(), end: end.into() }
    }

    fn filled(of: ProxyKeyRange) -> (RangeCache, Instant) {
        let (mut cache, now) = (RangeCache::default(), Instant::now());
        let CacheLookup::Miss(started_at) = cache.find(&"r".into(), 0, now) else {
            panic!("empty")
        };
        cache.add("r".into(), "1".into(), Some(of), started_at, now);
        assert_eq!(cache.find(&"r".into(), 0, now), CacheLookup::Response("1".into()));
        (cache, now)
    }

    #[test]
    fn write_invalidates_only_overlapping_entries() {
        for (read, written, is_kept) in [
            (range("a", ""), range("a", ""), false),
            (range("a", ""), range("b", ""), true),
            (range("a", "c"), range("b", ""), false),
            (range("a", "c"), range("c", ""), true),
            (range("b", ""), range("a", "c"), false),
            (range("b", "\0"), range("x", ""), false),
            (range("b", "\0"), range("a", ""), true),
            (range("x", ""), range("a", "\0"), false),
            (range("a", "b"), range("b", "c"), true),
        ] {
            let (mut cache, now) = filled(read.clone());
            cache.written(written.clone());
            let found = matches!(cache.find(&"r".into(), 0, now), CacheLookup::Response(_));
            assert_eq!(found, is_kept, "{read:?} {written:?}");
            assert_eq!(cache.len(), usize::from(is_kept));
        }
    }

    /// A read that is in flight during a write may return the old value after the write completes.
    #[test]
    fn read_concurrent_with_a_write_is_not_cached() {
        let (mut cache, now) = (RangeCache::default(), Instant::now());
        let CacheLookup::Miss(started_at) = cache.find(&"r".into(), 0, now) else {
            panic!("empty")
        };
        cache.written(range("a", ""));
        cache.add("r".into(), "old".into(), Some(range("a", "")), started_at, now);
        assert_eq!(cache.len(), 0);
        cache.add("r".into(), "other".into(), Some(range("b", "")), started_at, now);
        assert_eq!(cache.len(), 1);
        for _ in 0..=WRITES_MAX {
            cache.written(range("z", ""));
        }
        cache.add("s".into(), "late".into(), Some(range("a", "")), started_at, now);
        assert_eq!(cache.len(), 1);
    }

    #[test]
    fn entries_expire_by_age_and_compaction() {
        let (mut cache, now) = filled(range("a", ""));
        let later = now + AGE_MAX + Duration::from_millis(1);
        assert_matches!(cache.find(&"r".into(), 0, later), CacheLookup::Miss(_));
        cache.add("p".into(), "3".into(), None, 0, now);
        assert_eq!(cache.find(&"p".into(), 3, now), CacheLookup::Response("3".into()));
        cache.compact(4);
        assert_eq!(cache.find(&"p".into(), 3, now), CacheLookup::Compacted);
        assert_eq!((cache.len(), cache.bytes), (0, 0));
    }

    #[test]
    fn least_recently_used_entry_is_evicted() {
        let (mut cache, now) = (RangeCache::default(), Instant::now());
        let request = |number: usize| Bytes::from(number.to_string());
        for number in 0..ENTRIES_MAX {
            cache.add(request(number), Bytes::new(), None, 0, now);
        }
        assert_matches!(cache.find(&request(0), 0, now), CacheLookup::Response(_));
        cache.add(request(ENTRIES_MAX), Bytes::new(), None, 0, now);
        assert_eq!(cache.len(), ENTRIES_MAX);
        assert_matches!(cache.find(&request(0), 0, now), CacheLookup::Response(_));
        assert_matches!(cache.find(&request(1), 0, now), CacheLookup::Miss(_));
    }

    #[test]
    fn write_evicts_exactly_the_entries_that_it_overlaps() {
        let bounds = ["a", "b", "bb", "c"];
        let ends = ["", "\0", "b", "c"];
        let ranges: Vec<_> =
            bounds.iter().flat_map(|key| ends.map(|end| range(key, end))).collect();
        let request = |range: &ProxyKeyRange| Bytes::from(format!("{range:?}"));

        for written in &ranges {
            let (mut cache, now) = (RangeCache::default(), Instant::now());
            for read in &ranges {
                cache.add(request(read), "response".into(), Some(read.clone()), cache.now(), now);
            }
            cache.written(written.clone());

            for read in &ranges {
                let is_kept = cache.entries.contains_key(&request(read));
                assert_eq!(is_kept, !read.overlaps(written), "{read:?} after {written:?}");
            }
            assert_eq!(cache.by_key.len() + cache.wide.len(), cache.len());
        }
    }
}
