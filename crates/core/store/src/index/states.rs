//! The packed index entries of one tree leaf. Most keys take fewer than 12 bytes.
//!
//! A single buffer holds one length byte per key, followed by the packed states. A state consists
//! of a flags byte, the latest main revision, and then the optional fields whose flags are set, in
//! this order:
//!
//! | flag | field | default if the flag is clear |
//! |---|---|---|
//! | 1 | - (the latest change is a deletion) | the latest change is a put |
//! | 2 | sub revision, varint | 0 |
//! | 4 | latest main revision minus create revision, varint | created by the latest change |
//! | 8 | version, varint | 1 |
//! | 16 | lease ID, 8 bytes | no lease |
//! | 32 | recent earlier changes: a count byte, then the changes, newest first | none |
//! | 64 | - (still earlier changes are in `older`) | none |
//!
//! An earlier change is two varints: the next newer change's main revision minus its own, and its
//! sub revision times 2, plus 1 for a deletion. A put can therefore prepend the change that it
//! supersedes without re-encoding the others. For a deleted key, the create revision and version
//! default to 0. Varints use the protobuf encoding.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use quoin_api::varint;

use super::past::{ChangeTree, PastChanges, RECENT_MAX};
use super::{KeyChange, KeyMetadata, KeyState};
use crate::revision::Revision;
use crate::tree::Column;

const DELETED: u8 = 1;
const SUB: u8 = 2;
const CREATED: u8 = 4;
const VERSION: u8 = 8;
const LEASE: u8 = 16;
const RECENT: u8 = 32;
const OLDER: u8 = 64;

/// Maximum size of a packed state: flags, main revision, sub revision, create revision, version,
/// lease and recent changes.
const STATE_MAX: usize = 1 + 10 + 5 + 10 + 10 + 8 + 1 + RECENT_MAX * (10 + 5);
/// Growth step of a leaf's buffer, in bytes. Wastes less memory than doubling.
const GROW: usize = 64;

/// The packed states of a leaf's keys, in key order.
#[derive(Debug, Default)]
pub(crate) struct PackedStates {
    bytes: Vec<u8>,
    count: usize,
    /// The overflow change lists of keys with many changes, sorted by key position. Behind an `Arc`
    /// because the lists rarely change, while most puts copy the leaf.
    older: Option<Arc<Vec<(u8, ChangeTree)>>>,
}

impl Clone for PackedStates {
    fn clone(&self) -> Self {
        // A leaf is cloned in order to be modified, and usually grows by a few bytes. Reserve spare
        // capacity to avoid a second copy.
        let mut bytes = Vec::with_capacity(self.bytes.len() + GROW);
        bytes.extend_from_slice(&self.bytes);
        Self { bytes, count: self.count, older: self.older.clone() }
    }
}

impl PackedStates {
    /// Returns the position in `bytes` of the packed state of key `at`. The buffer starts with one
    /// length byte per key.
    fn range(&self, at: usize) -> Range<usize> {
        // A leaf has fewer than 256 keys, so the sum fits in 16 bits. Wrapping addition has no
        // overflow check, which lets the compiler vectorize the loop.
        let add = |sum: u16, length: &u8| sum.wrapping_add(u16::from(*length));
        let start = self.count + usize::from(self.bytes[..at].iter().fold(0, add));
        start..start + usize::from(self.bytes[at])
    }

    /// Returns the overflow change lists of keys with many changes, each with its key's position.
    fn all_older(&self) -> &[(u8, ChangeTree)] {
        self.older.as_deref().map_or(&[], Vec::as_slice)
    }

    /// Searches `older` for the key at position `at`. Returns `Ok` with its index, or `Err` with
    /// the insertion point.
    fn find_older(&self, at: usize) -> Result<usize, usize> {
        self.all_older().binary_search_by_key(&at, |(position, _)| usize::from(*position))
    }

    /// Remaps, with `by`, the key positions in `older` that are at or after `from`.
    fn shift_older(&mut self, from: usize, by: impl Fn(u8) -> u8) {
        let first = self.all_older().partition_point(|(position, _)| usize::from(*position) < from);
        // Skip `Arc::make_mut` if no position changes, so that the list stays shared.
        if let Some(older) = &mut self.older
            && first < older.len()
        {
            for (position, _) in &mut Arc::make_mut(older)[first..] {
                *position = by(*position);
            }
        }
    }

    /// Records a put of the key at position `at`. Returns the key's metadata before and after the
    /// put.
    pub(super) fn put(
        &mut self,
        at: usize,
        revision: Revision,
        lease: i64,
    ) -> (KeyMetadata, KeyMetadata) {
        let range = self.range(at);
        let before = unpack(&self.bytes[range.clone()]);
        let old = before.latest;
        let latest = old.after_put(revision, lease);
        debug_assert!(revision > old.modified, "changes are in ascending order");

        // A full list of recent changes moves to `older`, which needs the unpacked state.
        let (recent, rest) = before.recent_bytes();
        if usize::from(recent) == RECENT_MAX {
            return self.change(at, |state| {
                state.put(revision, lease);
                (old, state.latest)
            });
        }

        // A new key has no previous change to keep.
        let is_new = old.modified.main == 0;
        let recent_flag = if is_new { 0 } else { RECENT };
        let mut packed = StateEncoder::latest(&latest, (before.flags & OLDER) | recent_flag);
        if !is_new {
            packed.push(&[recent + 1]);
            packed.change(latest.modified.main, old.change());
            packed.push(rest);
        }

        self.replace(at, range, &packed);
        (old, latest)
    }

    /// Replaces the state at position `at`, which occupies `range` of the buffer, with `packed`.
    fn replace(&mut self, at: usize, range: Range<usize>, packed: &StateEncoder) {
        let new_end = range.start + packed.length;
        let end = self.bytes.len();

        // Overwrite in place and reserve only the extra bytes, because there can be millions of
        // these buffers.
        if new_end > range.end {
            let missing = new_end - range.end;
            self.reserve(missing);
            self.bytes.resize(end + missing, 0);
            self.bytes.copy_within(range.end..end, new_end);
        } else if new_end < range.end {
            self.bytes.copy_within(range.end.., new_end);
            self.bytes.truncate(end - (range.end - new_end));
        }

        self.bytes[range.start..new_end].copy_from_slice(packed.bytes());
        self.bytes[at] = packed.length_byte();
    }

    fn state(&self, at: usize) -> Unpacked<'_> {
        unpack(&self.bytes[self.range(at)])
    }

    /// Returns the current metadata of the key at position `at`.
    pub(super) fn latest(&self, at: usize) -> KeyMetadata {
        self.state(at).latest
    }

    /// Returns the newest change, at or before main revision `revision`, of the key at position
    /// `at`.
    pub(super) fn newest_at(&self, at: usize, revision: i64) -> Option<KeyChange> {
        let state = self.state(at);
        // Fast path: nearly all reads want the latest change, which is the first field.
        if state.latest.modified.main <= revision {
            return Some(state.latest.change());
        }

        let recent = state.recent().find(|change| change.revision.main <= revision);
        recent.or_else(|| self.older(&state, at)?.newest_at(revision))
    }

    /// Calls `visit` for each earlier change of the key at position `at`, in ascending order.
    /// Returns the key's current metadata.
    pub(super) fn visit_earlier(&self, at: usize, mut visit: impl FnMut(KeyChange)) -> KeyMetadata {
        let state = self.state(at);
        if let Some(older) = self.older(&state, at) {
            older.iter().for_each(&mut visit);
        }

        if state.flags & RECENT != 0 {
            state.recent_ascending().for_each(visit);
        }
        state.latest
    }

    /// Calls `visit` for each change at or after main revision `since` of the key at position `at`,
    /// in ascending order, until it breaks.
    pub(super) fn visit_since<B>(
        &self,
        at: usize,
        since: i64,
        mut visit: impl FnMut(KeyChange) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let state = self.state(at);
        if let Some(older) = self.older(&state, at) {
            older.visit_since(since, &mut visit)?;
        }

        let newest = state.recent_ascending().chain([state.latest.change()]);
        newest.filter(|change| change.revision.main >= since).try_for_each(visit)
    }

    /// Returns the oldest change of the key at position `at`.
    pub(super) fn oldest(&self, at: usize) -> KeyChange {
        let state = self.state(at);
        let older = self.older(&state, at).map(ChangeTree::oldest);
        older.or_else(|| state.recent().last()).unwrap_or(state.latest.change())
    }

    /// Returns the overflow change list of the key at position `at`, whose unpacked state is
    /// `state`.
    fn older(&self, state: &Unpacked<'_>, at: usize) -> Option<&ChangeTree> {
        // Most keys have no overflow list, and the flag avoids the search.
        if state.flags & OLDER == 0 {
            return None;
        }

        let found = self.find_older(at).ok();
        debug_assert!(found.is_some(), "a flagged key has an overflow list");
        found.map(|index| &self.all_older()[index].1)
    }

    /// Unpacks the state at position `at`, moving its overflow change list out of `older`.
    fn take(&mut self, at: usize) -> KeyState {
        let state = self.state(at);
        let mut state = state.to_key_state(None);

        // Move the list out; `keep_older` puts it back. A clone would share the nodes and force a
        // copy on every write to a hot key.
        if let (Ok(index), Some(older)) = (self.find_older(at), &mut self.older) {
            state.past.older = Some(Arc::make_mut(older).remove(index).1);
        }
        state
    }

    /// Stores the overflow change list, if any, of the key at position `at`.
    fn keep_older(&mut self, at: usize, older: Option<ChangeTree>) {
        let Some(changes) = older else { return };
        if let Err(index) = self.find_older(at) {
            let position = u8::try_from(at).expect("a leaf has fewer than 256 keys");
            let all = Arc::make_mut(self.older.get_or_insert_default());
            if all.len() == all.capacity() {
                all.reserve_exact(4);
            }
            all.insert(index, (position, changes));
        }
    }

    /// Reserves `bytes` more. Small steps waste less memory per leaf than doubling.
    fn reserve(&mut self, bytes: usize) {
        if self.bytes.capacity() - self.bytes.len() < bytes {
            self.bytes.reserve_exact(bytes.max(GROW));
        }
    }
}

impl Column<KeyState> for PackedStates {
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

    fn modified(&self, at: usize) -> i64 {
        // Every put calls this, so decode only the field after the flags.
        let packed = &self.bytes[self.range(at)];
        StateDecoder { rest: &packed[1..] }.varint() as i64
    }

    fn insert(&mut self, at: usize, value: KeyState) {
        // Insert the state before its length byte, because `start` is computed from the current
        // lengths.
        let packed = StateEncoder::new(&value);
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
        self.replace(at, self.range(at), &StateEncoder::new(&state));
        self.keep_older(at, state.past.older);
        result
    }

    fn remove(&mut self, at: usize) -> KeyState {
        let state = self.take(at);

        let range = self.range(at);
        // Remove the state first: removing its length byte would shift `range`.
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
        let moved = u8::try_from(at).expect("a leaf has fewer than 256 keys");
        right.shift_older(0, |position| position - moved);

        self.bytes = left;
        self.count = at;
        right
    }

    fn append(&mut self, mut right: Self) {
        let moved = u8::try_from(self.count).expect("a leaf has fewer than 256 keys");
        right.shift_older(0, |position| position + moved);

        // All length bytes precede all states, so the two buffers must be interleaved rather than
        // concatenated.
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
        // Make a single pass over the lengths. Calling `range` for each state would be quadratic.
        let mut start = self.count;
        let mut live = 0;
        for length in &self.bytes[..at] {
            let end = start + usize::from(*length);
            if is_live(&self.bytes[start..end]) {
                live += 1;
            }
            start = end;
        }
        live
    }
}

/// Returns whether a packed state belongs to a live key. The second byte is 0 only if the main
/// revision is 0, meaning that the key was never written.
fn is_live(packed: &[u8]) -> bool {
    packed[0] & DELETED == 0 && packed[1] != 0
}

/// A stack buffer for encoding one key state.
struct StateEncoder {
    buffer: [u8; STATE_MAX],
    length: usize,
}

impl StateEncoder {
    /// Packs `state`. Its overflow change list `older` is only flagged; the caller stores that.
    fn new(state: &KeyState) -> Self {
        let PastChanges { older, recent } = &state.past;
        let flag = |bit, set| if set { bit } else { 0 };
        let past = flag(RECENT, !recent.is_empty()) | flag(OLDER, older.is_some());
        let mut packed = Self::latest(&state.latest, past);

        if !recent.is_empty() {
            debug_assert!(recent.len() <= RECENT_MAX, "further changes are in the overflow list");
            let count =
                u8::try_from(recent.len()).expect("there are at most RECENT_MAX recent changes");
            packed.push(&[count]);

            // Encode newest first, the order in which readers search. Each revision is a delta from
            // the next newer one, which usually takes one byte.
            let mut after = state.latest.modified.main;
            for change in recent.iter().rev() {
                packed.change(after, *change);
                after = change.revision.main;
            }
        }
        packed
    }

    /// Encodes the flags and the latest change. `past` holds the flag bits for the earlier changes,
    /// which the caller appends.
    fn latest(latest: &KeyMetadata, past: u8) -> Self {
        let mut packed = Self { buffer: [0; STATE_MAX], length: 0 };
        let main = latest.modified.main;

        // Omit fields that have their default values, since most keys are written only once.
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
            // Use wrapping arithmetic here and in `unpack`: an imported file may contain arbitrary
            // values, and they must round-trip.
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

    /// Encodes an earlier change as a delta from `after`, the main revision of the next newer
    /// change.
    fn change(&mut self, after: i64, change: KeyChange) {
        self.varint(after.wrapping_sub(change.revision.main) as u64);
        self.varint((u64::from(change.revision.sub) << 1) | u64::from(change.tombstone));
    }

    fn push(&mut self, bytes: &[u8]) {
        self.buffer[self.length..self.length + bytes.len()].copy_from_slice(bytes);
        self.length += bytes.len();
    }

    fn varint(&mut self, number: u64) {
        varint::write(number, |byte| self.push(&[byte]));
    }

    fn bytes(&self) -> &[u8] {
        &self.buffer[..self.length]
    }

    fn length_byte(&self) -> u8 {
        u8::try_from(self.length).expect("a state is shorter than 256 bytes")
    }
}

/// Returns the default (create revision, version) that applies when a packed state omits those
/// fields.
fn implied(tombstone: bool, main: i64) -> (i64, i64) {
    if tombstone { (0, 0) } else { (main, 1) }
}

/// A partly decoded state: the latest change, and a reader positioned at the earlier changes.
struct Unpacked<'a> {
    flags: u8,
    latest: KeyMetadata,
    past: StateDecoder<'a>,
}

/// Decodes a key's latest change from its packed index entry. The earlier changes stay encoded.
fn unpack(packed: &[u8]) -> Unpacked<'_> {
    let mut reader = StateDecoder { rest: &packed[1..] };
    let flags = packed[0];
    let has = |bit| flags & bit != 0;
    let main = reader.varint() as i64;
    let (created, version) = implied(has(DELETED), main);

    let sub = if has(SUB) { reader.varint() as u32 } else { 0 };
    let created = if has(CREATED) { main.wrapping_sub(reader.varint() as i64) } else { created };
    let version = if has(VERSION) { reader.varint() as i64 } else { version };
    let lease = if has(LEASE) { reader.fixed() } else { 0 };

    let modified = Revision { main, sub };
    let latest = KeyMetadata { modified, tombstone: has(DELETED), created, version, lease };
    Unpacked { flags, latest, past: reader }
}

impl<'a> Unpacked<'a> {
    /// Returns the number of recent earlier changes and their encoded bytes.
    fn recent_bytes(&self) -> (u8, &'a [u8]) {
        if self.flags & RECENT == 0 {
            return (0, &[]);
        }
        let mut reader = StateDecoder { rest: self.past.rest };
        (reader.byte(), reader.rest)
    }

    /// Decodes the recent earlier changes, newest first.
    fn recent(&self) -> impl Iterator<Item = KeyChange> + use<'a> {
        let (count, rest) = self.recent_bytes();
        let mut reader = StateDecoder { rest };
        let mut main = self.latest.modified.main;
        (0..count).map(move |_| {
            main = main.wrapping_sub(reader.varint() as i64);
            let word = reader.varint();
            let revision = Revision { main, sub: (word >> 1) as u32 };
            KeyChange { revision, tombstone: word & 1 == 1 }
        })
    }

    /// Decodes the recent earlier changes, oldest first.
    fn recent_ascending(&self) -> impl Iterator<Item = KeyChange> + use<> {
        // Recent changes can only be decoded newest first, so buffer and reverse them.
        let mut recent = [None; RECENT_MAX];
        for (slot, change) in recent.iter_mut().zip(self.recent()) {
            *slot = Some(change);
        }
        recent.into_iter().rev().flatten()
    }

    /// Converts to a `KeyState`, using `older` as its overflow change list.
    fn to_key_state(&self, older: Option<ChangeTree>) -> KeyState {
        let mut recent: Vec<_> = self.recent().collect();
        recent.reverse();
        KeyState { latest: self.latest, past: PastChanges { older, recent } }
    }
}

/// Decodes the fields that [`StateEncoder`] encodes.
struct StateDecoder<'a> {
    rest: &'a [u8],
}

impl StateDecoder<'_> {
    fn byte(&mut self) -> u8 {
        let (byte, rest) = self.rest.split_first().expect("every flagged field is present");
        self.rest = rest;
        *byte
    }

    fn varint(&mut self) -> u64 {
        let Ok(number) = varint::read(|| Ok::<_, !>(self.byte()));
        number.expect("a packed number fits in 64 bits")
    }

    fn fixed(&mut self) -> i64 {
        let (bytes, rest) = self.rest.split_first_chunk().expect("a lease ID has eight bytes");
        self.rest = rest;
        i64::from_le_bytes(*bytes)
    }
}
