//! Read-only access to a bbolt file.
//!
//! Invariant: every offset and length from the file is checked against the file size before use,
//! and no traversal reads a page twice. Corrupt or malicious input therefore causes an error, never
//! a panic or an infinite loop, and memory is bounded by one page with its overflow per tree level.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quoin_vfs::{File, FileSystem, OpenMode};

use crate::format::{
    BUCKET_BYTES, HEADER_BYTES, META_BYTES, META_PAGES, Meta, PAGE_BYTES_MAX, PAGE_BYTES_MIN,
    PageHeader, u64_at,
};
use crate::page::{PageKind, TreePage};
use crate::pairs::{Pair, Pairs};
use crate::{BboltError, Origin};

/// Size limit for a page with its overflow pages, which are read into memory together. The largest
/// page that bbolt writes for etcd holds a few maximum-size requests.
const PAGE_SPAN_BYTES_MAX: u64 = 1 << 30;

/// A bbolt file opened for reading. Its pages must not change while it is open.
#[derive(Debug)]
pub struct Db {
    file: Arc<dyn File>,
    path: PathBuf,
    bytes: u64,
    meta: Meta,
}

/// A named, sorted collection of key-value pairs in a [`Db`].
#[derive(Clone, Debug)]
pub struct Bucket<'a> {
    db: &'a Db,
    root: BucketRoot,
    sequence: u64,
}

/// The location of a bucket's root page.
#[derive(Clone, Debug)]
enum BucketRoot {
    Page(u64),
    /// An inline bucket: its only page, embedded in the bucket's value, and the number of the page
    /// that contains that value.
    Inline(TreePage, u64),
}

impl Db {
    /// Opens a file and selects its newest valid meta page.
    ///
    /// # Errors
    /// Fails if the file is unreadable, has no valid meta page, or is shorter than the meta page
    /// specifies.
    pub fn open(fs: &dyn FileSystem, path: &Path) -> Result<Self, BboltError> {
        let io = |action| move |source| BboltError::Io { action, path: path.to_owned(), source };
        Self::from_file(fs.open(path, OpenMode::Read).map_err(io("open"))?, path)
    }

    /// Like [`Self::open`], for a file that is already open. `path` only names it in errors.
    ///
    /// # Errors
    /// Same as [`Self::open`].
    pub fn from_file(file: Box<dyn File>, path: &Path) -> Result<Self, BboltError> {
        let io = |action| move |source| BboltError::Io { action, path: path.to_owned(), source };
        if Origin::of(file.as_ref()).map_err(io("read"))? == Origin::Placeholder {
            return Err(BboltError::Placeholder { path: path.to_owned() });
        }
        let bytes = file.len().map_err(io("measure"))?;
        let meta = newest_meta(file.as_ref(), bytes).map_err(io("read"))?;
        let meta = meta.map_err(|reason| BboltError::NoMeta { path: path.to_owned(), reason })?;
        // A member adds pages before it writes the meta that refers to them.
        let bytes = file.len().map_err(io("measure"))?;
        let db = Self { file: Arc::from(file), path: path.to_owned(), bytes, meta };
        // bbolt preallocates, so a longer file is normal. A shorter file was truncated, usually by
        // an incomplete copy.
        let expected = meta.pages.saturating_mul(u64::from(meta.page_bytes));
        if expected > bytes {
            return Err(BboltError::Truncated { path: path.to_owned(), bytes, expected });
        }
        // Report a corrupt root page on open instead of on the first key lookup.
        db.load(meta.root)?;
        Ok(db)
    }

    /// Returns the file's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the file handle, so that the caller can read values later at
    /// [`Pair::value_at`](crate::Pair::value_at).
    #[must_use]
    pub fn file(&self) -> Arc<dyn File> {
        Arc::clone(&self.file)
    }

    /// Returns the file size in bytes, including preallocated space after the last page.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the page size in bytes.
    #[must_use]
    pub fn page_bytes(&self) -> u32 {
        self.meta.page_bytes
    }

    /// Returns the number of allocated pages, including free pages.
    #[must_use]
    pub fn pages(&self) -> u64 {
        self.meta.pages
    }

    /// Returns the top-level bucket `name`, or `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if a page on the search path is unreadable or corrupt.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket<'_>>, BboltError> {
        self.root().bucket(name)
    }

    /// Returns all top-level buckets with their names, sorted by name.
    pub fn buckets(&self) -> impl Iterator<Item = Result<(Bytes, Bucket<'_>), BboltError>> {
        let mut pairs = self.root().pairs();
        std::iter::from_fn(move || {
            loop {
                let pair = match pairs.next()? {
                    Ok(pair) => pair,
                    Err(error) => return Some(Err(error)),
                };
                if pair.is_bucket {
                    let bucket = self.bucket_in(&pair, pairs.page());
                    return Some(bucket.map(|bucket| (pair.key, bucket)));
                }
            }
        })
    }

    /// Returns the number of the root bucket's root page.
    pub(crate) fn root_page(&self) -> u64 {
        self.meta.root
    }

    /// Returns the root bucket, which contains the top-level buckets.
    fn root(&self) -> Bucket<'_> {
        Bucket { db: self, root: BucketRoot::Page(self.meta.root), sequence: 0 }
    }

    /// Decodes the bucket header in the value of `pair`, an element of page number `page`.
    fn bucket_in(&self, pair: &Pair, page: u64) -> Result<Bucket<'_>, BboltError> {
        let value = &pair.value;
        let short = || self.corrupt(page, "a bucket has no header");
        let root = u64_at(value, 0).ok_or_else(short)?;
        let sequence = u64_at(value, 8).ok_or_else(short)?;
        // Root page 0 marks an inline bucket. bbolt only inlines a bucket that is a single leaf
        // without nested buckets.
        let root = if root == 0 {
            let start = pair.value_at.saturating_add(BUCKET_BYTES as u64);
            let inline = TreePage::new(value.slice(BUCKET_BYTES..), start);
            let inline = inline.map_err(|_| self.corrupt(page, "an inline bucket is corrupt"))?;
            if inline.kind == PageKind::Branch {
                return Err(self.corrupt(page, "an inline bucket is not a leaf"));
            }
            BucketRoot::Inline(inline, page)
        } else {
            BucketRoot::Page(root)
        };
        Ok(Bucket { db: self, root, sequence })
    }

    /// Reads and validates page `number`, including its overflow pages.
    pub(crate) fn load(&self, number: u64) -> Result<TreePage, BboltError> {
        let page_bytes = u64::from(self.meta.page_bytes);
        // The page number comes from another page, which may be corrupt.
        if number < META_PAGES || number >= self.meta.pages {
            return Err(self.corrupt(number, "the page number is out of range"));
        }

        // `open` verified that all pages fit in the file, so the multiplications cannot overflow.
        let start = number * page_bytes;
        let mut bytes = vec![0; self.meta.page_bytes as usize];
        self.read(&mut bytes, start)?;
        let header = PageHeader::read(&bytes).ok_or_else(|| self.corrupt(number, "no header"))?;
        // Detect misdirected writes: such a page is well formed, but has the wrong page number.
        if header.page != number {
            return Err(self.corrupt(number, "the header has a different page number"));
        }

        // The overflow count is untrusted, so validate it before allocating memory.
        if header.overflow > 0 {
            let pages = u64::from(header.overflow) + 1;
            if pages > self.meta.pages - number {
                return Err(self.corrupt(number, "the overflow extends past the last page"));
            }
            let length = pages * page_bytes;
            if length > PAGE_SPAN_BYTES_MAX {
                return Err(self.corrupt(number, "the page exceeds the maximum size"));
            }
            let length = usize::try_from(length).expect("PAGE_SPAN_BYTES_MAX fits in usize");
            let first = bytes.len();
            bytes.resize(length, 0);
            self.read(&mut bytes[first..], start + page_bytes)?;
        }

        TreePage::new(Bytes::from(bytes), start).map_err(|reason| self.corrupt(number, reason))
    }

    fn read(&self, buf: &mut [u8], offset: u64) -> Result<(), BboltError> {
        let read = self.file.read_exact_at(buf, offset);
        read.map_err(|source| BboltError::Io { action: "read", path: self.path.clone(), source })
    }

    pub(crate) fn corrupt(&self, page: u64, reason: &'static str) -> BboltError {
        BboltError::Corrupt { path: self.path.clone(), page, reason }
    }
}

impl<'a> Bucket<'a> {
    /// Returns the bucket's sequence number.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Returns the value of `key`, or `None` if the key is missing or names a nested bucket.
    ///
    /// # Errors
    /// Fails if a page on the search path is unreadable or corrupt.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, BboltError> {
        let pair = self.pairs_from(key).next().transpose()?;
        // The iterator starts at the first key >= `key`, which may be a different key.
        Ok(pair.filter(|pair| pair.key == key && !pair.is_bucket).map(|pair| pair.value))
    }

    /// Returns the nested bucket `name`, or `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if a page on the search path is unreadable or corrupt.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Self>, BboltError> {
        let mut pairs = self.pairs_from(name);
        match pairs.next().transpose()? {
            Some(pair) if pair.key == name && pair.is_bucket => {
                Ok(Some(self.db.bucket_in(&pair, pairs.page())?))
            }
            _ => Ok(None),
        }
    }

    /// Returns an iterator over all pairs in key order. The iterator stops after the first error
    /// and buffers one page, with its overflow, per tree level.
    #[must_use]
    pub fn pairs(&self) -> Pairs<'a> {
        self.pairs_from(&[])
    }

    /// Like [`Self::pairs`], but starts at the first key that is at least `start`.
    #[must_use]
    pub fn pairs_from(&self, start: &[u8]) -> Pairs<'a> {
        match &self.root {
            BucketRoot::Page(page) => Pairs::new(self.db, *page, start),
            BucketRoot::Inline(page, number) => {
                Pairs::inline(self.db, page.clone(), *number, start)
            }
        }
    }
}

/// Returns the newest valid meta. The outer error is an I/O error. The inner error is returned if
/// both metas are invalid, and describes the first.
fn newest_meta(file: &dyn File, bytes: u64) -> std::io::Result<Result<Meta, &'static str>> {
    let first = meta_at(file, bytes, 0)?;
    // The offset of the second meta is the page size, which is only known if the first is valid.
    let sizes = match &first {
        Ok(meta) => meta.page_bytes as usize..=meta.page_bytes as usize,
        Err(_) => PAGE_BYTES_MIN..=PAGE_BYTES_MAX,
    };

    let mut newest = first;
    let mut size = *sizes.start();
    // If the first meta is corrupt, probe every power-of-two page size, as bbolt does.
    while size <= *sizes.end() {
        let second = meta_at(file, bytes, size as u64)?;
        // Transactions alternate between the two metas, so a crash can tear at most one. The valid
        // meta with the higher transaction ID is the last commit. A meta whose page size differs
        // from its offset is stale data.
        if let Ok(second) = second.as_ref()
            && second.page_bytes as usize == size
            && newest.as_ref().map_or(true, |newest| newest.transaction < second.transaction)
        {
            newest = Ok(*second);
        }
        size *= 2;
    }
    Ok(newest)
}

fn meta_at(
    file: &dyn File,
    bytes: u64,
    offset: u64,
) -> std::io::Result<Result<Meta, &'static str>> {
    let mut buffer = [0; HEADER_BYTES + META_BYTES];
    // Report a short or empty file as an invalid meta, not as an I/O error.
    if offset + buffer.len() as u64 > bytes {
        return Ok(Err("the file is too short"));
    }
    file.read_exact_at(&mut buffer, offset)?;
    Ok(Meta::read(&buffer[HEADER_BYTES..]))
}
