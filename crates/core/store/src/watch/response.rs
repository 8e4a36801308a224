//! Writing responses: the head of each by hand, its events as the batch has them.

use prost::Message;
use prost::encoding::encoded_len_varint;
use quoin_api::etcdserverpb::{ResponseHeader, WatchResponse};
use quoin_api::varint::put_varint;

use super::queue::{EventsSize, Output, Queue};

const HEADER: u8 = 0x0a;
const WATCH_ID: u8 = 0x10;
const FRAGMENT: u8 = 0x38;

/// Why a watcher is cancelled whose response would be larger.
pub(super) const TOO_LARGE: &str = "etcdserver: watch response is too large";

/// What all headers share.
#[derive(Debug)]
pub(super) struct ResponseEncoder {
    cluster_id: u64,
    member_id: u64,
    term: u64,
    /// The header that was written last. All watchers of an event have the same.
    last: EncodedHeader,
}

/// The header of a revision, with its tag and its length.
#[derive(Debug, Default)]
struct EncodedHeader {
    revision: i64,
    /// Empty if there is none.
    bytes: Vec<u8>,
}

/// A response with events.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResponseHead {
    /// The revision in the header.
    pub(super) revision: i64,
    pub(super) watch_id: i64,
    /// More of the revision follows in the next response.
    pub(super) fragment: bool,
}

/// Which revisions share a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Grouping {
    /// None. Clients count on that while they keep up, as etcd sends it so: some take only the
    /// first event of a response, and some wait for as many responses as they write.
    EachRevision,
    /// As many as fit: the stream is due more responses at once than etcd would queue for it.
    Burst,
    /// The same for an unsynced watcher, whose headers have the newest revision.
    CatchUp { newest: i64 },
}

impl EncodedHeader {
    fn is_of(&self, revision: i64) -> bool {
        self.revision == revision && !self.bytes.is_empty()
    }
}

impl ResponseEncoder {
    pub(super) fn new(cluster_id: u64, member_id: u64) -> Self {
        Self { cluster_id, member_id, term: 0, last: EncodedHeader::default() }
    }

    pub(super) fn set_term(&mut self, term: u64) {
        self.term = term;
        self.last = EncodedHeader::default();
    }

    pub(super) fn header(&self, revision: i64) -> ResponseHeader {
        let &Self { cluster_id, member_id, term, .. } = self;
        ResponseHeader { cluster_id, member_id, revision, raft_term: term }
    }

    /// The length of a response with this head and with events of some bytes.
    pub(super) fn length(&self, head: ResponseHead, events: usize) -> usize {
        let fragment = if head.fragment { 2 } else { 0 };
        let header = if self.last.is_of(head.revision) {
            self.last.bytes.len()
        } else {
            let header = self.header(head.revision).encoded_len();
            1 + encoded_len_varint(header as u64) + header
        };
        // The length comes before the message, so it must be known before anything is written.
        header + number_len(head.watch_id as u64) + fragment + events
    }

    /// The encoded header of a revision.
    fn encoded_header(&mut self, revision: i64) -> &[u8] {
        if !self.last.is_of(revision) {
            let header = self.header(revision);
            let bytes = &mut self.last.bytes;
            bytes.clear();
            bytes.push(HEADER);
            header.encode_length_delimited(bytes).expect("a vector grows");
            self.last.revision = revision;
        }
        &self.last.bytes
    }

    /// Queues a response with events, which `write` writes. Returns the bytes that it takes on this
    /// stream alone.
    pub(super) fn push_events(
        &mut self,
        queue: &mut Queue,
        head: ResponseHead,
        size: EventsSize,
        write: impl FnOnce(&mut Output),
    ) -> usize {
        let message = EventsSize { bytes: self.length(head, size.bytes), ..size };
        // The head differs for each watcher, the events do not: only the head is encoded again.
        queue.push(message, |out| {
            out.write(|out| self.put_head(head, out));
            write(out);
        })
    }

    /// Queues a response without events. Returns the bytes it takes there.
    pub(super) fn push_control(
        &self,
        queue: &mut Queue,
        revision: i64,
        body: WatchResponse,
    ) -> usize {
        let message = WatchResponse { header: Some(self.header(revision)), ..body };
        queue.push(EventsSize { bytes: message.encoded_len(), events: 0 }, |out| {
            out.write(|out| message.encode(out).expect("the buffer grows"));
        })
    }

    /// Writes what comes before the events.
    fn put_head(&mut self, head: ResponseHead, out: &mut Vec<u8>) {
        // The fields come in the order of their numbers, as etcd writes them. The events have
        // number 11 and so come last, and can be shared as they are.
        out.extend_from_slice(self.encoded_header(head.revision));
        put_number(out, WATCH_ID, head.watch_id as u64);
        if head.fragment {
            out.extend_from_slice(&[FRAGMENT, 1]);
        }
    }
}

fn number_len(number: u64) -> usize {
    if number == 0 { 0 } else { 1 + encoded_len_varint(number) }
}

fn put_number(out: &mut Vec<u8>, tag: u8, number: u64) {
    if number != 0 {
        out.push(tag);
        put_varint(out, number);
    }
}
