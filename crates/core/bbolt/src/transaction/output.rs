//! Encodes the pages of a transaction, and joins adjacent ones into large writes.

use bytes::Bytes;

use super::{KnownPage, PageSpace, UpdateValue, key_of};
use crate::WriteError;
use crate::format::PAGE_BYTES;
use crate::layout::{check_pair, pages_for};
use crate::page::PageKind;
use crate::tree::{Element, ElementPayload, content_bytes};
use crate::writer::put_page;

/// Adjacent pages are buffered until they reach this size.
const CHUNK_BYTES: usize = 256 << 10;

/// The file that a [`Transaction`](super::Transaction) changes, and the source of its values.
pub trait PageFile {
    /// The error of the transaction.
    type Error: From<WriteError>;

    /// Returns the [`UpdateValue::Immutable`] of each key.
    ///
    /// # Errors
    /// Fails if a value is unreadable.
    fn values(&mut self, keys: &[&[u8]]) -> Result<Vec<Bytes>, Self::Error>;

    /// Writes `pages` at `offset`.
    ///
    /// # Errors
    /// Fails to abort the transaction.
    fn write(&mut self, pages: &[u8], offset: u64) -> Result<(), Self::Error>;

    /// Syncs the pages, and then durably writes `head` at the start of the file.
    ///
    /// # Errors
    /// Fails on an I/O error. The page index is then void, because either version may be durable.
    fn commit(&mut self, head: &[u8]) -> Result<(), Self::Error>;
}

pub(super) struct PageOutput<'a, F> {
    pub(super) file: &'a mut F,
    pub(super) written_bytes: u64,
    /// Pages that end above this one move down.
    ceiling: u64,
    buffer: Vec<u8>,
    buffer_offset: u64,
}

impl<'a, F> PageOutput<'a, F> {
    pub(super) fn new(file: &'a mut F, ceiling: u64) -> Self {
        Self { file, written_bytes: 0, ceiling, buffer: Vec::new(), buffer_offset: 0 }
    }

    /// Returns whether `page` is above the ceiling, and fits below its place.
    pub(super) fn should_move(&self, page: &KnownPage, space: &mut PageSpace) -> bool {
        page.pages().end > self.ceiling && space.lowest_fit(page.span.into()) < page.number
    }
}

impl<F: PageFile> PageOutput<'_, F> {
    /// Writes `elements` to the lowest free pages.
    pub(super) fn write(
        &mut self,
        kind: PageKind,
        elements: &[Element<UpdateValue>],
        space: &mut PageSpace,
    ) -> Result<KnownPage, F::Error> {
        let loaded = self.load(elements)?;
        let bytes = content_bytes(elements);
        let pages = space.allocate(pages_for(bytes));

        let offset = pages.start * PAGE_BYTES as u64;
        let is_adjacent = offset == self.buffer_offset + self.buffer.len() as u64;
        if !is_adjacent || self.buffer.len() >= CHUNK_BYTES {
            self.flush()?;
            self.buffer_offset = offset;
        }
        put_page(&mut self.buffer, pages.start, kind, &loaded, bytes);
        self.written_bytes += pages_for(bytes) * PAGE_BYTES as u64;
        Ok(KnownPage::new(elements, pages))
    }

    pub(super) fn flush(&mut self) -> Result<(), F::Error> {
        if !self.buffer.is_empty() {
            self.file.write(&self.buffer, self.buffer_offset)?;
            self.buffer.clear();
        }
        Ok(())
    }

    /// Checks `elements`, and returns them with their values.
    fn load(&mut self, elements: &[Element<UpdateValue>]) -> Result<Vec<Element<Bytes>>, F::Error> {
        if !elements.is_sorted_by(|left, right| key_of(left) < key_of(right)) {
            return Err(WriteError::Order.into());
        }

        let is_unread = |element: &&Element<UpdateValue>| {
            matches!(element.payload, ElementPayload::Value(UpdateValue::Immutable(_)))
        };
        let unread: Vec<&[u8]> =
            elements.iter().filter(is_unread).map(|it| key_of(it).as_ref()).collect();
        let mut values = self.file.values(&unread)?.into_iter();

        let mut loaded = Vec::with_capacity(elements.len());
        for element in elements {
            let key = key_of(element).clone();
            let mut load = |value: &UpdateValue| {
                check_pair(key.len(), value.bytes())?;
                let bytes = match value {
                    UpdateValue::Bytes(bytes) => Some(bytes.clone()),
                    UpdateValue::Immutable(_) => values.next(),
                };
                bytes.filter(|it| it.len() == value.bytes()).ok_or(WriteError::LayoutMismatch)
            };
            let payload = match &element.payload {
                ElementPayload::Value(value) => ElementPayload::Value(load(value)?),
                ElementPayload::Bucket(value) => ElementPayload::Bucket(load(value)?),
                ElementPayload::Child(child) => ElementPayload::Child(*child),
            };
            loaded.push(Element { key, payload });
        }
        Ok(loaded)
    }
}
