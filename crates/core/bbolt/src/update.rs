//! Updates a file by appending the pages that have changed.
//!
//! The caller passes all pairs of the new version. The trees are built as for a new file, but a
//! page starts at each key that started one before, so that a change does not shift its neighbors.
//! A page with the same content as before keeps its number. The caller writes and syncs the other
//! pages, and then replaces the meta pages.
//!
//! Invariants:
//! - No page is overwritten, so the meta pages of any earlier version describe a whole database.
//!   bbolt treats the unreachable pages as free.
//! - The first meta is always the current one, so it changes atomically with the [`Stamp`].

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;

use crate::format::{META_PAGES, PAGE_BYTES};
use crate::layout::{BucketsBuilder, checked_names, pages_for};
use crate::page::PageKind;
use crate::tree::{Element, ElementPayload, Extent, LevelId, PageSink};
use crate::writer::{put_meta, put_page};
use crate::{Stamp, WriteError};

mod read;

/// The reachable pages of a file, at 24 bytes each. The default describes an unwritten file.
#[derive(Debug, PartialEq, Eq)]
pub struct PageIndex {
    /// Sorted by `start`.
    reachable: Vec<KnownPage>,
    root: u64,
    pages: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct KnownPage {
    /// A hash of the level and the first key.
    start: u64,
    /// A hash of the level and all elements.
    content: u64,
    number: u64,
}

/// The value of a pair.
#[derive(Clone, Debug, Hash)]
pub enum UpdateValue {
    /// The value itself.
    Bytes(Bytes),
    /// The length of a value that is the same for its key in all versions of the file. It is read
    /// only if its page has changed.
    Immutable(usize),
}

/// Builds the next version of a file.
#[derive(Debug)]
pub struct Update<'a> {
    builder: BucketsBuilder<UpdateValue>,
    sink: ReusingSink<'a>,
    last: Bytes,
}

/// A page that must be appended to the file.
#[derive(Debug)]
pub struct NewPage {
    number: u64,
    kind: PageKind,
    elements: Vec<Element<UpdateValue>>,
    bytes: usize,
}

#[derive(Debug)]
struct ReusingSink<'a> {
    old: &'a PageIndex,
    new: PageIndex,
    unwritten: Vec<NewPage>,
}

impl Default for PageIndex {
    fn default() -> Self {
        Self { reachable: Vec::new(), root: 0, pages: META_PAGES }
    }
}

impl PageIndex {
    /// Returns the size of the file, which is the offset of the next page.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }

    /// Returns the two meta pages.
    #[must_use]
    pub fn head(&self, stamp: Stamp) -> Vec<u8> {
        // bbolt writes transaction `n` to page `n % 2`, so its first commit erases the stamp.
        let mut head = Vec::new();
        put_meta(&mut head, 0, self.root, self.pages, 1);
        put_meta(&mut head, 1, self.root, self.pages, 0);

        let stamp = stamp.encode();
        head[Stamp::OFFSET as usize..][..stamp.len()].copy_from_slice(&stamp);
        head
    }

    fn sorted(mut self) -> Self {
        self.reachable.sort_unstable_by_key(|page| page.start);
        self.reachable.shrink_to_fit();
        self
    }

    fn find(&self, start: u64) -> Option<KnownPage> {
        let found = self.reachable.binary_search_by_key(&start, |page| page.start);
        found.ok().map(|at| self.reachable[at])
    }
}

impl KnownPage {
    fn new(level: LevelId, elements: &[Element<UpdateValue>], number: u64) -> Self {
        let start = hash(level, elements.first().map(|element| &element.key));
        Self { start, content: hash(level, elements), number }
    }
}

impl<'a> Update<'a> {
    /// Starts an update of the file that `old` describes. All versions have the buckets `names`.
    ///
    /// # Errors
    /// Fails if the names are not strictly ascending, or if a name is empty or too long.
    pub fn new(names: &[&str], old: &'a PageIndex) -> Result<Self, WriteError> {
        let builder = BucketsBuilder::new(checked_names(names)?);
        let new = PageIndex { pages: old.pages, ..PageIndex::default() };
        let sink = ReusingSink { old, new, unwritten: Vec::new() };
        Ok(Self { builder, sink, last: Bytes::new() })
    }

    /// Adds a pair to `bucket`, and returns the new pages that are complete, in file order.
    ///
    /// # Errors
    /// Fails if buckets or keys are out of order, or if a length is outside bbolt's limits.
    pub fn pair(
        &mut self,
        bucket: &[u8],
        key: Bytes,
        value: UpdateValue,
    ) -> Result<Vec<NewPage>, WriteError> {
        if self.builder.current() == Some(bucket) && key <= self.last {
            return Err(WriteError::Order);
        }
        self.last = key.clone();

        self.builder.pair(bucket, UpdateValue::Bytes(key), value, &mut self.sink)?;
        Ok(std::mem::take(&mut self.sink.unwritten))
    }

    /// Returns the remaining new pages, and the index of the new version.
    #[must_use]
    pub fn finish(mut self) -> (Vec<NewPage>, PageIndex) {
        let root = self.builder.finish(&mut self.sink);
        let index = PageIndex { root, ..self.sink.new }.sorted();
        (self.sink.unwritten, index)
    }
}

impl NewPage {
    /// Appends the page to `out`. `read` returns the [`UpdateValue::Immutable`] of a key.
    ///
    /// # Errors
    /// Fails if `read` does, or if it returns a value of another length.
    pub fn encode<E: From<WriteError>>(
        self,
        out: &mut Vec<u8>,
        mut read: impl FnMut(&[u8]) -> Result<Bytes, E>,
    ) -> Result<(), E> {
        let mut elements = Vec::with_capacity(self.elements.len());
        for Element { key, payload } in self.elements {
            let UpdateValue::Bytes(key) = key else { unreachable!("a key has its bytes") };
            let payload = match payload {
                ElementPayload::Value(value) => ElementPayload::Value(value.load(|| read(&key))?),
                ElementPayload::Bucket(value) => ElementPayload::Bucket(value.load(|| read(&key))?),
                ElementPayload::Child(child) => ElementPayload::Child(child),
            };
            elements.push(Element { key, payload });
        }

        put_page(out, self.number, self.kind, &elements, self.bytes);
        Ok(())
    }
}

impl UpdateValue {
    /// Returns the length of the value.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Immutable(length) => *length,
        }
    }

    fn load<E: From<WriteError>>(
        self,
        read: impl FnOnce() -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        let length = self.bytes();
        let bytes = match self {
            Self::Bytes(bytes) => bytes,
            Self::Immutable(_) => read()?,
        };
        if bytes.len() == length { Ok(bytes) } else { Err(WriteError::LayoutMismatch.into()) }
    }
}

impl Extent for UpdateValue {
    fn of(bytes: Bytes) -> Self {
        Self::Bytes(bytes)
    }

    fn extent(&self) -> usize {
        self.bytes()
    }
}

impl PageSink<UpdateValue> for ReusingSink<'_> {
    fn page(&mut self, level: LevelId, elements: &[Element<UpdateValue>], bytes: usize) -> u64 {
        let number = self.new.pages;
        let page = KnownPage::new(level, elements, number);
        if let Some(known) = self.old.find(page.start).filter(|old| old.content == page.content) {
            self.new.reachable.push(known);
            return known.number;
        }

        self.new.pages += pages_for(bytes);
        self.new.reachable.push(page);
        let elements = elements.to_vec();
        self.unwritten.push(NewPage { number, kind: level.kind(), elements, bytes });
        number
    }

    fn starts_page(&self, level: LevelId, key: &UpdateValue) -> bool {
        self.old.find(hash(level, Some(key))).is_some()
    }
}

/// Includes the level, because bbolt rejects a page that two buckets share.
fn hash(level: LevelId, value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    (level, value).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests;
