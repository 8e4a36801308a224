//! Checksummed block framing for checkpoint files. The reader verifies a block's checksum before
//! using its payload.

use std::path::{Path, PathBuf};

use bytes::{BufMut, Bytes, BytesMut};
use quoin_api::varint;
use quoin_vfs::{File, FileSystem, OpenMode};

use super::format::{BLOCK_BYTES, BLOCK_HEAD_BYTES};
use crate::file_error::CheckpointError;

/// Computes a block's checksum. It covers the file offset, so that a misplaced block is detected.
fn block_checksum(offset: u64, payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&offset.to_le_bytes()), payload)
}

/// Frames `payload` as the block at file offset `offset`.
pub(super) fn block(offset: u64, payload: &[u8]) -> Bytes {
    assert!(!payload.is_empty(), "only the trailer block has length 0");
    assert!(payload.len() <= BLOCK_BYTES, "a payload is at most BLOCK_BYTES long");
    framed(offset, u32::try_from(payload.len()).expect("a payload fits in u32"), payload)
}

/// Returns the trailer block that terminates a file.
pub(super) fn trailer_block(offset: u64) -> Bytes {
    // Storing the file length lets the reader detect truncation at a block boundary.
    let total = offset + (BLOCK_HEAD_BYTES + 8) as u64;
    framed(offset, 0, &total.to_le_bytes())
}

/// Prepends a block header to `payload`. `length` is the payload's size, or 0 to mark the trailer.
fn framed(offset: u64, length: u32, payload: &[u8]) -> Bytes {
    let mut block = BytesMut::with_capacity(BLOCK_HEAD_BYTES + payload.len());
    block.put_u32_le(length);
    block.put_u32_le(block_checksum(offset, payload));
    block.put_slice(payload);
    block.freeze()
}

/// A sequential reader that verifies a checkpoint's blocks and decodes fields from their payloads.
pub(super) struct BlockReader {
    path: PathBuf,
    file: Box<dyn File>,
    file_len: u64,
    /// File offset of the current block.
    offset: u64,
    next_offset: u64,
    payload: Vec<u8>,
    /// Read position within `payload`.
    at: usize,
}

impl BlockReader {
    pub(super) fn open(fs: &dyn FileSystem, path: &Path) -> Result<Self, CheckpointError> {
        let io = |source| CheckpointError::Io { path: path.to_owned(), source };
        let file = fs.open(path, OpenMode::Read).map_err(io)?;
        let file_len = file.len().map_err(io)?;
        Ok(Self {
            path: path.to_owned(),
            file,
            file_len,
            offset: 0,
            next_offset: 0,
            payload: Vec::new(),
            at: 0,
        })
    }

    /// Returns a corruption error located at the current block.
    pub(super) fn corrupt(&self, what: &'static str) -> CheckpointError {
        CheckpointError::Corrupt { path: self.path.clone(), offset: self.offset, what }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.file_len
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], CheckpointError> {
        let mut bytes = [0; N];
        self.read(&mut bytes)?;
        Ok(bytes)
    }

    pub(super) fn u8(&mut self) -> Result<u8, CheckpointError> {
        // Rows consist of varints, so this is the hot path of loading a checkpoint.
        if let Some(&byte) = self.payload.get(self.at) {
            self.at += 1;
            return Ok(byte);
        }
        self.array().map(u8::from_le_bytes)
    }

    pub(super) fn u32(&mut self) -> Result<u32, CheckpointError> {
        self.array().map(u32::from_le_bytes)
    }

    pub(super) fn i32(&mut self) -> Result<i32, CheckpointError> {
        self.array().map(i32::from_le_bytes)
    }

    pub(super) fn u64(&mut self) -> Result<u64, CheckpointError> {
        self.array().map(u64::from_le_bytes)
    }

    pub(super) fn i64(&mut self) -> Result<i64, CheckpointError> {
        self.array().map(i64::from_le_bytes)
    }

    pub(super) fn bool(&mut self) -> Result<bool, CheckpointError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(self.corrupt("a flag that is neither 0 nor 1")),
        }
    }

    pub(super) fn bytes(&mut self) -> Result<Bytes, CheckpointError> {
        let length = self.u32()?;
        self.bytes_of(length.into())
    }

    /// Reads exactly `length` bytes.
    pub(super) fn bytes_of(&mut self, length: u64) -> Result<Bytes, CheckpointError> {
        // Reject lengths larger than the file before allocating the buffer.
        let length = match usize::try_from(length) {
            Ok(bounded) if length <= self.file_len => bounded,
            Ok(_) | Err(_) => return Err(self.corrupt("a length that exceeds the file size")),
        };

        let mut bytes = vec![0; length];
        self.read(&mut bytes)?;
        Ok(bytes.into())
    }

    /// Reads a protobuf varint.
    pub(super) fn varint(&mut self) -> Result<u64, CheckpointError> {
        varint::read(|| self.u8())?.ok_or_else(|| self.corrupt("a number that is too large"))
    }

    pub(super) fn text(&mut self) -> Result<String, CheckpointError> {
        let bytes = self.bytes()?;
        String::from_utf8(bytes.into()).map_err(|_| self.corrupt("text that is not UTF-8"))
    }

    pub(super) fn list<T>(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Result<T, CheckpointError>,
    ) -> Result<Vec<T>, CheckpointError> {
        let length = self.u32()?;
        // The length is untrusted, so do not preallocate.
        let mut list = Vec::new();
        for _ in 0..length {
            list.push(element(self)?);
        }
        Ok(list)
    }

    /// Verifies that all content was consumed and that only the trailer block remains.
    pub(super) fn finish(mut self) -> Result<(), CheckpointError> {
        if self.at < self.payload.len() {
            return Err(self.corrupt("trailing bytes after the content"));
        }
        if self.next_block()? {
            return Err(self.corrupt("a block after the end of the content"));
        }
        Ok(())
    }

    fn read(&mut self, mut wanted: &mut [u8]) -> Result<(), CheckpointError> {
        // Any field may span a block boundary.
        while !wanted.is_empty() {
            if self.at == self.payload.len() && !self.next_block()? {
                return Err(self.corrupt("the content ends too early"));
            }

            let length = wanted.len().min(self.payload.len() - self.at);
            let (now, later) = wanted.split_at_mut(length);
            now.copy_from_slice(&self.payload[self.at..self.at + length]);
            self.at += length;
            wanted = later;
        }
        Ok(())
    }

    /// Loads and verifies the next block. Returns false for the trailer block.
    fn next_block(&mut self) -> Result<bool, CheckpointError> {
        self.offset = self.next_offset;
        let mut head = [0; BLOCK_HEAD_BYTES];
        self.read_file(&mut head, self.offset)?;
        let [l0, l1, l2, l3, c0, c1, c2, c3] = head;
        let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
        let checksum = u32::from_le_bytes([c0, c1, c2, c3]);
        // The checksum does not cover the length, so bound it first. A corrupt length within the
        // bound causes a checksum mismatch.
        if length > BLOCK_BYTES {
            return Err(self.corrupt("a block that is too long"));
        }

        let is_last = length == 0;
        let mut payload = std::mem::take(&mut self.payload);
        payload.resize(if is_last { 8 } else { length }, 0);
        self.read_file(&mut payload, self.offset + BLOCK_HEAD_BYTES as u64)?;
        if block_checksum(self.offset, &payload) != checksum {
            return Err(self.corrupt("a wrong checksum"));
        }

        self.next_offset = self.offset + (BLOCK_HEAD_BYTES + payload.len()) as u64;
        if is_last {
            let length_matches = payload == self.next_offset.to_le_bytes();
            if !length_matches || self.next_offset != self.file_len {
                return Err(self.corrupt("the file size differs from the recorded length"));
            }
            return Ok(false);
        }

        self.payload = payload;
        self.at = 0;
        Ok(true)
    }

    fn read_file(&self, buffer: &mut [u8], offset: u64) -> Result<(), CheckpointError> {
        if self.file_len.saturating_sub(offset) < buffer.len() as u64 {
            return Err(self.corrupt("the file ends too early"));
        }
        let read = self.file.read_exact_at(buffer, offset);
        read.map_err(|source| CheckpointError::Io { path: self.path.clone(), source })
    }
}
