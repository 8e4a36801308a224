//! Bounds-checked access to a branch or leaf page, including its overflow.
//!
//! Invariants:
//! - The element table lies within the page. The offsets in an element are checked on access.
//! - Returned keys and values share the page's buffer.

use std::ops::Range;

use bytes::Bytes;

use crate::format::{
    ELEMENT_BYTES, ELEMENT_IS_BUCKET, FLAG_BRANCH, FLAG_LEAF, HEADER_BYTES, PageHeader, u32_at,
    u64_at,
};

/// The type of a tree page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PageKind {
    Branch,
    Leaf,
}

/// A branch or leaf page with its overflow pages.
#[derive(Clone, Debug)]
pub(crate) struct TreePage {
    bytes: Bytes,
    /// File offset of the first byte.
    start: u64,
    pub(crate) kind: PageKind,
    pub(crate) count: usize,
}

/// A decoded key-value entry of a leaf page.
#[derive(Clone, Debug)]
pub(crate) struct LeafElement {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// File offset of the value.
    pub(crate) value_at: u64,
    pub(crate) is_bucket: bool,
}

const OUT_OF_BOUNDS: &str = "an element points outside the page";

impl TreePage {
    /// Validates the header of a page that was read, with its overflow, from file offset `start`.
    pub(crate) fn new(bytes: Bytes, start: u64) -> Result<Self, &'static str> {
        let header = PageHeader::read(&bytes).ok_or("the page has no header")?;
        let kind = match header.flags {
            FLAG_BRANCH => PageKind::Branch,
            FLAG_LEAF => PageKind::Leaf,
            _ => return Err("the page is neither a branch nor a leaf"),
        };
        let count = usize::from(header.count);
        // The count has 16 bits, so this cannot overflow.
        if HEADER_BYTES + count * ELEMENT_BYTES > bytes.len() {
            return Err("the element table exceeds the page");
        }
        if kind == PageKind::Branch && count == 0 {
            return Err("the branch has no children");
        }
        Ok(Self { bytes, start, kind, count })
    }

    /// Returns the whole page, including its padding.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the key and the child page number of branch element `index`.
    pub(crate) fn branch(&self, index: usize) -> Result<(Bytes, u64), &'static str> {
        let at = HEADER_BYTES + index * ELEMENT_BYTES;
        // The key offset is relative to the element, not to the page.
        let key = self.range(at, self.word(at)?, 0, self.word(at + 4)?)?;
        Ok((self.bytes.slice(key), u64_at(&self.bytes, at + 8).ok_or(OUT_OF_BOUNDS)?))
    }

    /// Decodes leaf element `index`.
    pub(crate) fn leaf(&self, index: usize) -> Result<LeafElement, &'static str> {
        let at = HEADER_BYTES + index * ELEMENT_BYTES;
        let (position, key_len) = (self.word(at + 4)?, self.word(at + 8)?);
        let is_bucket = self.word(at)? & ELEMENT_IS_BUCKET as usize != 0;
        let key = self.range(at, position, 0, key_len)?;
        let value = self.range(at, position, key_len, self.word(at + 12)?)?;
        let value_at = self.start.checked_add(value.start as u64).ok_or(OUT_OF_BOUNDS)?;
        let (key, value) = (self.bytes.slice(key), self.bytes.slice(value));
        Ok(LeafElement { key, value, value_at, is_bucket })
    }

    /// Returns the number of elements with keys less than `key`, or less than or equal to `key` if
    /// `inclusive` is set.
    pub(crate) fn rank(&self, key: &[u8], inclusive: bool) -> Result<usize, &'static str> {
        // Key order is not validated yet. On an unsorted page the binary search still terminates,
        // at an arbitrary element, and the iterator then reports the corruption.
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let middle = low.midpoint(high);
            let found = match self.kind {
                PageKind::Branch => self.branch(middle)?.0,
                PageKind::Leaf => self.leaf(middle)?.key,
            };
            if found < key || (inclusive && found == key) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }

    fn word(&self, offset: usize) -> Result<usize, &'static str> {
        let word = u32_at(&self.bytes, offset).ok_or(OUT_OF_BOUNDS)?;
        usize::try_from(word).map_err(|_| OUT_OF_BOUNDS)
    }

    /// Returns the range of `len` bytes at `at + position + skip`, if it lies within the page.
    fn range(&self, at: usize, position: usize, skip: usize, len: usize) -> RangeResult {
        let start =
            at.checked_add(position).and_then(|sum| sum.checked_add(skip)).ok_or(OUT_OF_BOUNDS)?;
        let end = start.checked_add(len).ok_or(OUT_OF_BOUNDS)?;
        if end > self.bytes.len() {
            return Err(OUT_OF_BOUNDS);
        }
        Ok(start..end)
    }
}

type RangeResult = Result<Range<usize>, &'static str>;
