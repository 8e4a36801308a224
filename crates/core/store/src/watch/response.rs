//! Encodes watch responses: a per-watcher head, followed by the batch's already encoded events.

use prost::Message;
use prost::encoding::encoded_len_varint;
use quoin_api::etcdserverpb::{ResponseHeader, WatchResponse};
use quoin_api::varint::put_varint;

use super::queue::{EventsSize, StreamOutput, StreamQueue};

const HEADER: u8 = 0x0a;
const WATCH_ID: u8 = 0x10;
const FRAGMENT: u8 = 0x38;

/// The cancel reason for a watcher whose response exceeds the maximum message size.
pub(super) const TOO_LARGE: &str = "etcdserver: watch response is too large";

/// Encodes watch responses, and holds the header fields that are common to all of them.
#[derive(Debug)]
pub(super) struct ResponseEncoder {
    cluster_id: u64,
    member_id: u64,
    term: u64,
    /// The most recently encoded header, reused for all watchers of the same revision.
    last: EncodedHeader,
}

/// An encoded `ResponseHeader`, including its field tag and length.
#[derive(Debug, Default)]
struct EncodedHeader {
    revision: i64,
    /// Empty if no header is cached.
    bytes: Vec<u8>,
}

/// The fields of a watch response that precede its events.
#[derive(Clone, Copy, Debug)]
pub(super) struct WatchResponseHead {
    /// The revision in the response header.
    pub(super) revision: i64,
    pub(super) watch_id: i64,
    /// Whether the next response continues this one.
    pub(super) fragment: bool,
}

/// How revisions are grouped into responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Grouping {
    /// One response per revision, as etcd sends to current watchers. Clients rely on this: some
    /// read only the first event of a response, and some expect one response per write.
    EachRevision,
    /// As many revisions per response as fit. Used when a stream would otherwise get more responses
    /// at once than etcd would buffer for it.
    Burst,
    /// As many revisions per response as fit, for a lagging watcher. The watcher has no other
    /// events up to the revision `end`, so its last response has that in its header, as in etcd.
    CatchUp { end: i64 },
}

impl EncodedHeader {
    /// Returns whether this cache holds the encoded response header for `revision`.
    fn is_of(&self, revision: i64) -> bool {
        self.revision == revision && !self.bytes.is_empty()
    }
}

impl ResponseEncoder {
    pub(super) fn new(cluster_id: u64, member_id: u64) -> Self {
        Self { cluster_id, member_id, term: 0, last: EncodedHeader::default() }
    }

    /// Sets the Raft term for response headers, and discards the cached header with the old term.
    pub(super) fn set_term(&mut self, term: u64) {
        self.term = term;
        self.last = EncodedHeader::default();
    }

    pub(super) fn header(&self, revision: i64) -> ResponseHeader {
        let &Self { cluster_id, member_id, term, .. } = self;
        ResponseHeader { cluster_id, member_id, revision, raft_term: term }
    }

    /// Returns the encoded size of a response with this head and `events` bytes of events.
    pub(super) fn length(&self, head: WatchResponseHead, events: usize) -> usize {
        let fragment = if head.fragment { 2 } else { 0 };
        let header = if self.last.is_of(head.revision) {
            self.last.bytes.len()
        } else {
            let header = self.header(head.revision).encoded_len();
            1 + encoded_len_varint(header as u64) + header
        };
        header + number_len(head.watch_id as u64) + fragment + events
    }

    /// Returns the encoded header for `revision`, reusing the cached one if possible.
    fn encoded_header(&mut self, revision: i64) -> &[u8] {
        if !self.last.is_of(revision) {
            let header = self.header(revision);
            let bytes = &mut self.last.bytes;
            bytes.clear();
            bytes.push(HEADER);
            header.encode_length_delimited(bytes).expect("encoding into a Vec cannot fail");
            self.last.revision = revision;
        }
        &self.last.bytes
    }

    /// Queues a response whose encoded events `write` appends. Returns the number of unshared bytes
    /// added to the queue.
    pub(super) fn push_events(
        &mut self,
        queue: &mut StreamQueue,
        head: WatchResponseHead,
        size: EventsSize,
        write: impl FnOnce(&mut StreamOutput),
    ) -> usize {
        let message = EventsSize { bytes: self.length(head, size.bytes), ..size };
        // Only the head is encoded per watcher; the events are already encoded.
        queue.push(message, |out| {
            out.write(|out| self.put_head(head, out));
            write(out);
        })
    }

    /// Queues a response without events. Returns the number of bytes added to the queue.
    pub(super) fn push_control(
        &self,
        queue: &mut StreamQueue,
        revision: i64,
        body: WatchResponse,
    ) -> usize {
        let message = WatchResponse { header: Some(self.header(revision)), ..body };
        queue.push(EventsSize { bytes: message.encoded_len(), events: 0 }, |out| {
            out.write(|out| message.encode(out).expect("encoding into a Vec cannot fail"));
        })
    }

    /// Encodes the response fields that precede the events.
    fn put_head(&mut self, head: WatchResponseHead, out: &mut Vec<u8>) {
        // Write fields in field number order, as etcd does. `events` is field 11 and comes last, so
        // its bytes can be shared unchanged.
        out.extend_from_slice(self.encoded_header(head.revision));
        put_number(out, WATCH_ID, head.watch_id as u64);
        if head.fragment {
            out.extend_from_slice(&[FRAGMENT, 1]);
        }
    }
}

/// Returns the encoded size of a protobuf varint field with a one-byte tag. Protobuf omits 0.
fn number_len(number: u64) -> usize {
    if number == 0 { 0 } else { 1 + encoded_len_varint(number) }
}

/// Appends a protobuf varint field, unless it has the default value 0.
fn put_number(out: &mut Vec<u8>, tag: u8, number: u64) {
    if number != 0 {
        out.push(tag);
        put_varint(out, number);
    }
}
