//! Runs `etcdutl backup keys` into a temporary file, and reads that file page by page.
//!
//! The format is described in `etcdutl::command::backup_keys`.
//!
//! Invariants:
//! - The file has no name, so it disappears however the process exits.
//! - A cursor reports the end of the keys only after the last page, with the right count. A
//!   truncated file is an error, because missing keys would be deleted from the cluster.

use std::ffi::OsString;
use std::fmt::Display;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::vec::IntoIter;

use bytes::Bytes;
use prost::Message;
use quoin_api::etcdserverpb::{RangeResponse, ResponseHeader};
use quoin_api::history::HistoryId;
use quoin_api::mvccpb::KeyValue;
use quoin_cli::exit::Exit;
use rustix::io::{FdFlags, fcntl_setfd};

const MAGIC: &str = "quoin-keys 1 ";
/// The maximum length of the first line.
const LINE_BYTES_MAX: u64 = 256;
/// The size of a page's length and checksum.
const FRAME_BYTES: u64 = 8;

/// The keys with a prefix, as read from a backup.
#[derive(Debug)]
pub(super) struct KeySpool {
    file: File,
    file_bytes: u64,
    prefix: Bytes,
    /// The offset of the first page.
    start: u64,
    /// Empty for a snapshot file.
    pub(super) timeline: String,
    pub(super) history: HistoryId,
    /// The revision of the keys, and the ID of their cluster (0 if unknown).
    pub(super) header: ResponseHeader,
    pub(super) is_empty: bool,
}

impl KeySpool {
    /// Runs `etcdutl backup keys` with `options`, and keeps its output in the directory `dir`.
    pub(super) fn fetch(dir: &Path, prefix: Bytes, options: Vec<String>) -> Result<Self, Exit> {
        let file = tempfile::tempfile_in(dir).map_err(|error| {
            let dir = dir.display();
            Exit::failure(format!("cannot write to {dir}: {error}; choose another --scratch-dir"))
        })?;
        // Let the child process inherit the file.
        fcntl_setfd(&file, FdFlags::empty()).map_err(io::Error::from)?;
        let output = format!("--output=/dev/fd/{}", file.as_raw_fd());
        let words = ["backup".to_owned(), "keys".to_owned(), output].into_iter().chain(options);
        crate::v2::run_etcdutl(&Vec::from_iter(words.map(OsString::from)))?;
        Self::open(file, prefix)
    }

    fn open(file: File, prefix: Bytes) -> Result<Self, Exit> {
        let file_bytes = file.metadata()?.len();
        let mut spool = Self {
            file,
            file_bytes,
            prefix,
            start: 0,
            timeline: String::new(),
            history: HistoryId::UNKNOWN,
            header: ResponseHeader::default(),
            is_empty: true,
        };

        let head = spool.read(0, file_bytes.min(LINE_BYTES_MAX))?;
        let head = String::from_utf8_lossy(&head);
        let line = head.strip_prefix(MAGIC).and_then(|rest| rest.split_once('\n'));
        let (line, _) = line.ok_or_else(|| unusable("it has an unknown format"))?;
        spool.start = (MAGIC.len() + line.len() + 1) as u64;
        let (timeline, history) = line.split_once(' ').unwrap_or((line, ""));
        spool.history = history.parse().unwrap_or_default();
        spool.timeline = timeline.to_owned();

        let (first, _) = spool.page(spool.start)?;
        spool.header = first.header.unwrap_or_default();
        spool.is_empty = first.kvs.is_empty();
        Ok(spool)
    }

    pub(super) fn cursor(&self) -> SpoolCursor<'_> {
        let (page, last_key) = (Vec::new().into_iter(), Bytes::new());
        SpoolCursor { spool: self, offset: Some(self.start), page, last_key, count: 0 }
    }

    /// Returns the page at `offset`, and the offset of the next one.
    fn page(&self, offset: u64) -> Result<(RangeResponse, u64), Exit> {
        let frame = self.read(offset, FRAME_BYTES)?;
        let [length, checksum] =
            [0, 4].map(|at| u32::from_be_bytes(std::array::from_fn(|byte| frame[at + byte])));
        let message = self.read(offset + FRAME_BYTES, length.into())?;
        if crc32c::crc32c(&message) != checksum {
            return Err(unusable("a checksum does not match"));
        }
        let page = RangeResponse::decode(message).map_err(unusable)?;
        // A run of zeros has a valid checksum, and would decode as an empty last page.
        if page.header.is_none() {
            return Err(unusable("a page has no header"));
        }
        Ok((page, offset + FRAME_BYTES + u64::from(length)))
    }

    fn read(&self, offset: u64, length: u64) -> Result<Bytes, Exit> {
        if offset + length > self.file_bytes {
            return Err(unusable("it is truncated"));
        }
        let mut bytes = vec![0; length as usize];
        self.file.read_exact_at(&mut bytes, offset).map_err(unusable)?;
        Ok(bytes.into())
    }
}

/// An iterator over the keys of a [`KeySpool`], in ascending order.
pub(super) struct SpoolCursor<'a> {
    spool: &'a KeySpool,
    /// The offset of the next page, or `None` after the last page.
    offset: Option<u64>,
    page: IntoIter<KeyValue>,
    last_key: Bytes,
    count: i64,
}

impl SpoolCursor<'_> {
    pub(super) fn peek(&mut self) -> Result<Option<&KeyValue>, Exit> {
        while self.page.len() == 0
            && let Some(offset) = self.offset
        {
            let (page, next) = self.spool.page(offset)?;
            for KeyValue { key, .. } in &page.kvs {
                if *key <= self.last_key || !key.starts_with(&self.spool.prefix) {
                    return Err(unusable("a key is out of order or lacks the prefix"));
                }
                self.last_key = key.clone();
                self.count += 1;
            }
            if !page.more && (page.count != self.count || next != self.spool.file_bytes) {
                return Err(unusable("its last page does not match the other pages"));
            }
            (self.offset, self.page) = (page.more.then_some(next), page.kvs.into_iter());
        }
        Ok(self.page.as_slice().first())
    }

    /// Consumes the pair that [`Self::peek`] returned.
    pub(super) fn take(&mut self) -> Option<KeyValue> {
        self.page.next()
    }
}

fn unusable(reason: impl Display) -> Exit {
    Exit::failure(format!(
        "cannot use the output of `etcdutl backup keys`: {reason}; check --scratch-dir, and that \
         etcdctl and etcdutl are from the same release"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(pages: &[&[&'static str]], count: i64) -> Vec<u8> {
        let mut bytes = format!("{MAGIC}line\n").into_bytes();
        for (index, keys) in pages.iter().enumerate() {
            let pair = |key: &&'static str| KeyValue { key: (*key).into(), ..KeyValue::default() };
            let (kvs, more) = (keys.iter().map(pair).collect(), index + 1 < pages.len());
            let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
            let count = if more { 0 } else { count };
            let message = RangeResponse { header, kvs, more, count }.encode_to_vec();
            bytes.extend((message.len() as u32).to_be_bytes());
            bytes.extend(crc32c::crc32c(&message).to_be_bytes());
            bytes.extend(message);
        }
        bytes
    }

    fn keys(bytes: &[u8]) -> Result<Vec<Bytes>, Exit> {
        let file = tempfile::tempfile()?;
        file.write_all_at(bytes, 0)?;
        let spool = KeySpool::open(file, "a".into())?;
        let (mut cursor, mut keys) = (spool.cursor(), Vec::new());
        while cursor.peek()?.is_some() {
            keys.extend(cursor.take().map(|pair| pair.key));
        }
        Ok(keys)
    }

    #[test]
    fn truncated_or_corrupt_output_is_never_a_shorter_list() {
        let bytes = encode(&[&["a", "a1"], &["a2"]], 3);
        assert_eq!(keys(&bytes).unwrap(), ["a", "a1", "a2"]);
        for length in 0..bytes.len() {
            assert!(keys(&bytes[..length]).is_err(), "{length} bytes");
        }
        let start = MAGIC.len() + "line\n".len();
        for at in start..bytes.len() {
            let mut bytes = bytes.clone();
            bytes[at] ^= 1;
            assert!(keys(&bytes).is_err(), "byte {at}");
        }
        assert!(keys(&[&bytes[..start], &[0; 8]].concat()).is_err());
    }

    #[test]
    fn keys_must_be_sorted_counted_and_within_the_prefix() {
        assert!(keys(&encode(&[&["a2"], &["a1"]], 2)).is_err());
        assert!(keys(&encode(&[&["a1"], &["b"]], 2)).is_err());
        assert!(keys(&encode(&[&["a1"], &["a2"]], 3)).is_err());
        assert_eq!(keys(&encode(&[&[]], 0)), Ok(Vec::new()));
    }
}
