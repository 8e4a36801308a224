//! Encodes a bbolt file sequentially, following a precomputed layout.

use bytes::Bytes;
use quoin_vfs::Threshold;

use crate::WriteError;
use crate::format::{
    ELEMENT_BYTES, ELEMENT_IS_BUCKET, FLAG_BRANCH, FLAG_LEAF, FLAG_META, META_PAGES, Meta,
    PAGE_BYTES, PageHeader,
};
use crate::layout::{BucketsBuilder, Layout, pages_for};
use crate::page::PageKind;
use crate::tree::{Element, ElementPayload, PageSink};

/// Output is buffered until it reaches this size. A page with overflow can produce a larger chunk.
const CHUNK_BYTES: Threshold = Threshold::new("bbolt: output chunk", 64 * 1024, 8192);

/// Encodes a file one pair at a time, in the order used to compute its layout. Buffers about one
/// page per tree level, plus the output that the caller has not taken.
#[derive(Debug)]
pub struct Writer {
    layout: Layout,
    builder: BucketsBuilder<Bytes>,
    sink: PageEncoder,
    last: Bytes,
    is_finished: bool,
}

impl Writer {
    pub(crate) fn new(layout: Layout) -> Self {
        let mut out = Vec::with_capacity(CHUNK_BYTES.value() + PAGE_BYTES);
        // bbolt stores the meta of transaction `n` on page `n % 2`. Write transactions 0 and 1 with
        // the same state, so that either meta suffices if the other is corrupt.
        for page in 0..META_PAGES {
            put_meta(&mut out, page, layout.root, layout.pages, page);
        }
        let builder = BucketsBuilder::new(layout.names.clone());
        let sink = PageEncoder { out, pages: META_PAGES };
        Self { layout, builder, sink, last: Bytes::new(), is_finished: false }
    }

    /// Adds a pair to `bucket`.
    ///
    /// # Errors
    /// Fails if buckets or keys are out of order, or if the file outgrows its layout. The caller
    /// must then discard the output.
    pub fn pair(&mut self, bucket: &[u8], key: Bytes, value: Bytes) -> Result<(), WriteError> {
        // Key order is only checked within a bucket.
        if self.builder.current() == Some(bucket) && key <= self.last {
            return Err(WriteError::Order);
        }
        self.last = key.clone();
        self.builder.pair(bucket, key, value, &mut self.sink)?;
        // Fail early: a receiver that was given the file size in advance must not get extra bytes.
        if self.sink.pages > self.layout.pages { Err(WriteError::LayoutMismatch) } else { Ok(()) }
    }

    /// Encodes the remaining pages after the last pair.
    ///
    /// # Errors
    /// Fails if the pairs did not match the layout. The caller must then discard the output.
    pub fn finish(&mut self) -> Result<(), WriteError> {
        let root = self.builder.finish(&mut self.sink);
        self.is_finished = true;
        // The metas were written first, with the planned root and page count. They are invalid if
        // the actual values differ.
        if (root, self.sink.pages) == (self.layout.root, self.layout.pages) {
            Ok(())
        } else {
            Err(WriteError::LayoutMismatch)
        }
    }

    /// Returns true after [`Self::finish`].
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.is_finished
    }

    /// Returns the buffered output if it fills a chunk or the file is finished. Calling this after
    /// every pair bounds the buffer to about one chunk plus one page with its overflow.
    pub fn take_chunk(&mut self) -> Option<Bytes> {
        let length = self.sink.out.len();
        let is_due = CHUNK_BYTES.is_reached(length) || (self.is_finished && length > 0);
        is_due.then(|| Bytes::from(std::mem::take(&mut self.sink.out)))
    }
}

/// A sink that encodes pages into an output buffer.
#[derive(Debug)]
struct PageEncoder {
    out: Vec<u8>,
    pages: u64,
}

impl PageSink<Bytes> for PageEncoder {
    fn page(&mut self, kind: PageKind, elements: &[Element<Bytes>], bytes: usize) -> u64 {
        let number = self.pages;
        self.pages += pages_for(bytes);
        put_page(&mut self.out, number, kind, elements, bytes);
        number
    }
}

/// Appends meta page number `page`.
pub(crate) fn put_meta(out: &mut Vec<u8>, page: u64, root: u64, pages: u64, transaction: u64) {
    PageHeader { page, flags: FLAG_META, count: 0, overflow: 0 }.write(out);
    Meta { page_bytes: PAGE_BYTES as u32, root, pages, transaction }.write(out);
    out.resize(out.len().next_multiple_of(PAGE_BYTES), 0);
}

/// Appends page `number`, whose header and elements take `bytes` bytes.
pub(crate) fn put_page(
    out: &mut Vec<u8>,
    number: u64,
    kind: PageKind,
    elements: &[Element<Bytes>],
    bytes: usize,
) {
    let flags = match kind {
        PageKind::Branch => FLAG_BRANCH,
        PageKind::Leaf => FLAG_LEAF,
    };
    let count = u16::try_from(elements.len()).expect("a page has fewer than 65536 elements");
    let overflow = u32::try_from(pages_for(bytes) - 1).expect("the overflow count fits in u32");

    let start = out.len();
    out.reserve((overflow as usize + 1) * PAGE_BYTES);
    PageHeader { page: number, flags, count, overflow }.write(out);
    put_table(out, elements);
    for Element { key, payload: below } in elements {
        out.extend_from_slice(key);
        match below {
            ElementPayload::Value(value) | ElementPayload::Bucket(value) => {
                out.extend_from_slice(value)
            }
            ElementPayload::Child(_) => {}
        }
    }
    debug_assert_eq!(out.len() - start, bytes);

    // Pad to a page boundary.
    out.resize(start + (overflow as usize + 1) * PAGE_BYTES, 0);
}

/// Writes a page's element table, which holds the offsets and lengths of its keys and values.
fn put_table(out: &mut Vec<u8>, elements: &[Element<Bytes>]) {
    let word = |length: usize| u32::try_from(length).expect("a page is shorter than 4 GiB");
    let mut content = elements.len() * ELEMENT_BYTES;
    for (index, Element { key, payload: below }) in elements.iter().enumerate() {
        // Offsets are relative to the element, so subtract the preceding elements.
        let position = word(content - index * ELEMENT_BYTES).to_le_bytes();
        let key_len = word(key.len()).to_le_bytes();
        content += key.len();

        let (flags, value) = match below {
            ElementPayload::Value(value) => (0, value),
            ElementPayload::Bucket(value) => (ELEMENT_IS_BUCKET, value),
            ElementPayload::Child(child) => {
                out.extend_from_slice([position, key_len].as_flattened());
                out.extend_from_slice(&child.to_le_bytes());
                continue;
            }
        };

        content += value.len();
        let value_len = word(value.len()).to_le_bytes();
        let fields = [flags.to_le_bytes(), position, key_len, value_len];
        out.extend_from_slice(fields.as_flattened());
    }
}
