//! Rebuilds a run of pages at one level of a tree.
//!
//! The elements are divided at the first keys of the old pages. A page whose elements are unchanged
//! stays, and the elements between such pages are packed into new ones.
//!
//! Invariant: every branch has at least two children, because bbolt's deletion code requires it.

use super::output::{PageFile, PageOutput};
use super::{KnownPage, PageSpace, UpdateValue, digest, key_of};
use crate::format::{ELEMENT_BYTES, HEADER_BYTES, PAGE_BYTES};
use crate::layout::pages_for;
use crate::page::PageKind;
use crate::tree::{Element, content_bytes};

/// A page takes overflow pages until its padding is at most this fraction of it. Values of half a
/// page would otherwise double the file.
const PADDING_DIVISOR: usize = 8;

type Elements = Vec<Element<UpdateValue>>;

pub(super) struct LevelBuilder<'a, 'b, F> {
    kind: PageKind,
    output: &'a mut PageOutput<'b, F>,
    space: &'a mut PageSpace,
    built: Vec<KnownPage>,
    /// The elements of the last page in `built`.
    previous: Elements,
    /// The elements of the next page, and its size without padding.
    pending: Elements,
    pending_bytes: usize,
}

impl<'a, 'b, F: PageFile> LevelBuilder<'a, 'b, F> {
    pub(super) fn new(
        kind: PageKind,
        output: &'a mut PageOutput<'b, F>,
        space: &'a mut PageSpace,
    ) -> Self {
        let (built, previous, pending) = Default::default();
        Self { kind, output, space, built, previous, pending, pending_bytes: HEADER_BYTES }
    }

    /// Builds the pages that hold `elements` instead of `old`, until it has written `bytes_max`.
    /// Returns how many of the old pages they replace.
    pub(super) fn rebuild(
        mut self,
        old: &[KnownPage],
        elements: &mut dyn Iterator<Item = Element<UpdateValue>>,
        bytes_max: u64,
    ) -> Result<(usize, Vec<KnownPage>), F::Error> {
        let mut elements = elements.peekable();
        let stop_bytes = self.output.written_bytes.saturating_add(bytes_max);
        for (at, page) in old.iter().enumerate() {
            if at > 0 && self.output.written_bytes >= stop_bytes {
                self.close()?;
                return Ok((at, self.built));
            }

            // The last page can get any number of new elements, so those are not collected.
            let end = old.get(at + 1).map(|next| &*next.first_key);
            let belongs = |element: &_| end.is_none_or(|end| key_of(element).as_ref() < end);
            let own = std::iter::from_fn(|| elements.next_if(belongs));
            let own: Elements = own.take(page.elements.into()).collect();
            let has_grown = elements.peek().is_some_and(belongs);

            if self.may_keep(&own, has_grown) && digest(&own) == page.digest {
                self.keep(page, own)?;
            } else {
                self.space.retire(page.pages());
                own.into_iter().try_for_each(|element| self.push(element))?;
            }
            while let Some(element) = elements.next_if(belongs) {
                self.push(element)?;
            }
        }

        elements.try_for_each(|element| self.push(element))?;
        self.close()?;
        Ok((old.len(), self.built))
    }

    /// Returns false if the page with `elements` should be packed with those before or after it.
    fn may_keep(&self, elements: &Elements, has_grown: bool) -> bool {
        let bytes = content_bytes(elements);
        let is_closed = self.kind == PageKind::Leaf && is_dense(bytes);
        let fits = self.pending_bytes + bytes - HEADER_BYTES <= PAGE_BYTES;
        let is_needed = self.has_lone_child() && self.built.is_empty();

        let joins_pending = !self.pending.is_empty() && (fits || is_needed);
        !joins_pending && (is_closed || !has_grown)
    }

    fn keep(&mut self, page: &KnownPage, elements: Elements) -> Result<(), F::Error> {
        self.close()?;
        if self.output.should_move(page, self.space) {
            self.space.retire(page.pages());
            return self.write(elements);
        }

        self.built.push(page.clone());
        self.previous = elements;
        Ok(())
    }

    fn push(&mut self, element: Element<UpdateValue>) -> Result<(), F::Error> {
        if is_full(self.pending_bytes, element.bytes()) && !self.has_lone_child() {
            self.close()?;
        }

        self.pending_bytes += element.bytes();
        self.pending.push(element);
        Ok(())
    }

    /// Writes the pending elements. A lone child joins the previous branch, which may overflow.
    fn close(&mut self) -> Result<(), F::Error> {
        if self.has_lone_child() {
            let previous = self.built.pop().expect("a level of branches has two children");
            self.space.retire(previous.pages());
            self.pending.splice(..0, std::mem::take(&mut self.previous));
        }

        self.pending_bytes = HEADER_BYTES;
        let capacity = self.pending.len();
        let elements = std::mem::replace(&mut self.pending, Vec::with_capacity(capacity));
        if elements.is_empty() { Ok(()) } else { self.write(elements) }
    }

    fn write(&mut self, elements: Elements) -> Result<(), F::Error> {
        self.built.push(self.output.write(self.kind, &elements, self.space)?);
        self.previous = elements;
        Ok(())
    }

    fn has_lone_child(&self) -> bool {
        self.kind == PageKind::Branch && self.pending.len() == 1
    }
}

/// Returns the size of a new bucket whose keys and values have `pair_bytes` each, from above.
pub fn bucket_bytes(pair_bytes: impl Iterator<Item = usize>) -> u64 {
    /// Keys of up to 23 bytes give a branch at least this many children.
    const FAN_OUT: u64 = 100;

    let mut pages = 0;
    let mut bytes = HEADER_BYTES;
    for element_bytes in pair_bytes.map(|bytes| bytes + ELEMENT_BYTES) {
        if is_full(bytes, element_bytes) {
            pages += pages_for(std::mem::replace(&mut bytes, HEADER_BYTES));
        }
        bytes += element_bytes;
    }
    pages += pages_for(bytes);
    (pages + pages.div_ceil(FAN_OUT)) * PAGE_BYTES as u64
}

/// Returns whether a page with `bytes` of content is closed before an element of `next_bytes`.
fn is_full(bytes: usize, next_bytes: usize) -> bool {
    bytes + next_bytes > bytes.next_multiple_of(PAGE_BYTES) && is_dense(bytes)
}

/// Returns whether a page with `bytes` bytes of content has little padding.
fn is_dense(bytes: usize) -> bool {
    let padded = bytes.next_multiple_of(PAGE_BYTES);
    padded - bytes <= padded / PADDING_DIVISOR
}
