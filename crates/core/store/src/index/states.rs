//! What the index knows of the keys of one leaf, packed: most keys take less than a dozen bytes.
//!
//! One buffer holds how many bytes each state has, then the states. A state is a byte of flags, its
//! latest main revision, and then only what its flags announce, in this order:
//!
//! | flag | announces | without it |
//! |---|---|---|
//! | 1 | - (the latest change is a deletion) | it is a put |
//! | 2 | sub revision, varint | 0 |
//! | 4 | latest main revision less the one of creation, varint | created by the latest change |
//! | 8 | version, varint | 1 |
//! | 16 | lease, 8 bytes | none |
//! | 32 | recent earlier changes: how many, 1 byte; then each, the newest first | there are none |
//! | 64 | - (the changes before those are in `older`) | there are none |
//!
//! An earlier change is the main revision of the one after it less its own, varint, and its sub
//! revision twice, plus 1 if it is a deletion, varint. So a put writes the change that it replaces
//! before the others, whose bytes stay as they are. Of a deleted key, no creation and no version
//! means 0. Varints are those of protobuf.

use std::convert::Infallible;
use std::ops::Range;
use std::sync::Arc;

use quoin_api::varint;

use super::past::{Many, Past, RECENT_MAX};
use super::{Change, KeyState, Latest};
use crate::revision::Revision;
use crate::tree::Column;

const DELETED: u8 = 1;
const SUB: u8 = 2;
const CREATED: u8 = 4;
const VERSION: u8 = 8;
const LEASE: u8 = 16;
const RECENT: u8 = 32;
const OLDER: u8 = 64;

/// The longest state: flags, main and sub revision, creation, version, lease, earlier changes.
const STATE_MAX: usize = 1 + 10 + 5 + 10 + 10 + 8 + 1 + RECENT_MAX * (10 + 5);
/// Bytes reserved at a time, so that a leaf that grows does not double what it holds.
const GROW: usize = 64;

/// The states of the keys of a leaf, in the order of the keys.
#[derive(Debug, Default)]
pub(crate) struct States {
    bytes: Vec<u8>,
    count: usize,
    /// The older changes of the keys that have many, by position. Shared, because they change
    /// seldom and a leaf is copied for most puts.
    older: Option<Arc<Vec<(u8, Many)>>>,
}

impl Clone for States {
    fn clone(&self) -> Self {
        // A leaf is copied to be changed, and mostly grows by a few bytes then. Without room for
        // them it would be copied twice.
        let mut bytes = Vec::with_capacity(self.bytes.len() + GROW);
        bytes.extend_from_slice(&self.bytes);
        Self { bytes, count: self.count, older: self.older.clone() }
    }
}

impl States {
    fn range(&self, at: usize) -> Range<usize> {
        // A leaf has less than 256 keys, so 16 bits are enough. The compiler adds many at once in
        // them, unless it has to look for an overflow after each.
        let add = |sum: u16, length: &u8| sum.wrapping_add(u16::from(*length));
        let start = self.count + usize::from(self.bytes[..at].iter().fold(0, add));
        start..start + usize::from(self.bytes[at])
    }

    fn all_older(&self) -> &[(u8, Many)] {
        self.older.as_deref().map_or(&[], Vec::as_slice)
    }

    /// Where the older changes of the key at a position are, or belong.
    fn find_older(&self, at: usize) -> Result<usize, usize> {
        self.all_older().binary_search_by_key(&at, |(position, _)| usize::from(*position))
    }

    /// Moves the older changes of all keys from a position on.
    fn shift_older(&mut self, from: usize, by: impl Fn(u8) -> u8) {
        let first = self.all_older().partition_point(|(position, _)| usize::from(*position) < from);
        // A list that stays as it is stays shared.
        let Some(older) = self.older.as_mut().filter(|older| first < older.len()) else { return };
        Arc::make_mut(older)[first..]
            .iter_mut()
            .for_each(|(position, _)| *position = by(*position));
    }

    /// Records a put of the key at a position. Returns what was known of the key before, and what
    /// is known now.
    pub(super) fn put(&mut self, at: usize, revision: Revision, lease: i64) -> (Latest, Latest) {
        let range = self.range(at);
        let before = unpack(&self.bytes[range.clone()]);
        let (old, latest) = (before.latest, before.latest.after_put(revision, lease));
        let (recent, rest) = before.recent_bytes();
        if usize::from(recent) == RECENT_MAX {
            return self.change(at, |state| {
                state.put(revision, lease);
                (old, state.latest)
            });
        }
        // The state of a new key has no change yet that could be remembered.
        let is_new = old.modified.main == 0;
        let mut packed =
            Packed::latest(&latest, before.flags & OLDER | if is_new { 0 } else { RECENT });
        if !is_new {
            packed.push(&[recent + 1]);
            packed.change(latest.modified.main, old.change());
            packed.push(rest);
        }
        self.replace(at, range, &packed);
        (old, latest)
    }

    /// Puts another state in the place of the one at a position, which takes this range.
    fn replace(&mut self, at: usize, range: Range<usize>, packed: &Packed) {
        let (new, end) = (range.start + packed.length, self.bytes.len());
        // The space of the old state is reused. Only what is missing is reserved, since there are
        // millions of these buffers.
        if new > range.end {
            let missing = new - range.end;
            self.reserve(missing);
            self.bytes.resize(end + missing, 0);
            self.bytes.copy_within(range.end..end, new);
        } else if new < range.end {
            self.bytes.copy_within(range.end.., new);
            self.bytes.truncate(end - (range.end - new));
        }
        self.bytes[range.start..new].copy_from_slice(packed.bytes());
        self.bytes[at] = packed.length_byte();
    }

    fn state(&self, at: usize) -> Unpacked<'_> {
        unpack(&self.bytes[self.range(at)])
    }

    /// What a reader at the newest revision learns of the key at a position.
    pub(super) fn latest(&self, at: usize) -> Latest {
        self.state(at).latest
    }

    /// The newest change of the key at a position that is not newer than main revision `revision`.
    pub(super) fn newest_at(&self, at: usize, revision: i64) -> Option<Change> {
        let state = self.state(at);
        // Nearly all readers want the newest revision, which is the first field.
        if state.latest.modified.main <= revision {
            return Some(state.latest.change());
        }
        let recent = state.recent().find(|change| change.revision.main <= revision);
        recent.or_else(|| self.older(&state, at)?.newest_at(revision))
    }

    /// Visits the earlier changes of the key at a position, and returns its latest one.
    pub(super) fn visit_earlier(&self, at: usize, mut visit: impl FnMut(Change)) -> Latest {
        let state = self.state(at);
        if let Some(older) = self.older(&state, at) {
            older.iter().for_each(&mut visit);
        }
        if state.flags & RECENT != 0 {
            // They can only be read from the newest one back.
            let mut recent = [None; RECENT_MAX];
            recent.iter_mut().zip(state.recent()).for_each(|(to, change)| *to = Some(change));
            recent.into_iter().rev().flatten().for_each(visit);
        }
        state.latest
    }

    /// The first of the changes of the key at a position.
    pub(super) fn oldest(&self, at: usize) -> Change {
        let state = self.state(at);
        let older = self.older(&state, at).map(Many::oldest);
        older.or_else(|| state.recent().last()).unwrap_or(state.latest.change())
    }

    /// The older changes of the key at a position, which has this state.
    fn older(&self, state: &Unpacked<'_>, at: usize) -> Option<&Many> {
        // Most keys have none, and need not be searched for.
        let found = if state.flags & OLDER == 0 { None } else { self.find_older(at).ok() };
        found.map(|index| &self.all_older()[index].1)
    }

    /// The state at a position, with its older changes taken away from here.
    fn take(&mut self, at: usize) -> KeyState {
        let state = self.state(at);
        let mut state = state.to_key_state(None);
        // A long list moves out of here and back in `keep_older`. Cloning it would make its owner
        // copy nodes with every change of a busy key.
        if let (Ok(index), Some(older)) = (self.find_older(at), &mut self.older) {
            state.past.older = Some(Arc::make_mut(older).remove(index).1);
        }
        state
    }

    /// Keeps the older changes of the key at a position if it has some.
    fn keep_older(&mut self, at: usize, older: Option<Many>) {
        let Some(many) = older else { return };
        if let Err(index) = self.find_older(at) {
            let position = u8::try_from(at).expect("a leaf has less than 256 keys");
            let all = Arc::make_mut(self.older.get_or_insert_default());
            if all.len() == all.capacity() {
                all.reserve_exact(4);
            }
            all.insert(index, (position, many));
        }
    }

    fn reserve(&mut self, bytes: usize) {
        if self.bytes.capacity() - self.bytes.len() < bytes {
            self.bytes.reserve_exact(bytes.max(GROW));
        }
    }
}

impl Column<KeyState> for States {
    fn len(&self) -> usize {
        self.count
    }

    fn get(&self, at: usize) -> KeyState {
        let state = self.state(at);
        state.to_key_state(self.older(&state, at).cloned())
    }

    fn is_live(&self, at: usize) -> bool {
        is_live(&self.bytes[self.range(at)])
    }

    fn insert(&mut self, at: usize, value: KeyState) {
        // The state goes in before its length does: where it belongs follows from the lengths as
        // they are now.
        let packed = Packed::new(&value);
        self.reserve(packed.length + 1);
        let start = if at == self.count { self.bytes.len() } else { self.range(at).start };
        self.bytes.splice(start..start, packed.bytes().iter().copied());
        self.bytes.insert(at, packed.length_byte());
        self.count += 1;
        self.shift_older(at, |position| position + 1);
        self.keep_older(at, value.past.older);
    }

    fn change<R>(&mut self, at: usize, change: impl FnOnce(&mut KeyState) -> R) -> R {
        let mut state = self.take(at);
        let result = change(&mut state);
        self.replace(at, self.range(at), &Packed::new(&state));
        self.keep_older(at, state.past.older);
        result
    }

    fn remove(&mut self, at: usize) -> KeyState {
        let state = self.take(at);
        let range = self.range(at);
        // The state before its length, which says where the state is.
        self.bytes.drain(range);
        self.bytes.remove(at);
        self.count -= 1;
        self.shift_older(at, |position| position - 1);
        state
    }

    fn split_off(&mut self, at: usize) -> Self {
        if at == self.count {
            return Self::default();
        }
        let start = self.range(at).start;
        let right = [&self.bytes[at..self.count], &self.bytes[start..]].concat();
        let left = [&self.bytes[..at], &self.bytes[self.count..start]].concat();
        let first = self.all_older().partition_point(|(position, _)| usize::from(*position) < at);
        let older = self.older.as_mut().map(|older| {
            let older = Arc::make_mut(older);
            let right = older.split_off(first);
            older.shrink_to_fit();
            Arc::new(right)
        });
        let mut right = Self { bytes: right, count: self.count - at, older };
        let moved = u8::try_from(at).expect("a leaf has less than 256 keys");
        right.shift_older(0, |position| position - moved);
        (self.bytes, self.count) = (left, at);
        right
    }

    fn append(&mut self, mut right: Self) {
        let moved = u8::try_from(self.count).expect("a leaf has less than 256 keys");
        right.shift_older(0, |position| position + moved);
        // All lengths come before all states, so two buffers cannot simply be put one behind the
        // other.
        self.bytes = [
            &self.bytes[..self.count],
            &right.bytes[..right.count],
            &self.bytes[self.count..],
            &right.bytes[right.count..],
        ]
        .concat();
        self.count += right.count;
        if let Some(older) = right.older {
            let all = Arc::make_mut(self.older.get_or_insert_default());
            all.extend_from_slice(&older);
        }
    }

    fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
        if let Some(older) = &mut self.older {
            Arc::make_mut(older).shrink_to_fit();
        }
    }

    fn live_before(&self, at: usize) -> usize {
        // One pass over the lengths. Asking for the range of each state would add them up again and
        // again.
        let mut start = self.count;
        let mut live = 0;
        for length in &self.bytes[..at] {
            let end = start + usize::from(*length);
            live += usize::from(is_live(&self.bytes[start..end]));
            start = end;
        }
        live
    }
}

/// Whether a packed state is live. A main revision above 0 does not begin with the byte 0.
fn is_live(packed: &[u8]) -> bool {
    packed[0] & DELETED == 0 && packed[1] != 0
}

/// One packed state.
struct Packed {
    room: [u8; STATE_MAX],
    length: usize,
}

impl Packed {
    fn new(state: &KeyState) -> Self {
        let Past { older, recent } = &state.past;
        let flag = |bit, set| if set { bit } else { 0 };
        let past = flag(RECENT, !recent.is_empty()) | flag(OLDER, older.is_some());
        let mut packed = Self::latest(&state.latest, past);
        if !recent.is_empty() {
            packed.push(&[u8::try_from(recent.len()).expect("a short list is short")]);
            // The newest comes first, because readers search from there. So each can be stored as
            // its distance from the one after it, which is mostly a single byte.
            let mut after = state.latest.modified.main;
            for change in recent.iter().rev() {
                packed.change(after, *change);
                after = change.revision.main;
            }
        }
        packed
    }

    /// What comes before earlier changes. The flags of those are given.
    fn latest(latest: &Latest, past: u8) -> Self {
        let mut packed = Self { room: [0; STATE_MAX], length: 0 };
        let main = latest.modified.main;
        // What follows from the latest change is left out, as most keys are put once and then read.
        let (created, version) = implied(latest.tombstone, main);
        let flag = |bit, set| if set { bit } else { 0 };
        let flags = flag(DELETED, latest.tombstone)
            | flag(SUB, latest.modified.sub != 0)
            | flag(CREATED, latest.created != created)
            | flag(VERSION, latest.version != version)
            | flag(LEASE, latest.lease != 0)
            | past;
        packed.push(&[flags]);
        packed.varint(main as u64);
        if flags & SUB != 0 {
            packed.varint(latest.modified.sub.into());
        }
        if flags & CREATED != 0 {
            // Wrapping, here and where it is read back: a file from elsewhere may have any numbers,
            // and they have to come back as they were.
            packed.varint(main.wrapping_sub(latest.created) as u64);
        }
        if flags & VERSION != 0 {
            packed.varint(latest.version as u64);
        }
        if flags & LEASE != 0 {
            packed.push(&latest.lease.to_le_bytes());
        }
        packed
    }

    /// An earlier change, and the main revision of the one after it.
    fn change(&mut self, after: i64, change: Change) {
        self.varint(after.wrapping_sub(change.revision.main) as u64);
        self.varint((u64::from(change.revision.sub) << 1) | u64::from(change.tombstone));
    }

    fn push(&mut self, bytes: &[u8]) {
        self.room[self.length..self.length + bytes.len()].copy_from_slice(bytes);
        self.length += bytes.len();
    }

    fn varint(&mut self, number: u64) {
        varint::write(number, |byte| self.push(&[byte]));
    }

    fn bytes(&self) -> &[u8] {
        &self.room[..self.length]
    }

    fn length_byte(&self) -> u8 {
        u8::try_from(self.length).expect("a state is shorter than 256 bytes")
    }
}

/// When a key with this latest change was created and how often it was put, if nothing else is
/// said.
fn implied(tombstone: bool, main: i64) -> (i64, i64) {
    if tombstone { (0, 0) } else { (main, 1) }
}

/// A state that was unpacked, and what it says of earlier changes.
struct Unpacked<'a> {
    flags: u8,
    latest: Latest,
    past: Reader<'a>,
}

fn unpack(packed: &[u8]) -> Unpacked<'_> {
    let mut reader = Reader { rest: &packed[1..] };
    let flags = packed[0];
    let has = |bit| flags & bit != 0;
    let main = reader.varint() as i64;
    let (created, version) = implied(has(DELETED), main);
    let sub = if has(SUB) { reader.varint() as u32 } else { 0 };
    let created = if has(CREATED) { main.wrapping_sub(reader.varint() as i64) } else { created };
    let version = if has(VERSION) { reader.varint() as i64 } else { version };
    let lease = if has(LEASE) { reader.fixed() } else { 0 };
    let modified = Revision { main, sub };
    let latest = Latest { modified, tombstone: has(DELETED), created, version, lease };
    Unpacked { flags, latest, past: reader }
}

impl<'a> Unpacked<'a> {
    /// How many recent earlier changes there are, and their bytes.
    fn recent_bytes(&self) -> (u8, &'a [u8]) {
        if self.flags & RECENT == 0 {
            return (0, &[]);
        }
        let mut reader = Reader { rest: self.past.rest };
        (reader.byte(), reader.rest)
    }

    /// The recent earlier changes, the newest first.
    fn recent(&self) -> impl Iterator<Item = Change> + use<'a> {
        let (count, rest) = self.recent_bytes();
        let mut reader = Reader { rest };
        let mut main = self.latest.modified.main;
        (0..count).map(move |_| {
            main = main.wrapping_sub(reader.varint() as i64);
            let word = reader.varint();
            let revision = Revision { main, sub: (word >> 1) as u32 };
            Change { revision, tombstone: word & 1 == 1 }
        })
    }

    /// The state of a key with these older changes.
    fn to_key_state(&self, older: Option<Many>) -> KeyState {
        let mut recent: Vec<_> = self.recent().collect();
        recent.reverse();
        KeyState { latest: self.latest, past: Past { older, recent } }
    }
}

/// Reads what [`Packed`] wrote.
struct Reader<'a> {
    rest: &'a [u8],
}

impl Reader<'_> {
    fn byte(&mut self) -> u8 {
        let (byte, rest) = self.rest.split_first().expect("what flags announce is there");
        self.rest = rest;
        *byte
    }

    #[inline]
    fn varint(&mut self) -> u64 {
        let Ok(number) = varint::read(|| Ok::<_, Infallible>(self.byte()));
        number.expect("a packed number fits in 64 bits")
    }

    fn fixed(&mut self) -> i64 {
        let (bytes, rest) = self.rest.split_first_chunk().expect("a lease has eight bytes");
        self.rest = rest;
        i64::from_le_bytes(*bytes)
    }
}
