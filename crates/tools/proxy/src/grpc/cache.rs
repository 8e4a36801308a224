//! Responses to reads, kept for serializable reads of the same.
//!
//! Invariants:
//! - What a write through this proxy changed is not returned any more once the write was answered.
//!   A response that was under way meanwhile is not kept.
//! - No response is returned when it is older than [`AGE_MAX`]: others may write without this
//!   proxy.
//! - Responses and the requests for them take [`BYTES_MAX`] at most.
//!
//! Not here: who may read what. Only what clients without a token asked for belongs here.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;

/// The age of the oldest response that is returned.
const AGE_MAX: Duration = Duration::from_secs(5);
/// Responses that are kept, as in etcd.
const ENTRIES_MAX: usize = 2048;
/// Bytes of all of them, with their requests.
const BYTES_MAX: usize = 64 << 20;
/// Bytes of the largest.
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// Writes that are remembered for reads under way. A read that takes longer is not kept.
const WRITES_MAX: usize = 256;

/// The keys from the first up to the second, which is empty for one key and a zero for no end.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct KeyRange {
    pub(crate) key: Bytes,
    pub(crate) end: Bytes,
}

impl KeyRange {
    fn overlaps(&self, other: &Self) -> bool {
        self.begins_before_end_of(other) && other.begins_before_end_of(self)
    }

    fn begins_before_end_of(&self, other: &Self) -> bool {
        match &other.end[..] {
            [] => self.key <= other.key,
            [0] => true,
            end => self.key[..] < *end,
        }
    }
}

/// The responses.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    entries: HashMap<Bytes, Entry>,
    /// The requests, by when they were last used.
    by_use: BTreeMap<u64, Bytes>,
    bytes: usize,
    /// Counts uses and writes.
    clock: u64,
    writes: VecDeque<(u64, KeyRange)>,
    /// The newest write that is not remembered any more.
    forgotten: u64,
    compacted: i64,
}

#[derive(Debug)]
struct Entry {
    response: Bytes,
    /// The keys of a read of the present, which a write can change.
    range: Option<KeyRange>,
    made_at: Instant,
    used: u64,
}

/// What a read found.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Found {
    Response(Bytes),
    /// Its revision was compacted.
    Compacted,
    /// Nothing. The number says when the read began.
    Nothing(u64),
}

impl Cache {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns when a read begins that wants no response of before.
    pub(crate) fn now(&self) -> u64 {
        self.clock
    }

    /// Looks for the response to a request at a revision, 0 for the present.
    pub(crate) fn find(&mut self, request: &Bytes, revision: i64, now: Instant) -> Found {
        if revision > 0 && revision < self.compacted {
            self.remove(request);
            return Found::Compacted;
        }
        let is_old = |entry: &Entry| now.saturating_duration_since(entry.made_at) > AGE_MAX;
        if self.entries.get(request).is_some_and(is_old) {
            self.remove(request);
        }
        self.clock += 1;
        let Some(entry) = self.entries.get_mut(request) else { return Found::Nothing(self.clock) };
        if let Some(request) = self.by_use.remove(&entry.used) {
            self.by_use.insert(self.clock, request);
        }
        entry.used = self.clock;
        Found::Response(entry.response.clone())
    }

    /// Keeps a response to a read that began at `began`. `range` is none for one of the past.
    pub(crate) fn add(
        &mut self,
        request: Bytes,
        response: Bytes,
        range: Option<KeyRange>,
        began: u64,
        now: Instant,
    ) {
        let bytes = request.len() + response.len();
        if bytes > ENTRY_BYTES_MAX || range.as_ref().is_some_and(|range| self.wrote(range, began)) {
            return;
        }
        self.remove(&request);
        while self.entries.len() >= ENTRIES_MAX || self.bytes + bytes > BYTES_MAX {
            let Some((_, oldest)) = self.by_use.pop_first() else { break };
            self.remove(&oldest);
        }
        self.clock += 1;
        self.bytes += bytes;
        self.by_use.insert(self.clock, request.clone());
        let entry = Entry { response, range, made_at: now, used: self.clock };
        self.entries.insert(request, entry);
    }

    /// Whether keys of the range may have changed since then.
    fn wrote(&self, range: &KeyRange, since: u64) -> bool {
        let writes = self.writes.iter().rev().take_while(|(at, _)| *at > since);
        self.forgotten > since || writes.into_iter().any(|(_, written)| written.overlaps(range))
    }

    /// Forgets what a write may have changed.
    pub(crate) fn written(&mut self, range: KeyRange) {
        let changed = |entry: &Entry| entry.range.as_ref().is_some_and(|of| of.overlaps(&range));
        let stale = self.entries.iter().filter(|(_, entry)| changed(entry));
        let stale: Vec<Bytes> = stale.map(|(request, _)| request.clone()).collect();
        for request in stale {
            self.remove(&request);
        }
        self.clock += 1;
        self.writes.push_back((self.clock, range));
        if self.writes.len() > WRITES_MAX
            && let Some((at, _)) = self.writes.pop_front()
        {
            self.forgotten = at;
        }
    }

    /// Notes that the history before a revision is gone.
    pub(crate) fn compact(&mut self, revision: i64) {
        self.compacted = self.compacted.max(revision);
    }

    fn remove(&mut self, request: &Bytes) {
        if let Some(entry) = self.entries.remove(request) {
            self.by_use.remove(&entry.used);
            self.bytes -= request.len() + entry.response.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &'static str, end: &'static str) -> KeyRange {
        KeyRange { key: key.into(), end: end.into() }
    }

    fn filled(of: KeyRange) -> (Cache, Instant) {
        let (mut cache, now) = (Cache::default(), Instant::now());
        let Found::Nothing(began) = cache.find(&"r".into(), 0, now) else { panic!("empty") };
        cache.add("r".into(), "1".into(), Some(of), began, now);
        assert_eq!(cache.find(&"r".into(), 0, now), Found::Response("1".into()));
        (cache, now)
    }

    #[test]
    fn a_write_removes_what_it_may_have_changed_and_nothing_else() {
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
            let found = matches!(cache.find(&"r".into(), 0, now), Found::Response(_));
            assert_eq!(found, is_kept, "{read:?} {written:?}");
            assert_eq!(cache.len(), usize::from(is_kept));
        }
    }

    /// A read that was under way during a write came back after it, with the old value.
    #[test]
    fn a_read_that_was_overtaken_by_a_write_is_not_kept() {
        let (mut cache, now) = (Cache::default(), Instant::now());
        let Found::Nothing(began) = cache.find(&"r".into(), 0, now) else { panic!("empty") };
        cache.written(range("a", ""));
        cache.add("r".into(), "old".into(), Some(range("a", "")), began, now);
        assert_eq!(cache.len(), 0);
        cache.add("r".into(), "other".into(), Some(range("b", "")), began, now);
        assert_eq!(cache.len(), 1);
        for _ in 0..=WRITES_MAX {
            cache.written(range("z", ""));
        }
        cache.add("s".into(), "late".into(), Some(range("a", "")), began, now);
        assert_eq!(cache.len(), 1);
    }

    #[test]
    fn responses_grow_old_and_are_compacted() {
        let (mut cache, now) = filled(range("a", ""));
        let later = now + AGE_MAX + Duration::from_millis(1);
        assert!(matches!(cache.find(&"r".into(), 0, later), Found::Nothing(_)));
        cache.add("p".into(), "3".into(), None, 0, now);
        assert_eq!(cache.find(&"p".into(), 3, now), Found::Response("3".into()));
        cache.compact(4);
        assert_eq!(cache.find(&"p".into(), 3, now), Found::Compacted);
        assert_eq!((cache.len(), cache.bytes), (0, 0));
    }

    #[test]
    fn the_least_used_make_room() {
        let (mut cache, now) = (Cache::default(), Instant::now());
        let request = |number: usize| Bytes::from(number.to_string());
        for number in 0..ENTRIES_MAX {
            cache.add(request(number), Bytes::new(), None, 0, now);
        }
        assert!(matches!(cache.find(&request(0), 0, now), Found::Response(_)));
        cache.add(request(ENTRIES_MAX), Bytes::new(), None, 0, now);
        assert_eq!(cache.len(), ENTRIES_MAX);
        assert!(matches!(cache.find(&request(0), 0, now), Found::Response(_)));
        assert!(matches!(cache.find(&request(1), 0, now), Found::Nothing(_)));
    }
}
