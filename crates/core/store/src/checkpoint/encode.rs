//! Encodes the common checkpoint header, and the whole-state form one block at a time.

use bytes::{BufMut, Bytes, BytesMut};

use super::auth;
use super::blocks::{block, trailer_block};
use super::format::{
    CheckpointForm, DELETE, END, FULL_BLOCK_BYTES, HISTORY_SINCE, LEASE, MAGIC, PUT, put_bytes,
    put_list,
};
use super::state::Checkpoint;
use super::v2::V2Encoder;
use crate::file_error::CheckpointError;
use crate::lease::Leases;
use crate::membership::Member;
use crate::revision::Revision;

/// An iterator over the blocks of a whole-state checkpoint, each with up to 64 KiB of payload. It
/// pins the state, but buffers only a few blocks. It stops after the first error, which means that
/// a history segment is unreadable.
pub struct CheckpointStream {
    checkpoint: Checkpoint,
    /// Encoded content that has not been framed yet.
    content: BytesMut,
    next: StreamSection,
    offset: u64,
    has_records: bool,
}

/// The next section to encode.
enum StreamSection {
    Leases(i64),
    V2(V2Encoder),
    Records(Revision),
    Trailer,
    Done,
}

impl CheckpointStream {
    pub(super) fn new(checkpoint: Checkpoint) -> Self {
        let mut content = BytesMut::new();
        put_head(&mut content, &checkpoint, CheckpointForm::WholeState);
        let next = StreamSection::Leases(i64::MIN);
        Self { checkpoint, content, next, offset: 0, has_records: true }
    }

    /// Encodes everything except the records, which a state transfer sends separately.
    pub(crate) fn without_records(checkpoint: Checkpoint) -> Self {
        Self { has_records: false, ..Self::new(checkpoint) }
    }

    /// Encodes content until a full block is buffered or the state is exhausted.
    fn fill(&mut self) -> Result<(), CheckpointError> {
        while !FULL_BLOCK_BYTES.is_reached(self.content.len()) {
            match &mut self.next {
                StreamSection::Leases(id) => {
                    let id = *id;
                    self.put_leases(id);
                }
                StreamSection::V2(rows) => {
                    if !rows.put(&mut self.content, &self.checkpoint.view.v2) {
                        self.next = StreamSection::Records(Revision::first_of(0));
                    }
                }
                StreamSection::Records(revision) => {
                    let revision = *revision;
                    self.put_records(revision)?;
                }
                StreamSection::Trailer | StreamSection::Done => return Ok(()),
            }
        }
        Ok(())
    }

    /// Encodes leases from ID `from` until a block is full, and sets where encoding continues.
    fn put_leases(&mut self, from: i64) {
        let rest = put_leases(&mut self.content, &self.checkpoint.view.leases, from);
        self.next = rest.map_or(StreamSection::V2(V2Encoder::Head), StreamSection::Leases);
    }

    fn put_records(&mut self, from: Revision) -> Result<(), CheckpointError> {
        let out = &mut self.content;
        let view = &self.checkpoint.view;
        let records = if self.has_records { Some(view.history.iter_from(from)) } else { None };
        for record in records.into_iter().flatten() {
            let record = record?;
            // The iterator borrows the view and cannot be stored between calls. The next call
            // resumes at this record.
            if FULL_BLOCK_BYTES.is_reached(out.len()) {
                self.next = StreamSection::Records(record.revision);
                return Ok(());
            }

            // Omit compacted records that have not been collected yet, because loading a checkpoint
            // does not resume garbage collection.
            if view.is_kept(&record) {
                out.put_u8(if record.tombstone { DELETE } else { PUT });
                out.put_i64_le(record.revision.main);
                out.put_u32_le(record.revision.sub);
                put_bytes(out, &record.bytes);
            }
        }

        out.put_u8(END);
        self.next = StreamSection::Trailer;
        Ok(())
    }
}

impl Iterator for CheckpointStream {
    type Item = Result<Bytes, CheckpointError>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Err(error) = self.fill() {
            // Omit the trailer block, so that the reader rejects the partial output.
            self.next = StreamSection::Done;
            self.content.clear();
            return Some(Err(error));
        }

        let length = FULL_BLOCK_BYTES.cap(self.content.len());
        let payload = self.content.split_to(length);
        let block = match self.next {
            StreamSection::Done => return None,
            // Emit the trailer only after all content, including a final short block.
            StreamSection::Trailer if length == 0 => {
                self.next = StreamSection::Done;
                trailer_block(self.offset)
            }
            StreamSection::Trailer
            | StreamSection::Leases(_)
            | StreamSection::V2(_)
            | StreamSection::Records(_) => block(self.offset, &payload),
        };
        self.offset += block.len() as u64;
        Some(Ok(block))
    }
}

/// Encodes all checkpoint fields that precede the leases.
pub(super) fn put_head(out: &mut BytesMut, checkpoint: &Checkpoint, form: CheckpointForm) {
    let view = &checkpoint.view;
    out.put_slice(MAGIC);
    let version = form.version(view);
    out.put_u32_le(version);

    out.put_u64_le(view.applied.index);
    out.put_u64_le(view.applied.term);
    put_list(out, &checkpoint.conf.voters, |out, id| out.put_u64_le(*id));
    put_list(out, &checkpoint.conf.learners, |out, id| out.put_u64_le(*id));
    out.put_i64_le(view.revision);
    out.put_i64_le(view.compacted);

    let members: Vec<_> = view.membership.members().collect();
    put_list(out, &members, |out, member| put_member(out, member));
    let removed: Vec<_> = view.membership.removed().collect();
    put_list(out, &removed, |out, id| out.put_u64_le(*id));

    out.put_u8(u8::from(view.membership.version.is_some()));
    if let Some(version) = view.membership.version {
        out.put_u64_le(version.major);
        out.put_u64_le(version.minor);
        out.put_u64_le(version.patch);
    }

    out.put_u8(u8::from(view.membership.downgrade.target_version.is_some()));
    if let Some(target) = &view.membership.downgrade.target_version {
        put_bytes(out, target.as_bytes());
    }
    put_list(out, &view.membership.deferred, put_member);

    let witness = view.membership.witness();
    if version >= HISTORY_SINCE {
        for part in [view.history_id.origin, view.history_id.name] {
            put_list(out, part.as_slice(), |out, number| out.put_u64_le(*number));
        }
        out.put_u8(u8::from(witness.is_some()));
    }
    if let Some(witness) = witness {
        put_bytes(out, witness.url.as_bytes());
        put_list(out, witness.record.as_slice(), |out, name| out.put_u64_le(*name));
    }

    // Kind 0 selects all alarms.
    put_list(out, &view.alarms.of_kind(0), |out, alarm| {
        out.put_i32_le(alarm.alarm);
        out.put_u64_le(alarm.member_id);
    });
    auth::put(out, &view.auth);
}

fn put_member(out: &mut BytesMut, member: &Member) {
    out.put_u64_le(member.id);
    out.put_u8(u8::from(member.is_learner));
    put_bytes(out, member.name.as_bytes());
    put_list(out, &member.peer_urls, |out, url| put_bytes(out, url.as_bytes()));
    put_list(out, &member.client_urls, |out, url| put_bytes(out, url.as_bytes()));
}

/// Encodes leases starting at ID `from`. If `out` reaches the block size first, returns the ID at
/// which to resume.
pub(super) fn put_leases(out: &mut BytesMut, leases: &Leases, from: i64) -> Option<i64> {
    for lease in leases.iter_from(from) {
        if FULL_BLOCK_BYTES.is_reached(out.len()) {
            return Some(lease.id);
        }
        out.put_u8(LEASE);
        out.put_i64_le(lease.id);
        out.put_i64_le(lease.ttl_s);
        out.put_i64_le(lease.remaining_ttl_s);
    }

    out.put_u8(END);
    None
}
