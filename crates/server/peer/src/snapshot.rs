//! Snapshot uploads: a single POST whose body is the Raft message followed by the entire state.
//!
//! | body | bytes |
//! |---|---|
//! | message | u64 length (big endian), MsgSnap |
//! | state | the remainder of the body |
//!
//! | request | meaning |
//! |---|---|
//! | `POST /raft/snapshot` | the state is a database, as in etcd |
//! | `GET /raft/state-transfer` | returns the offer of a quoin, or 503 while it is busy |
//! | `POST /raft/state-transfer` | the state is a stream that matches the offer |
//!
//! Both sides stream the database one chunk at a time. The producer must not stall for
//! [`limits::IO_DEADLINE`], or the receiver aborts the transfer.

mod offer;
mod sender;

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::Stream;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use quoin_api::raftpb::Message;
use tokio::time::timeout;

use super::codec::{FrameError, MessageDecoder};
use super::limits;
use super::traffic::PeerTraffic;

pub(super) use offer::request_offer;
pub(super) use sender::send;

/// A member's response to a leader that asks which form of snapshot it accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotOffer {
    /// The member accepts a state transfer. The store interprets the bytes as its parameters.
    Transfer(Bytes),
    /// The member accepts only a database, as etcd does.
    DatabaseOnly,
    /// The member is starting, or busy with another snapshot. Ask again later, because a database
    /// would replace the data that it has kept from an interrupted transfer.
    Unavailable,
    /// The member has not responded. Ask again later, as above.
    Unreachable,
}

/// The encoding of the state in a snapshot upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotForm {
    /// etcd's bbolt database, which every member accepts.
    Database,
    /// quoin's state transfer, for a member that has offered to accept it.
    Transfer,
}

impl SnapshotForm {
    /// Each form has its own path, so that a member rejects a form that it does not know.
    fn path(self) -> &'static str {
        match self {
            Self::Database => PATH,
            Self::Transfer => TRANSFER_PATH,
        }
    }
}

/// The database of an outgoing snapshot, as a stream of chunks.
pub type SnapshotSource = Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>;

/// Path of database uploads.
pub(super) const PATH: &str = "/raft/snapshot";
/// Path of the offers and uploads of state transfers.
pub(super) const TRANSFER_PATH: &str = "/raft/state-transfer";

/// Returns the last log index that a snapshot message covers.
pub(super) fn index(header: &Message) -> u64 {
    let metadata = header.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
    metadata.map_or(0, |metadata| metadata.index)
}

/// The streamed database of an incoming snapshot.
pub struct SnapshotBody {
    form: SnapshotForm,
    /// The start of the database, if it arrived in the same chunk as the Raft message.
    first: Option<Bytes>,
    rest: Incoming,
    traffic: Option<Arc<PeerTraffic>>,
}

/// An error in reading the message at the start of a snapshot upload.
#[derive(Debug, thiserror::Error)]
pub(super) enum HeaderError {
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Read(#[from] io::Error),
    #[error("the sender {0:x} is not a member of this cluster")]
    UnknownSender(u64),
}

impl SnapshotBody {
    /// Reads the Raft message that precedes the database. The message can be large, so this fails
    /// as soon as its first bytes name a sender for which `is_unknown_sender` is true.
    pub(super) async fn open(
        form: SnapshotForm,
        mut rest: Incoming,
        is_unknown_sender: impl Fn(u64) -> bool,
    ) -> Result<(Message, Self), HeaderError> {
        let mut decoder = MessageDecoder::with_limit(limits::SNAPSHOT_MESSAGE_BYTES);
        loop {
            if let Some(head) = decoder.head()
                && head.from != 0
                && is_unknown_sender(head.from)
            {
                return Err(HeaderError::UnknownSender(head.from));
            }

            if let Some(message) = decoder.next_message()? {
                // Any bytes buffered after the message are the start of the database.
                let first = Some(decoder.into_rest()).filter(|bytes| !bytes.is_empty());
                return Ok((message, Self { form, first, rest, traffic: None }));
            }

            let Some(chunk) = next_chunk(&mut rest).await? else {
                return Err(HeaderError::Read(io::ErrorKind::UnexpectedEof.into()));
            };
            decoder.push(&chunk);
        }
    }

    /// Counts the database bytes in the sender's `traffic` as they are read.
    pub(super) fn counted_by(self, traffic: Option<Arc<PeerTraffic>>) -> Self {
        Self { traffic, ..self }
    }

    /// Returns the encoding of the body.
    pub fn form(&self) -> SnapshotForm {
        self.form
    }

    /// Returns the next chunk of the database, or `None` at its end. An error means that the
    /// database is incomplete.
    pub async fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        let chunk = match self.first.take() {
            Some(bytes) => Some(bytes),
            None => next_chunk(&mut self.rest).await?,
        };

        if let (Some(bytes), Some(traffic)) = (&chunk, &self.traffic) {
            traffic.received(bytes.len() as u64);
        }
        Ok(chunk)
    }
}

/// Returns the next chunk of a request body, with the same read timeout as a stream.
pub(super) async fn next_chunk(body: &mut Incoming) -> io::Result<Option<Bytes>> {
    loop {
        let Ok(next) = timeout(limits::IO_DEADLINE, body.frame()).await else {
            let text = format!("read deadline of {:?} exceeded", limits::IO_DEADLINE);
            return Err(io::Error::new(io::ErrorKind::TimedOut, text));
        };
        let Some(frame) = next else { return Ok(None) };
        let frame = frame.map_err(io::Error::other)?;

        // Skip trailers.
        if let Ok(bytes) = frame.into_data() {
            return Ok(Some(bytes));
        }
    }
}
