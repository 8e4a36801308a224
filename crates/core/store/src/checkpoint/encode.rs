//! Encodes the common checkpoint header, and the head of a state transfer one block at a time.

use bytes::{BufMut, Bytes, BytesMut};

use super::auth;
use super::blocks::{block, trailer_block};
use super::format::{CheckpointForm, END, FULL_BLOCK_BYTES, LEASE, MAGIC, put_bytes, put_list};
use super::state::Checkpoint;
use super::v2::V2Encoder;
use crate::lease::Leases;
use crate::membership::Member;

/// An iterator over the blocks of a whole-state checkpoint without records, each with up to 64 KiB
/// of payload. It pins the state, but buffers only a few blocks.
pub(crate) struct HeadBlocks {
    checkpoint: Checkpoint,
    /// Encoded content that has not been framed yet.
    content: BytesMut,
    next: HeadSection,
    offset: u64,
}

/// The next section to encode.
enum HeadSection {
    Leases(i64),
    V2(V2Encoder),
    Trailer,
    Done,
}

impl HeadBlocks {
    pub(crate) fn new(checkpoint: Checkpoint) -> Self {
        let mut content = BytesMut::new();
        put_head(&mut content, &checkpoint, CheckpointForm::WholeState);
        Self { checkpoint, content, next: HeadSection::Leases(i64::MIN), offset: 0 }
    }

    /// Encodes content until a full block is buffered or the state is exhausted.
    fn fill(&mut self) {
        let view = &self.checkpoint.view;
        while !FULL_BLOCK_BYTES.is_reached(self.content.len()) {
            match &mut self.next {
                HeadSection::Leases(from) => {
                    let rest = put_leases(&mut self.content, &view.leases, *from);
                    self.next = rest.map_or(HeadSection::V2(V2Encoder::Head), HeadSection::Leases);
                }
                HeadSection::V2(rows) => {
                    if !rows.put(&mut self.content, &view.v2) {
                        // The list of records is empty.
                        self.content.put_u8(END);
                        self.next = HeadSection::Trailer;
                    }
                }
                HeadSection::Trailer | HeadSection::Done => return,
            }
        }
    }
}

impl Iterator for HeadBlocks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        self.fill();

        let length = FULL_BLOCK_BYTES.cap(self.content.len());
        let payload = self.content.split_to(length);
        let block = match self.next {
            HeadSection::Done => return None,
            // Emit the trailer only after all content, including a final short block.
            HeadSection::Trailer if length == 0 => {
                self.next = HeadSection::Done;
                trailer_block(self.offset)
            }
            HeadSection::Trailer | HeadSection::Leases(_) | HeadSection::V2(_) => {
                block(self.offset, &payload)
            }
        };
        self.offset += block.len() as u64;
        Some(block)
    }
}

/// Encodes all checkpoint fields that precede the leases.
pub(super) fn put_head(out: &mut BytesMut, checkpoint: &Checkpoint, form: CheckpointForm) {
    let view = &checkpoint.view;
    out.put_slice(MAGIC);
    out.put_u32_le(form.version());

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

    for part in [view.history_id.origin, view.history_id.name] {
        put_list(out, part.as_slice(), |out, number| out.put_u64_le(*number));
    }

    let witness = view.membership.witness();
    out.put_u8(u8::from(witness.is_some()));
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
