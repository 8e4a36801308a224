//! Bulk-loads the B+tree of one bucket from left to right. A page is emitted as soon as it is known
//! to be full, so children precede their parent.
//!
//! The same generic code runs over lengths to compute the layout and over bytes to write the file,
//! which keeps the two passes consistent.
//!
//! Invariants:
//! - Every branch has at least two children, because bbolt's deletion code requires it.
//! - Each level buffers little more than one page of elements.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::format::{ELEMENT_BYTES, HEADER_BYTES, PAGE_BYTES};
use crate::page::PageKind;

/// A key or value: its bytes when writing, or only its length when planning.
pub(crate) trait Extent: Clone {
    fn of(bytes: Bytes) -> Self;
    fn extent(&self) -> usize;
}

impl Extent for Bytes {
    fn of(bytes: Bytes) -> Self {
        bytes
    }

    fn extent(&self) -> usize {
        self.len()
    }
}

impl Extent for usize {
    fn of(bytes: Bytes) -> Self {
        bytes.len()
    }

    fn extent(&self) -> usize {
        *self
    }
}

/// An entry of a leaf or branch page under construction.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Element<T> {
    pub(crate) key: T,
    pub(crate) payload: ElementPayload<T>,
}

/// The payload of an element: a value, a bucket header or a child page number.
#[derive(Clone, Debug, Hash)]
pub(crate) enum ElementPayload<T> {
    Value(T),
    Bucket(T),
    Child(u64),
}

impl<T: Extent> Element<T> {
    pub(crate) fn bytes(&self) -> usize {
        let payload = match &self.payload {
            ElementPayload::Value(value) | ElementPayload::Bucket(value) => value.extent(),
            ElementPayload::Child(_) => 0,
        };
        ELEMENT_BYTES + self.key.extent() + payload
    }
}

/// Returns the size of a page with `elements`, without its padding.
pub(crate) fn content_bytes<T: Extent>(elements: &[Element<T>]) -> usize {
    HEADER_BYTES + elements.iter().map(Element::bytes).sum::<usize>()
}

/// Receives finished pages in file order.
pub(crate) trait PageSink<T> {
    /// Appends a page with `bytes` bytes of content and returns its page number.
    fn page(&mut self, kind: PageKind, elements: &[Element<T>], bytes: usize) -> u64;
}

/// An append-only B+tree under construction. Level 0 contains the leaves.
#[derive(Debug)]
pub(crate) struct TreeBuilder<T> {
    levels: Vec<TreeLevel<T>>,
}

/// The elements of one tree level that have not been emitted in a page yet.
#[derive(Debug)]
struct TreeLevel<T> {
    kind: PageKind,
    pending: VecDeque<Element<T>>,
    /// Number and size of the leading elements that will form the next page.
    fitting: usize,
    fitting_bytes: usize,
    has_pages: bool,
}

impl<T: Extent> TreeBuilder<T> {
    pub(crate) fn new() -> Self {
        Self { levels: Vec::new() }
    }

    /// Appends a leaf element, which is a pair or a bucket.
    pub(crate) fn push(&mut self, element: Element<T>, sink: &mut impl PageSink<T>) {
        self.push_at(0, element, sink);
    }

    /// Emits the remaining pages and returns the root page number, or `None` if the tree is empty.
    pub(crate) fn finish(mut self, sink: &mut impl PageSink<T>) -> Option<u64> {
        let mut depth = 0;
        while let Some(level) = self.levels.get_mut(depth) {
            // A level with a single page needs no parent: that page is the root.
            if let Some(root) = level.only_child() {
                return Some(root);
            }

            // One leftover element would form a branch with a single child, so move a second
            // element to the last page.
            let min_elements = level.min_elements();
            if level.pending.len() > level.fitting {
                if level.fitting > min_elements {
                    level.fitting -= 1;
                    let parent = level.emit(sink);
                    self.push_at(depth + 1, parent, sink);
                } else {
                    // The page has only two children, so add the third and let it overflow.
                    level.fitting = level.pending.len();
                }
            }

            let parent = self.levels[depth].emit(sink);
            self.push_at(depth + 1, parent, sink);
            depth += 1;
        }
        None
    }

    fn push_at(&mut self, depth: usize, element: Element<T>, sink: &mut impl PageSink<T>) {
        if depth == self.levels.len() {
            let kind = if depth == 0 { PageKind::Leaf } else { PageKind::Branch };
            self.levels.push(TreeLevel::new(kind));
        }
        let level = &mut self.levels[depth];
        level.pending.push_back(element);
        level.fit();
        // Emit a page only when enough elements remain for another. Otherwise the last branch could
        // be left with one child.
        if level.pending.len() - level.fitting >= level.min_elements() {
            let parent = level.emit(sink);
            self.push_at(depth + 1, parent, sink);
        }
    }
}

impl<T: Extent> TreeLevel<T> {
    fn new(kind: PageKind) -> Self {
        Self {
            kind,
            pending: VecDeque::new(),
            fitting: 0,
            fitting_bytes: HEADER_BYTES,
            has_pages: false,
        }
    }

    /// Returns the minimum number of elements per page at this level.
    fn min_elements(&self) -> usize {
        match self.kind {
            PageKind::Leaf => 1,
            PageKind::Branch => 2,
        }
    }

    /// Returns the page number of the child if this entire level has exactly one child.
    fn only_child(&self) -> Option<u64> {
        match self.pending.front() {
            Some(Element { payload: ElementPayload::Child(child), .. })
                if self.pending.len() == 1 && !self.has_pages =>
            {
                Some(*child)
            }
            _ => None,
        }
    }

    /// Extends the next page with waiting elements while they fit, and always up to the minimum
    /// count.
    fn fit(&mut self) {
        while let Some(next) = self.pending.get(self.fitting) {
            let bytes = self.fitting_bytes + next.bytes();
            // An element larger than a page is accepted, and the page overflows.
            if self.fitting >= self.min_elements() && bytes > PAGE_BYTES {
                return;
            }
            self.fitting += 1;
            self.fitting_bytes = bytes;
        }
    }

    /// Emits the next page and returns the branch element that references it.
    fn emit(&mut self, sink: &mut impl PageSink<T>) -> Element<T> {
        debug_assert!(self.fitting >= self.min_elements(), "a branch has at least two children");

        let elements: Vec<Element<T>> = self.pending.drain(..self.fitting).collect();
        let first = elements.first().expect("a page has elements");
        let bytes = content_bytes(&elements);
        let key = first.key.clone();
        let child = sink.page(self.kind, &elements, bytes);
        self.has_pages = true;

        // Assign the remaining elements to the next page.
        self.fitting = 0;
        self.fitting_bytes = HEADER_BYTES;
        self.fit();
        Element { key, payload: ElementPayload::Child(child) }
    }
}
