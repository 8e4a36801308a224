//! Checksummed and optionally compressed frames. The parent module documents their layout.
//!
//! Each checksum is seeded with the previous one, so a lost, repeated or reordered frame is
//! detected like a corrupt one.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Size of a frame header, and of the part that precedes the checksum.
const HEADER_BYTES: usize = 13;
const CHECKED_HEADER_BYTES: usize = 9;
/// Maximum stored size of a payload. A batch never splits a record, and the peer protocol limits
/// an entry to half of this.
const STORED_BYTES_MAX: usize = 1 << 30;
/// Larger payloads are sent uncompressed. This bounds what a short frame can make the receiver
/// allocate.
const COMPRESSED_BYTES_MAX: usize = 16 << 20;
const ZSTD_LEVEL: i32 = 1;
/// Compression must save at least the payload size divided by this value.
const SAVING_DIVISOR: usize = 8;
/// Maximum number of frames sent without an attempt at compression, after failed attempts.
const SKIPPED_FRAMES_MAX: u32 = 64;

/// The type of a frame's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FrameKind {
    Start = 1,
    Records = 2,
    Head = 3,
    End = 4,
}

/// A verified and decompressed frame.
pub(super) struct TransferFrame {
    pub(super) kind: FrameKind,
    pub(super) payload: Bytes,
}

/// Encodes the frames of one stream.
#[derive(Default)]
pub(super) struct FrameEncoder {
    checksum: u32,
    compressor: Option<zstd::bulk::Compressor<'static>>,
    /// Frames to send before the next attempt at compression.
    skip: u32,
    /// The value of `skip` after the last failed attempt. It doubles with each failure, so that
    /// incompressible data costs almost no CPU time.
    backoff: u32,
}

impl FrameEncoder {
    /// Returns a buffer with space for the header, to which the caller appends the payload.
    pub(super) fn buffer(payload_bytes: usize) -> Vec<u8> {
        let mut buffer = Vec::with_capacity(HEADER_BYTES + payload_bytes);
        buffer.resize(HEADER_BYTES, 0);
        buffer
    }

    /// Completes the frame in a buffer from [`Self::buffer`].
    pub(super) fn finish(&mut self, kind: FrameKind, buffer: Vec<u8>) -> Bytes {
        let length = |bytes: usize| u32::try_from(bytes).expect("a frame length fits in u32");
        let payload = &buffer[HEADER_BYTES..];
        let is_bulk = matches!(kind, FrameKind::Records | FrameKind::Head);
        let compressed = if is_bulk { self.compress(payload) } else { None };
        // The header holds the uncompressed length, or 0 if the payload is not compressed.
        let expanded = if compressed.is_some() { payload.len() } else { 0 };
        let mut frame = compressed.unwrap_or(buffer);

        let (header, stored) = frame.split_at_mut(HEADER_BYTES);
        let (checked, checksum) = header.split_at_mut(CHECKED_HEADER_BYTES);
        let mut fields = &mut *checked;
        fields.put_u8(kind as u8);
        fields.put_u32_le(length(stored.len()));
        fields.put_u32_le(length(expanded));

        self.checksum = chained(self.checksum, checked, stored);
        checksum.copy_from_slice(&self.checksum.to_le_bytes());
        frame.into()
    }

    /// Returns a buffer with the compressed payload, or `None` if compression is not worthwhile.
    fn compress(&mut self, payload: &[u8]) -> Option<Vec<u8>> {
        if payload.is_empty() || payload.len() > COMPRESSED_BYTES_MAX {
            return None;
        }
        // Back off after failed attempts, so that incompressible data costs little CPU time.
        if self.skip > 0 {
            self.skip -= 1;
            return None;
        }

        if self.compressor.is_none() {
            self.compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL).ok();
        }
        // zstd fails if the output does not fit, which is the test for a sufficient saving.
        let mut frame = vec![0; HEADER_BYTES + payload.len() - payload.len() / SAVING_DIVISOR];
        match self.compressor.as_mut()?.compress_to_buffer(payload, &mut frame[HEADER_BYTES..]) {
            Ok(stored) => {
                self.backoff = 0;
                frame.truncate(HEADER_BYTES + stored);
                Some(frame)
            }
            Err(_) => {
                self.backoff = (self.backoff * 2).clamp(1, SKIPPED_FRAMES_MAX);
                self.skip = self.backoff;
                None
            }
        }
    }
}

/// Decodes the frames of one stream from chunks of any length.
#[derive(Default)]
pub(super) struct FrameDecoder {
    checksum: u32,
    buffer: BytesMut,
    decompressor: Option<zstd::bulk::Decompressor<'static>>,
}

impl FrameDecoder {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns whether all pushed bytes belong to frames that were returned.
    pub(super) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Returns the next frame, or `None` if it is incomplete. The error describes the corruption.
    pub(super) fn next_frame(&mut self) -> Result<Option<TransferFrame>, &'static str> {
        let Some(mut header) = self.buffer.get(..HEADER_BYTES) else { return Ok(None) };
        let kind = header.get_u8();
        let stored = header.get_u32_le() as usize;
        let expanded = header.get_u32_le() as usize;
        let checksum = header.get_u32_le();
        if stored > STORED_BYTES_MAX || expanded > COMPRESSED_BYTES_MAX {
            return Err("a frame that is too long");
        }

        // The length is not verified yet, so the buffer grows only as bytes arrive.
        if self.buffer.len() < HEADER_BYTES + stored {
            return Ok(None);
        }

        let header = self.buffer.split_to(HEADER_BYTES);
        let stored = self.buffer.split_to(stored).freeze();
        if chained(self.checksum, &header[..CHECKED_HEADER_BYTES], &stored) != checksum {
            return Err("a wrong checksum");
        }
        self.checksum = checksum;

        let kinds = [FrameKind::Start, FrameKind::Records, FrameKind::Head, FrameKind::End];
        let kind = kinds.into_iter().find(|known| *known as u8 == kind);
        let kind = kind.ok_or("an unknown kind of frame")?;
        let payload = if expanded == 0 { Some(stored) } else { self.decompress(&stored, expanded) };
        Ok(Some(TransferFrame { kind, payload: payload.ok_or("invalid compressed data")? }))
    }

    fn decompress(&mut self, stored: &[u8], expanded: usize) -> Option<Bytes> {
        if self.decompressor.is_none() {
            self.decompressor = zstd::bulk::Decompressor::new().ok();
        }

        let mut payload = Vec::with_capacity(expanded);
        let length = self.decompressor.as_mut()?.decompress_to_buffer(stored, &mut payload).ok()?;
        if length == expanded { Some(payload.into()) } else { None }
    }
}

/// Returns a frame's checksum. It continues the `previous` frame's, so that a lost, repeated or
/// reordered frame is detected.
fn chained(previous: u32, header: &[u8], stored: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(previous, header), stored)
}
