//! Reads a message's type and sender from its first bytes, so that its size limit is known before
//! the rest is buffered.
//!
//! All members encode fields in field number order, which puts these scalar fields first. A message
//! in any other order gets the limit for short messages.

use bytes::Buf as _;
use prost::encoding::{WireType, decode_key, decode_varint};
use quoin_api::peer_extensions::{FEED, FENCED_PROPOSAL};
use quoin_api::raftpb::MessageType;

use crate::limits;

/// Maximum size of the fields before the first length-delimited one: six varints with their keys.
pub const HEAD_BYTES: usize = 66;

const TYPE: u32 = 1;
const FROM: u32 = 3;

/// The type and sender of a message, as far as its first bytes reveal them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessagePrefix {
    kind: u64,
    /// The sender's member ID, or 0 if it was not found.
    pub from: u64,
}

impl MessagePrefix {
    /// Parses the first [`HEAD_BYTES`] of an encoded message, or all of it if it is shorter.
    pub fn parse(mut bytes: &[u8]) -> Self {
        let mut head = Self::default();
        while bytes.has_remaining() {
            // Stop at the first non-varint field, which may be long.
            let Ok((tag, WireType::Varint)) = decode_key(&mut bytes) else { break };
            let Ok(number) = decode_varint(&mut bytes) else { break };
            // If a field is repeated, the last value wins, as in a full protobuf decode.
            match tag {
                TYPE => head.kind = number,
                FROM => head.from = number,
                _ => {}
            }
        }
        head
    }

    /// Returns the maximum size of a message of this type. It does not apply to the header of a
    /// snapshot upload; elsewhere, a `MsgSnap` has no database and is limited as a short message.
    pub fn limit(self) -> u64 {
        const APPEND: i32 = MessageType::MsgApp as i32;
        const PROPOSAL: i32 = MessageType::MsgProp as i32;
        match i32::try_from(self.kind) {
            Ok(APPEND | FEED) => limits::MESSAGE_BYTES,
            Ok(PROPOSAL | FENCED_PROPOSAL) => limits::PROPOSAL_MESSAGE_BYTES,
            // Unknown types get the short limit here and are rejected after decoding.
            _ => limits::SHORT_MESSAGE_BYTES,
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quoin_api::raftpb::{Entry, Message, MessageType};

    use super::*;

    /// Without per-type limits, any sender could make the member buffer a 512 MiB heartbeat.
    #[test]
    fn message_prefix_determines_size_limit() {
        let limits = [
            (MessageType::MsgApp, limits::MESSAGE_BYTES),
            (MessageType::MsgProp, limits::PROPOSAL_MESSAGE_BYTES),
            (MessageType::MsgSnap, limits::SHORT_MESSAGE_BYTES),
            (MessageType::MsgHeartbeat, limits::SHORT_MESSAGE_BYTES),
            (MessageType::MsgVote, limits::SHORT_MESSAGE_BYTES),
            (MessageType::MsgHup, limits::SHORT_MESSAGE_BYTES),
        ];
        for (kind, limit) in limits {
            let most = u64::MAX;
            let message = Message {
                r#type: kind.into(),
                to: most,
                from: most - 1,
                term: most,
                log_term: most,
                index: most,
                entries: vec![Entry::default(); 40],
                context: vec![0; 500].into(),
                ..Message::default()
            };
            let bytes = message.encode_to_vec();
            let head = MessagePrefix::parse(&bytes[..HEAD_BYTES]);
            assert_eq!((head.from, head.limit()), (most - 1, limit), "{kind:?}");
            let cuts = (0..HEAD_BYTES).filter(|cut| MessagePrefix::parse(&bytes[..*cut]).from != 0);
            assert!(cuts.count() > 0, "a truncated prefix is parsed as far as possible");
        }
        assert_eq!(MessagePrefix::parse(&[0xff; HEAD_BYTES]).limit(), limits::SHORT_MESSAGE_BYTES);
    }
}
