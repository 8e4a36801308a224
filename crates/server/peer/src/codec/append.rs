//! The msgapp stream codec, which omits the message fields of consecutive appends.
//!
//! Both sides track the (term, index) of the last entry sent on the connection, starting at (0, 0).
//! An append that continues exactly there is sent as only its entries and commit index, and the
//! receiver reconstructs the other fields. The compact form drops everything else, so only appends
//! may use it.

use bytes::{Buf, BufMut, BytesMut};
use prost::Message as _;
use quoin_api::raftpb::{Entry, Message, MessageType};
use quoin_api::rpc::is_append;

use super::{
    FrameError, InputBuffer, LENGTH_BYTES, MessagePrefix, StreamFrame, check_length,
    decode_message, put_with_length,
};
use crate::limits;

const LINK_HEARTBEAT: u8 = 0;
const APPEND_ENTRIES: u8 = 1;
const APPEND: u8 = 2;

/// Size of the frame type byte plus the integer that follows it.
const HEAD_BYTES: usize = 1 + LENGTH_BYTES;

/// The term and index of the last entry sent on a connection.
#[derive(Clone, Copy, Debug, Default)]
struct StreamPosition {
    term: u64,
    index: u64,
}

impl StreamPosition {
    /// Returns the position after `message` is sent in full.
    fn after(message: &Message) -> Self {
        let index = message.entries.last().map_or(message.index, |entry| entry.index);
        Self { term: message.term, index }
    }
}

/// Encoder for one msgapp stream.
#[derive(Debug, Default)]
pub struct AppendEncoder {
    state: StreamPosition,
}

impl AppendEncoder {
    /// Appends one message to `out`.
    pub fn message(&mut self, message: &Message, out: &mut BytesMut) {
        if self.continues(message) {
            // Advance by the entry count, exactly as the receiver does, so that both stay in sync.
            self.state.index += message.entries.len() as u64;
            encode_entries(message, out);
        } else {
            self.state = StreamPosition::after(message);
            out.put_u8(APPEND);
            put_with_length(message, out);
        }
    }

    /// Appends one link heartbeat to `out`.
    pub fn heartbeat(&self, out: &mut BytesMut) {
        out.put_u8(LINK_HEARTBEAT);
    }

    fn continues(&self, message: &Message) -> bool {
        is_append(message)
            && message.index == self.state.index
            // The receiver uses its one stored term for both `term` and `log_term`.
            && message.log_term == self.state.term
            && message.term == self.state.term
    }
}

fn encode_entries(message: &Message, out: &mut BytesMut) {
    out.put_u8(APPEND_ENTRIES);
    out.put_u64(message.entries.len() as u64);
    for entry in &message.entries {
        put_with_length(entry, out);
    }
    out.put_u64(message.commit);
}

/// Decoder for one msgapp stream.
#[derive(Debug)]
pub struct AppendDecoder {
    local: u64,
    remote: u64,
    state: StreamPosition,
    input: InputBuffer,
    partial: Option<PartialEntries>,
}

/// A partially received entries frame.
#[derive(Debug)]
struct PartialEntries {
    entries: Vec<Entry>,
    /// The number of entries that have not arrived yet.
    missing: u64,
    /// The total encoded size of `entries`.
    bytes: u64,
}

impl AppendDecoder {
    /// Creates the decoder for a new stream from member `remote` to member `local`.
    pub fn new(local: u64, remote: u64) -> Self {
        Self {
            local,
            remote,
            state: StreamPosition::default(),
            input: InputBuffer::default(),
            partial: None,
        }
    }

    /// Buffers received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.input.push(bytes);
    }

    /// Returns the next complete frame, or `None` if more input is needed.
    pub fn next_frame(&mut self) -> Result<Option<StreamFrame>, FrameError> {
        if let Some(partial) = self.partial.take() {
            return self.next_entries(partial);
        }

        let Some(&kind) = self.input.0.first() else { return Ok(None) };
        match kind {
            LINK_HEARTBEAT => {
                self.input.0.advance(1);
                Ok(Some(StreamFrame::Heartbeat))
            }
            APPEND_ENTRIES => {
                let Some(missing) = self.input.peek_u64(1) else { return Ok(None) };
                // Do not preallocate for the declared count; the list grows as entries arrive.
                if missing > limits::MESSAGE_ENTRIES {
                    return Err(FrameError::TooManyEntries);
                }
                self.input.0.advance(HEAD_BYTES);
                self.next_entries(PartialEntries { entries: Vec::new(), missing, bytes: 0 })
            }
            APPEND => self.next_append(),
            unknown => Err(FrameError::UnknownKind(unknown)),
        }
    }

    fn next_append(&mut self) -> Result<Option<StreamFrame>, FrameError> {
        let Some(length) = self.input.peek_u64(1) else { return Ok(None) };

        check_length(length, limits::MESSAGE_BYTES)?;
        let prefix_length = length.min(super::HEAD_BYTES as u64);
        if let Some(prefix) = self.input.peek(HEAD_BYTES, prefix_length) {
            check_length(length, MessagePrefix::parse(prefix).limit())?;
        }

        let Some(payload) = self.input.peek(HEAD_BYTES, length) else { return Ok(None) };
        let message = decode_message(payload)?;
        self.input.consume(HEAD_BYTES, length);
        self.state = StreamPosition::after(&message);
        Ok(Some(StreamFrame::Message(message)))
    }

    /// Continues an entries frame. Saves `partial` for the next call if more input is needed.
    fn next_entries(
        &mut self,
        mut partial: PartialEntries,
    ) -> Result<Option<StreamFrame>, FrameError> {
        while partial.missing > 0 {
            let Some(length) = self.input.peek_u64(0) else { break };
            // The entries form one message, so the limit applies to their total size.
            let total_bytes = partial.bytes.saturating_add(length);
            check_length(total_bytes, limits::MESSAGE_BYTES)?;

            let Some(payload) = self.input.peek(LENGTH_BYTES, length) else { break };
            partial.entries.push(Entry::decode(payload)?);
            self.input.consume(LENGTH_BYTES, length);
            partial.bytes = total_bytes;
            partial.missing -= 1;
        }

        if partial.missing == 0
            && let Some(commit) = self.input.peek_u64(0)
        {
            self.input.0.advance(LENGTH_BYTES);
            return self.rebuild(partial.entries, commit).map(Some);
        }

        self.partial = Some(partial);
        Ok(None)
    }

    /// Reconstructs the full append from an entries frame, and advances the position.
    fn rebuild(&mut self, entries: Vec<Entry>, commit: u64) -> Result<StreamFrame, FrameError> {
        let StreamPosition { term, index } = self.state;
        // A wrapped index would refer to entries that were committed long ago.
        let end = index.checked_add(entries.len() as u64);
        self.state.index = end.ok_or(FrameError::IndexOverflow)?;

        Ok(StreamFrame::Message(Message {
            r#type: MessageType::MsgApp.into(),
            to: self.local,
            from: self.remote,
            term,
            log_term: term,
            index,
            entries,
            commit,
            ..Message::default()
        }))
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.input.0.capacity()
    }
}
