//! Encodes a state as a transfer stream, in a single pass over its records.

use std::ops::Deref;

use bytes::{BufMut, Bytes};
use quoin_api::error::Error;
use quoin_vfs::Threshold;

use super::frame::{FrameEncoder, FrameKind};
use super::resume::{StreamStart, TransferOffer, TransferOrigin, put_revision};
use crate::bbolt::ExportError;
use crate::checkpoint::{Checkpoint, HeadBlocks};
use crate::file_error::CheckpointError;
use crate::history::Chunk;
use crate::record::Record;
use crate::revision::Revision;
use crate::state_hash::STATE_HASH_VERSION;
use crate::view::View;

/// The size, in bytes, at which a server completes a frame of records.
pub const TRANSFER_BATCH_BYTES: usize = 256 << 10;
/// Size of the fields that precede a record in a frame.
const RECORD_PREFIX_BYTES: usize = 17;
/// A frame is also complete after skipping this many bytes of compacted records, because the
/// receiver times out on an idle connection.
const SKIPPED_BYTES_MAX: Threshold = Threshold::new("store: skipped bytes per frame", 4 << 20, 300);

/// An iterator over the frames of a state transfer. It buffers one frame, and stops after an error.
pub struct TransferStream<'a> {
    view: &'a View,
    start: StreamStart,
    records: Box<dyn Iterator<Item = Result<Record, CheckpointError>> + 'a>,
    head: HeadBlocks,
    batch_bytes: usize,
    /// Uncompressed size of the records returned so far.
    record_bytes: u64,
    /// Whether all records are sent and [`Self::needs_renewal`] has not seen that yet.
    is_after_records: bool,
    encoder: FrameEncoder,
    /// The kind of the next frame, or `None` after the last one.
    next: Option<FrameKind>,
}

impl Checkpoint {
    /// Starts sending this state to the member that made `offer`, in frames of about `batch_bytes`.
    /// Omits the records that the receiver already has, if that is safe.
    pub fn transfer(
        &self,
        origin: TransferOrigin,
        offer: TransferOffer,
        batch_bytes: usize,
    ) -> TransferStream<'_> {
        let view = self.view();
        let mut start = StreamStart {
            origin,
            index: view.applied().index,
            revision: view.revision,
            compacted: view.compacted,
            after: None,
        };
        if let Some(point) = offer.resume
            && point.is_valid_for(&start)
        {
            start.after = Some(point.last);
        }

        TransferStream {
            view,
            start,
            records: Box::new(view.records_from(start.after.unwrap_or_default())),
            head: HeadBlocks::new(self.clone()),
            batch_bytes: batch_bytes.max(1),
            record_bytes: 0,
            is_after_records: false,
            encoder: FrameEncoder::default(),
            next: Some(FrameKind::Start),
        }
    }
}

impl TransferStream<'_> {
    /// Returns the revision after which the stream resumes, or `None` if it has all records.
    pub fn resumed_after(&self) -> Option<Revision> {
        self.start.after
    }

    /// Returns whether to stop after the frame just returned, and resume with the `current` state.
    ///
    /// The receiver needs the log entries since this state, and the leader retains only a limited
    /// amount. This returns true after the last record if more than `bytes_max` were written in the
    /// meantime, and the next attempt would resume and be much shorter than this one.
    pub fn needs_renewal<V: Deref<Target = View>>(
        &mut self,
        current: impl FnOnce() -> V,
        bytes_max: u64,
    ) -> bool {
        if !std::mem::take(&mut self.is_after_records) {
            return false;
        }

        let current = current();
        let revision = self.start.revision;
        let last = self.view.history.last().map_or(0, |last| last.main);
        let can_resume = current.compacted == self.start.compacted || current.compacted <= last;

        let newer = current.history.chunks().filter(|(chunk, _)| chunk.first.main > revision);
        let written: u64 = newer.map(|(chunk, len)| record_bytes(chunk, len) as u64).sum();
        can_resume && written > bytes_max && written < self.record_bytes - self.record_bytes / 4
    }

    /// Encodes the next frame, which is of type `kind` unless the [head](crate::transfer) is
    /// exhausted.
    fn frame(&mut self, kind: FrameKind) -> Result<Bytes, CheckpointError> {
        let mut buffer = FrameEncoder::buffer(0);
        match kind {
            FrameKind::Start => {
                self.start.put(&mut buffer);
                self.next = Some(FrameKind::Records);
            }
            FrameKind::Records => self.put_records(&mut buffer)?,
            FrameKind::Head => match self.head.next() {
                Some(block) => buffer.put_slice(&block),
                None => return self.frame(FrameKind::End),
            },
            FrameKind::End => {
                buffer.put_u32_le(STATE_HASH_VERSION);
                buffer.put_u64_le(self.view.state_point().state);
                self.next = None;
            }
        }
        Ok(self.encoder.finish(kind, buffer))
    }

    /// Appends the next batch of records to `out`. Omits compacted records and the one at the
    /// resume point. Skipping is limited, because the receiver times out on an idle connection.
    fn put_records(&mut self, out: &mut Vec<u8>) -> Result<(), CheckpointError> {
        // Collect the batch first, so that the frame is allocated once and at its exact size.
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut skipped = 0;
        while bytes < self.batch_bytes && !SKIPPED_BYTES_MAX.is_reached(skipped) {
            let Some(record) = self.records.next().transpose()? else {
                self.next = Some(FrameKind::Head);
                self.is_after_records = true;
                break;
            };
            let size = RECORD_PREFIX_BYTES + record.bytes.len();
            if Some(record.revision) != self.start.after && self.view.is_kept(&record) {
                bytes += size;
                batch.push(record);
            } else {
                skipped += size;
            }
        }

        out.reserve_exact(bytes);
        for record in batch {
            out.put_u8(u8::from(record.tombstone));
            put_revision(out, record.revision);
            out.put_u32_le(u32::try_from(record.bytes.len()).expect("a record length fits in u32"));
            out.put_slice(&record.bytes);
        }
        self.record_bytes += bytes as u64;
        Ok(())
    }
}

/// Returns the total size of the first `len` records of `chunk`, without reading any.
fn record_bytes(chunk: &Chunk, len: usize) -> usize {
    match chunk.locations() {
        Some(locations) => locations.bytes(),
        None => (0..len).filter_map(|slot| chunk.bytes(slot)).map(|bytes| bytes.len()).sum(),
    }
}

impl Iterator for TransferStream<'_> {
    type Item = Result<Bytes, ExportError>;

    fn next(&mut self) -> Option<Self::Item> {
        let frame = self.frame(self.next?);
        if frame.is_err() {
            // Omit the end frame, so that the receiver never stages the partial state.
            self.next = None;
        }
        // The segment has recorded the details of the error.
        Some(frame.map_err(|_| ExportError::Read(Error::Corrupt)))
    }
}
