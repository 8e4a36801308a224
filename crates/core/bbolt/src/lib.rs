//! Reads and writes bbolt files, etcd's storage format.
//!
//! A file contains named buckets, and a bucket contains key-value pairs in bytewise key order.
//! [`Db`] reads any bbolt file one page at a time and treats its contents as untrusted. [`Layout`]
//! and [`Writer`] stream a new file from sorted pairs in two passes: the first computes the layout
//! and file size from the pair lengths, and the second encodes the pages. A [`Transaction`] changes
//! a file in place. Reading the freelist is not supported.
//!
//! Integers are little-endian. A page has `page size` bytes, usually 4096, and may extend into the
//! overflow pages that follow it.
//!
//! | page header | bytes | | meta, on pages 0 and 1, after the header | bytes |
//! |---|---|---|---|---|
//! | page number | 8 | | magic `0xED0CDAED` | 4 |
//! | flags: 1 branch, 2 leaf, 4 meta, 16 freelist | 2 | | version 2 | 4 |
//! | number of elements | 2 | | page size | 4 |
//! | number of overflow pages | 4 | | flags, 0 | 4 |
//! | | | | root bucket: page, sequence | 8 + 8 |
//! | | | | freelist page; all ones if absent | 8 |
//! | | | | number of pages | 8 |
//! | | | | transaction ID | 8 |
//! | | | | FNV-1a of the preceding 56 bytes | 8 |
//!
//! | branch element | bytes | | leaf element | bytes |
//! |---|---|---|---|---|
//! | key offset, relative to this element | 4 | | flags: 1 if the value is a bucket | 4 |
//! | key length | 4 | | key offset, relative to this element | 4 |
//! | child page | 8 | | key length | 4 |
//! | | | | value length; the value follows the key | 4 |
//!
//! A bucket's value is its root page and its sequence number, 8 bytes each. Root page 0 marks an
//! inline bucket, whose only leaf page follows within the value. The valid meta with the higher
//! transaction ID is current.

mod db;
mod error;
mod format;
mod layout;
mod origin;
mod page;
mod pairs;
#[cfg(test)]
mod tests;
mod transaction;
mod tree;
mod writer;

pub use db::{Bucket, Db};
pub use error::{BboltError, WriteError};
pub use format::{KEY_BYTES_MAX, PAGE_BYTES, VALUE_BYTES_MAX};
pub use layout::{BucketRow, Layout, Planner};
pub use origin::{Origin, Stamp};
pub use pairs::{Pair, Pairs};
pub use transaction::{PageFile, PageIndex, PageSpace, Transaction, UpdateValue, bucket_bytes};
pub use writer::Writer;
