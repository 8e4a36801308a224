//! Computes the page layout of a file from the lengths of its keys and values.
//!
//! A file consists of the two meta pages, the tree of each bucket, and finally the tree of the root
//! bucket. Within a tree, children precede their parent. Empty buckets are stored inline.

use bytes::{BufMut, Bytes};

use crate::WriteError;
use crate::format::{
    BUCKET_BYTES, FLAG_LEAF, HEADER_BYTES, KEY_BYTES_MAX, META_PAGES, PAGE_BYTES, PageHeader,
    VALUE_BYTES_MAX,
};
use crate::page::PageKind;
use crate::tree::{Element, ElementPayload, Extent, PageSink, TreeBuilder};
use crate::writer::Writer;

/// A key-value pair to write, with its destination bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketRow<N> {
    /// The name of the bucket.
    pub bucket: N,
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
}

/// The bucket names, root page and page count of a file to be written. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    pub(crate) names: Vec<Bytes>,
    pub(crate) root: u64,
    pub(crate) pages: u64,
}

impl Layout {
    /// Computes the layout for the buckets `names` and their `rows`. The names must be sorted, and
    /// the rows sorted by bucket and key.
    ///
    /// # Errors
    /// Returns the first error in `rows`, or a `WriteError` for an invalid bucket or pair.
    pub fn of<N, E>(
        names: &[&str],
        rows: impl IntoIterator<Item = Result<BucketRow<N>, E>>,
    ) -> Result<Self, E>
    where
        N: AsRef<[u8]>,
        E: From<WriteError>,
    {
        let mut planner = Planner::new(names)?;
        for row in rows {
            let BucketRow { bucket, key, value } = row?;
            planner.pair(bucket.as_ref(), key.len(), value.len())?;
        }
        Ok(planner.finish())
    }

    /// Returns the size of the finished file in bytes.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }

    /// Returns a writer for a file with this layout.
    #[must_use]
    pub fn writer(&self) -> Writer {
        Writer::new(self.clone())
    }

    /// Streams the file as chunks of bytes. `rows` must be the rows from which the layout was
    /// computed. The iterator stops after the first error.
    pub fn write<N, E>(
        &self,
        rows: impl IntoIterator<Item = Result<BucketRow<N>, E>>,
    ) -> impl Iterator<Item = Result<Bytes, E>>
    where
        N: AsRef<[u8]>,
        E: From<WriteError>,
    {
        let mut rows = rows.into_iter().fuse();
        let mut writer = Some(self.writer());

        std::iter::from_fn(move || {
            loop {
                let current = writer.as_mut()?;
                // Drain the output before adding the next pair, to bound buffering.
                if let Some(chunk) = current.take_chunk() {
                    return Some(Ok(chunk));
                }

                let step = match rows.next() {
                    Some(Ok(BucketRow { bucket, key, value })) => {
                        current.pair(bucket.as_ref(), key, value).map_err(E::from)
                    }
                    Some(Err(error)) => Err(error),
                    None if current.is_finished() => return None,
                    None => current.finish().map_err(E::from),
                };
                if let Err(error) = step {
                    writer = None;
                    return Some(Err(error));
                }
            }
        })
    }
}

/// Computes a `Layout` incrementally, one pair at a time.
#[derive(Debug)]
pub struct Planner {
    builder: BucketsBuilder<usize>,
    sink: PageCounter,
}

impl Planner {
    /// Creates a planner for the buckets `names`, which must be sorted.
    ///
    /// # Errors
    /// Fails if the names are not strictly ascending, or if a name is empty or too long.
    pub fn new(names: &[&str]) -> Result<Self, WriteError> {
        let names = checked_names(names)?;
        Ok(Self { builder: BucketsBuilder::new(names), sink: PageCounter { pages: META_PAGES } })
    }

    /// Adds a pair with the given lengths to `bucket`. Buckets must be filled in ascending order.
    ///
    /// # Errors
    /// Fails if a length is outside bbolt's limits, or if the bucket is unknown or already closed.
    pub fn pair(
        &mut self,
        bucket: &[u8],
        key_len: usize,
        value_len: usize,
    ) -> Result<(), WriteError> {
        self.builder.pair(bucket, key_len, value_len, &mut self.sink)
    }

    /// Closes the remaining buckets and returns the layout.
    #[must_use]
    pub fn finish(mut self) -> Layout {
        let root = self.builder.finish(&mut self.sink);
        Layout { names: self.builder.names, root, pages: self.sink.pages }
    }
}

/// Copies bucket names, which must be valid keys in ascending order.
pub(crate) fn checked_names(names: &[&str]) -> Result<Vec<Bytes>, WriteError> {
    let name = |name: &&str| Bytes::copy_from_slice(name.as_bytes());
    let names: Vec<Bytes> = names.iter().map(name).collect();
    names.iter().try_for_each(|name| check_key(name.len()))?;
    if !names.is_sorted_by(|left, right| left < right) {
        return Err(WriteError::Order);
    }
    Ok(names)
}

/// Returns the number of pages needed to hold `bytes` bytes.
pub(crate) fn pages_for(bytes: usize) -> u64 {
    bytes.div_ceil(PAGE_BYTES) as u64
}

/// A sink that assigns page numbers without encoding the pages.
#[derive(Debug)]
struct PageCounter {
    pages: u64,
}

impl PageSink<usize> for PageCounter {
    fn page(&mut self, _: PageKind, _: &[Element<usize>], bytes: usize) -> u64 {
        let number = self.pages;
        self.pages += pages_for(bytes);
        number
    }
}

/// Builds the tree of each bucket in name order, then the tree of the root bucket.
#[derive(Debug)]
pub(crate) struct BucketsBuilder<T> {
    pub(crate) names: Vec<Bytes>,
    /// Root page of each closed bucket, or `None` for an empty bucket.
    roots: Vec<Option<u64>>,
    tree: TreeBuilder<T>,
}

impl<T: Extent> BucketsBuilder<T> {
    pub(crate) fn new(names: Vec<Bytes>) -> Self {
        Self { names, roots: Vec::new(), tree: TreeBuilder::new() }
    }

    pub(crate) fn pair(
        &mut self,
        bucket: &[u8],
        key: T,
        value: T,
        sink: &mut impl PageSink<T>,
    ) -> Result<(), WriteError> {
        check_pair(key.extent(), value.extent())?;
        // Close all buckets that precede `bucket`: each tree must be complete before the next
        // starts.
        while self.current() != Some(bucket) {
            if self.current().is_none_or(|current| current > bucket) {
                return Err(WriteError::NoBucket);
            }
            self.close(sink);
        }
        self.tree.push(Element { key, payload: ElementPayload::Value(value) }, sink);
        Ok(())
    }

    /// Closes all buckets, builds the root bucket and returns its root page number.
    pub(crate) fn finish(&mut self, sink: &mut impl PageSink<T>) -> u64 {
        while self.current().is_some() {
            self.close(sink);
        }
        let mut tree = TreeBuilder::new();
        // The root bucket comes last because it contains the root page numbers of the others.
        for (name, root) in self.names.iter().zip(&self.roots) {
            let below = ElementPayload::Bucket(T::of(bucket_value(*root)));
            tree.push(Element { key: T::of(name.clone()), payload: below }, sink);
        }
        match tree.finish(sink) {
            Some(root) => root,
            // The meta must reference a root page even if the file has no buckets.
            None => sink.page(PageKind::Leaf, &[], HEADER_BYTES),
        }
    }

    /// Returns the name of the bucket being filled, or `None` once all buckets are closed.
    pub(crate) fn current(&self) -> Option<&[u8]> {
        self.names.get(self.roots.len()).map(AsRef::as_ref)
    }

    fn close(&mut self, sink: &mut impl PageSink<T>) {
        let tree = std::mem::replace(&mut self.tree, TreeBuilder::new());
        self.roots.push(tree.finish(sink));
    }
}

/// Encodes a bucket header. An empty bucket (`root` is `None`) also gets an empty inline leaf.
pub(crate) fn bucket_value(root: Option<u64>) -> Bytes {
    let mut value = Vec::with_capacity(BUCKET_BYTES + HEADER_BYTES);
    value.put_u64_le(root.unwrap_or(0));
    // The bucket's sequence number, which etcd does not use.
    value.put_u64_le(0);
    if root.is_none() {
        PageHeader { page: 0, flags: FLAG_LEAF, count: 0, overflow: 0 }.write(&mut value);
    }
    value.into()
}

/// Checks the lengths of a pair against bbolt's limits.
pub(crate) fn check_pair(key_len: usize, value_len: usize) -> Result<(), WriteError> {
    check_key(key_len)?;
    if value_len <= VALUE_BYTES_MAX { Ok(()) } else { Err(WriteError::Value(value_len)) }
}

fn check_key(length: usize) -> Result<(), WriteError> {
    if (1..=KEY_BYTES_MAX).contains(&length) { Ok(()) } else { Err(WriteError::Key(length)) }
}
