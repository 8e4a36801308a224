//! Writes an index-form checkpoint and its key files.

use std::io;
use std::path::Path;

use bytes::{BufMut, BytesMut};
use quoin_vfs::{File, FileSystem};

use super::blocks::{block, trailer_block};
use super::encode::{put_head, put_leases};
use super::format::{
    CheckpointForm, END, FULL_BLOCK_BYTES, KEY_FILE_MAGIC, KEY_FILE_VERSION, key_file_path,
    put_list,
};
use super::rows::{IndexSource, WrittenChange};
use super::v2::V2Encoder;
use crate::file_error::CheckpointError;
use crate::history::KeyFile;
use crate::history::segment::SYNC_BYTES;

/// Writes and syncs the checkpoint file, with the rows of all keys unless there are key files.
/// Returns the open file and its size in bytes.
pub(super) fn write_checkpoint(
    fs: &dyn FileSystem,
    path: &Path,
    source: IndexSource<'_>,
    pace: &mut dyn FnMut(usize),
) -> Result<(Box<dyn File>, u64), CheckpointError> {
    let IndexSource { checkpoint, segments, .. } = source;
    let mut blocks = BlockWriter::create(fs, path, pace)?;
    put_head(&mut blocks.content, checkpoint, CheckpointForm::Index);

    // Flush full blocks as they fill, so that only a few are buffered even for a large store.
    let mut lease = Some(i64::MIN);
    while let Some(from) = lease {
        lease = put_leases(&mut blocks.content, &checkpoint.view.leases, from);
        blocks.flush()?;
    }

    let mut v2 = V2Encoder::Head;
    while v2.put(&mut blocks.content, &checkpoint.view.v2) {
        blocks.flush()?;
    }

    let listed: Vec<_> = segments.by_number.iter().collect();
    put_list(&mut blocks.content, &listed, |out, (number, listed)| {
        out.put_u64_le(**number);
        out.put_u64_le(listed.length);
        out.put_u32_le(listed.checksum);
        out.put_u64_le(listed.value_bytes);
        out.put_u32_le(listed.overhead);
    });
    debug_assert!(
        listed.last().is_none_or(|(last, _)| **last < segments.next_number),
        "the next file number is above that of every segment"
    );
    blocks.content.put_u64_le(segments.next_number);

    put_list(&mut blocks.content, &segments.key_files, |out, file| {
        out.put_u64_le(file.number);
        out.put_u64_le(file.length);
        out.put_u32_le(file.digest);
    });

    if segments.key_files.is_empty() {
        source.encode_all(&mut |row| blocks.put(row))?;
    }
    blocks.content.put_u8(END);
    let length = blocks.finish()?;
    Ok((blocks.file, length))
}

/// Writes and syncs key file `number`, with the rows of `changes`, or else of all keys.
pub(super) fn write_key_file(
    fs: &dyn FileSystem,
    dir: &Path,
    number: u64,
    source: IndexSource<'_>,
    changes: Option<Vec<WrittenChange>>,
    pace: &mut dyn FnMut(usize),
) -> Result<KeyFile, CheckpointError> {
    let path = key_file_path(dir, number);
    let mut blocks = BlockWriter::create(fs, &path, pace)?;
    blocks.content.put_slice(KEY_FILE_MAGIC);
    blocks.content.put_u32_le(KEY_FILE_VERSION);
    blocks.content.put_u64_le(number);
    let numbers: Vec<_> = source.segments.by_number.keys().collect();
    put_list(&mut blocks.content, &numbers, |out, number| out.put_u64_le(**number));

    let mut digest = crc32c::crc32c(&blocks.content);
    let put = &mut |row: &[u8]| {
        digest = crc32c::crc32c_append(digest, row);
        blocks.put(row)
    };
    match changes {
        Some(changes) => source.encode_changes(changes, put)?,
        None => source.encode_all(put)?,
    }

    blocks.content.put_u8(END);
    blocks.content.put_u32_le(digest);
    Ok(KeyFile { number, length: blocks.finish()?, digest })
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> CheckpointError {
    move |source| CheckpointError::Io { path: path.to_owned(), source }
}

/// Buffers content and writes it to a file as checksummed blocks.
struct BlockWriter<'a> {
    path: &'a Path,
    file: Box<dyn File>,
    content: BytesMut,
    offset: u64,
    /// Bytes written since the last sync.
    unsynced: u64,
    pace: &'a mut dyn FnMut(usize),
}

impl<'a> BlockWriter<'a> {
    fn create(
        fs: &dyn FileSystem,
        path: &'a Path,
        pace: &'a mut dyn FnMut(usize),
    ) -> Result<Self, CheckpointError> {
        let file = fs.create(path).map_err(io_error(path))?;
        Ok(Self { path, file, content: BytesMut::new(), offset: 0, unsynced: 0, pace })
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), CheckpointError> {
        self.content.put_slice(bytes);
        self.flush()
    }

    /// Writes all full blocks and keeps the remainder buffered.
    fn flush(&mut self) -> Result<(), CheckpointError> {
        while FULL_BLOCK_BYTES.is_reached(self.content.len()) {
            let payload = self.content.split_to(FULL_BLOCK_BYTES.value());
            self.write(&block(self.offset, &payload))?;
        }
        Ok(())
    }

    /// Writes the remaining content and the trailer, and syncs the file. Returns its size in bytes.
    fn finish(&mut self) -> Result<u64, CheckpointError> {
        self.flush()?;
        let payload = self.content.split();
        if !payload.is_empty() {
            self.write(&block(self.offset, &payload))?;
        }
        self.write(&trailer_block(self.offset))?;

        // The content must be durable before the checkpoint gets its final name.
        self.file.sync_all().map_err(io_error(self.path))?;
        Ok(self.offset)
    }

    /// Appends a framed block. Regular syncs keep each one from delaying the WAL for long, and
    /// `pace` may block to throttle the I/O.
    fn write(&mut self, block: &[u8]) -> Result<(), CheckpointError> {
        self.file.write_at(block, self.offset).map_err(io_error(self.path))?;
        self.offset += block.len() as u64;
        self.unsynced += block.len() as u64;

        if SYNC_BYTES.is_reached(self.unsynced) {
            self.file.sync_data().map_err(io_error(self.path))?;
            self.unsynced = 0;
        }
        (self.pace)(block.len());
        Ok(())
    }
}
