//! Iterates over the pairs of a bucket in key order.
//!
//! Invariants:
//! - Keys are strictly ascending and consistent with the separator keys in their parent branches.
//! - The iterator loads at most as many pages as the file has.

use bytes::Bytes;

use crate::db::Db;
use crate::page::{LeafElement, PageKind, TreePage};
use crate::{BboltError, KEY_BYTES_MAX};

/// Maximum tree depth. With at least two children per branch, no valid file can exceed it.
const DEPTH_MAX: usize = 64;

/// A key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The key.
    pub key: Bytes,
    /// The value, which shares the buffer of its page.
    pub value: Bytes,
    /// File offset of the value.
    pub value_at: u64,
    /// True if the key names a bucket; the value is then the bucket's header.
    pub is_bucket: bool,
}

/// An iterator over the pairs of a bucket. See [`Bucket::pairs`](crate::Bucket::pairs).
#[derive(Debug)]
pub struct Pairs<'a> {
    db: &'a Db,
    stack: Vec<CursorFrame>,
    /// The root page, until the first step loads it.
    pending_root: Option<u64>,
    /// Inclusive lower bound of the iteration.
    start: Bytes,
    pages_left: u64,
    last: Option<Bytes>,
    /// Separator key of the current subtree: a lower bound for its keys.
    floor: Bytes,
}

#[derive(Debug)]
struct CursorFrame {
    page: TreePage,
    number: u64,
    next: usize,
}

impl<'a> Pairs<'a> {
    pub(crate) fn new(db: &'a Db, root: u64, start: &[u8]) -> Self {
        Self {
            db,
            stack: Vec::new(),
            pending_root: Some(root),
            start: Bytes::copy_from_slice(start),
            pages_left: db.pages(),
            last: None,
            floor: Bytes::new(),
        }
    }

    /// Iterates over an inline bucket, whose `page` is embedded in a value on page `number`.
    pub(crate) fn inline(db: &'a Db, page: TreePage, number: u64, start: &[u8]) -> Self {
        let mut pairs = Self::new(db, number, start);
        pairs.pending_root = None;
        // If the search hits a corrupt element, start at 0: the iteration will report the error.
        let next = page.rank(start, false).unwrap_or(0);
        pairs.stack.push(CursorFrame { page, number, next });
        pairs
    }

    /// Returns the number of the page that contained the last returned pair.
    pub(crate) fn page(&self) -> u64 {
        self.stack.last().map_or(0, |frame| frame.number)
    }

    fn step(&mut self) -> Result<Option<Pair>, BboltError> {
        if let Some(root) = self.pending_root.take() {
            self.enter(root)?;
        }

        loop {
            let Some(frame) = self.stack.last_mut() else { return Ok(None) };
            if frame.next >= frame.page.count {
                self.stack.pop();
                continue;
            }

            let index = frame.next;
            let number = frame.number;
            frame.next += 1;

            match frame.page.kind {
                PageKind::Branch => {
                    let element = frame.page.branch(index);
                    let (key, child) = element.map_err(|why| self.db.corrupt(number, why))?;
                    if self.last.as_ref().is_some_and(|last| *last >= key) {
                        return Err(self.db.corrupt(number, "keys are out of order"));
                    }
                    // After deletions, a page's first key may be greater than its separator key,
                    // but never smaller.
                    self.floor = key;
                    self.enter(child)?;
                }
                PageKind::Leaf => {
                    let element = frame.page.leaf(index);
                    let element = element.map_err(|why| self.db.corrupt(number, why))?;
                    return self.accept(element, number).map(Some);
                }
            }
        }
    }

    fn accept(&mut self, element: LeafElement, number: u64) -> Result<Pair, BboltError> {
        let LeafElement { key, value, value_at, is_bucket } = element;
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            return Err(self.db.corrupt(number, "a key is empty or too long"));
        }
        let ascends = self.last.as_ref().is_none_or(|last| *last < key);
        if !ascends || key < self.floor || key < self.start {
            return Err(self.db.corrupt(number, "keys are out of order"));
        }
        self.last = Some(key.clone());
        Ok(Pair { key, value, value_at, is_bucket })
    }

    /// Loads page `number` and pushes it on the stack, positioned at the first element to visit.
    fn enter(&mut self, number: u64) -> Result<(), BboltError> {
        // The page budget terminates any cycle without a set of visited pages.
        if self.stack.len() >= DEPTH_MAX || self.pages_left == 0 {
            return Err(self.db.corrupt(number, "page references form a cycle"));
        }
        self.pages_left -= 1;
        let page = self.db.load(number)?;
        // In a branch, the last child whose separator is <= `start` may contain `start`.
        let rank = match page.kind {
            PageKind::Branch => page.rank(&self.start, true).map(|rank| rank.saturating_sub(1)),
            PageKind::Leaf => page.rank(&self.start, false),
        };
        // Only the initial descent seeks. Later pages are read from their first element.
        let rank = if self.last.is_some() { Ok(0) } else { rank };
        let next = rank.map_err(|reason| self.db.corrupt(number, reason))?;
        self.stack.push(CursorFrame { page, number, next });
        Ok(())
    }
}

impl Iterator for Pairs<'_> {
    type Item = Result<Pair, BboltError>;

    fn next(&mut self) -> Option<Self::Item> {
        let step = self.step();
        // The cursor position is invalid after an error, so stop iterating.
        if step.is_err() {
            self.stack.clear();
        }
        step.transpose()
    }
}
