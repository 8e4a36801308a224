//! Checks, converts and counts the Raft messages between the consensus thread and the transport.

use prost::Message as _;
use quoin_api::rpc::is_append;
use quoin_api::{peer_extensions, raftpb};
use quoin_node::wire::{self, WireError};
use quoin_raft::Message;

use crate::inputs::QueuedInput;
use crate::lending::Errand;
use crate::member::NodeHandle;

/// Maximum proposal bytes per message forwarded to the leader. A larger proposal is sent alone.
const PROPOSALS_BYTES: usize = 1 << 20;

/// The reason why a peer's message was not queued.
#[derive(Debug)]
pub enum ReceiveError {
    /// The consensus thread's queue is full, or the member has stopped.
    QueueFull,
    /// No peer sends such a message.
    Malformed(WireError),
}

impl NodeHandle {
    /// Encodes outgoing messages for the transport.
    pub fn encode_messages(&self, messages: Vec<Message>) -> Vec<raftpb::Message> {
        let messages: Vec<_> = messages.into_iter().map(wire::encode).flat_map(split).collect();
        for message in messages.iter().filter(|message| is_append(message)) {
            self.metrics.appends.sent(self.id, message.encoded_len());
        }
        messages
    }

    /// Returns whether `peer` was removed from the cluster, so that its messages must be rejected.
    pub fn is_removed(&self, peer: u64) -> bool {
        self.peek().membership().is_removed(peer)
    }

    /// Passes a peer's message, whose entries take `bytes` of memory, to the node.
    ///
    /// # Errors
    /// Fails if the message is malformed or the queue is full.
    pub fn receive_message(
        &self,
        message: raftpb::Message,
        bytes: usize,
    ) -> Result<(), ReceiveError> {
        if is_append(&message) {
            self.metrics.appends.received(message.from, message.encoded_len());
        }

        let message = wire::decode(message).map_err(ReceiveError::Malformed)?;
        // If the node is free, this thread handles the message. Otherwise it is returned and
        // queued.
        let Some(Errand::Message(message)) = self.lender.try_run(Errand::Message(message)) else {
            return Ok(());
        };

        let permit = self.peer_queue_permit(bytes).ok_or(ReceiveError::QueueFull)?;
        self.input(QueuedInput::Message(message, permit)).map_err(|_| ReceiveError::QueueFull)
    }
}

/// Splits forwarded proposals into messages of about [`PROPOSALS_BYTES`], so that a heartbeat never
/// waits behind more than one such message. Proposals are independent, so splitting is safe.
fn split(message: raftpb::Message) -> Vec<raftpb::Message> {
    if !peer_extensions::is_proposal(&message) || message.entries.len() < 2 {
        return vec![message];
    }

    let entries = message.entries;
    let head = raftpb::Message { entries: Vec::new(), ..message };
    let mut parts: Vec<raftpb::Message> = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        bytes += entry.data.len();
        match parts.last_mut() {
            Some(last) if bytes <= PROPOSALS_BYTES => last.entries.push(entry),
            Some(_) | None => {
                bytes = entry.data.len();
                parts.push(raftpb::Message { entries: vec![entry], ..head.clone() });
            }
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use quoin_api::raftpb::{Entry, Message, MessageType};

    use super::*;

    /// A follower that forwards 64 MiB of proposals as one message delays its heartbeat responses
    /// until the whole message is sent.
    #[test]
    fn forwarded_proposals_are_split() {
        let sizes = [10, PROPOSALS_BYTES - 10, 1, 3 * PROPOSALS_BYTES, 5, 6];
        let entry = |size: &usize| Entry { data: vec![7; *size].into(), ..Entry::default() };
        let entries: Vec<Entry> = sizes.iter().map(entry).collect();
        let kind = MessageType::MsgProp.into();
        let message = Message { r#type: kind, to: 1, from: 2, entries, ..Message::default() };
        let parts = split(message.clone());
        let sent: Vec<Vec<usize>> = parts
            .iter()
            .map(|part| part.entries.iter().map(|entry| entry.data.len()).collect())
            .collect();
        let expected =
            [vec![10, PROPOSALS_BYTES - 10], vec![1], vec![3 * PROPOSALS_BYTES], vec![5, 6]];
        assert_eq!(sent, expected);
        assert!(parts.iter().all(|part| (part.to, part.from, part.r#type) == (1, 2, kind)));
        // Appends are never split.
        let append = Message { r#type: MessageType::MsgApp.into(), ..message };
        assert_eq!(split(append.clone()), [append]);
    }
}
