//! Database snapshots: one POST whose body is the message and the whole database behind it.
//!
//! | body | bytes |
//! |---|---|
//! | message | u64 length (big endian), MsgSnap |
//! | database | the rest, to the end of the body |
//!
//! Neither end keeps more of the database in memory than one chunk. Whoever produces the chunks
//! must not pause for [`limits::IO_DEADLINE`]: the receiver gives up then.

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
use super::traffic::Traffic;

pub(super) use sender::send;

/// The database of a snapshot to send, in chunks.
pub type SnapshotSource = Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>;

/// The path that takes snapshots.
pub(super) const PATH: &str = "/raft/snapshot";

/// Returns the last index that a snapshot covers.
pub(super) fn index(header: &Message) -> u64 {
    let metadata = header.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
    metadata.map_or(0, |metadata| metadata.index)
}

/// The database of a snapshot that is being received.
pub struct SnapshotBody {
    first: Option<Bytes>,
    rest: Incoming,
    traffic: Option<Arc<Traffic>>,
}

/// Why the head of a snapshot could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum HeaderError {
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Read(#[from] io::Error),
    #[error("the sender {0:x} is no member of this cluster")]
    Stranger(u64),
}

impl SnapshotBody {
    /// Reads the message in front of the database, which may be long, and so only if its sender is
    /// no unknown sender.
    pub(super) async fn open(
        mut rest: Incoming,
        is_stranger: impl Fn(u64) -> bool,
    ) -> Result<(Message, Self), HeaderError> {
        let mut decoder = MessageDecoder::with_limit(limits::SNAPSHOT_MESSAGE_BYTES);
        loop {
            if let Some(head) = decoder.head()
                && head.from != 0
                && is_stranger(head.from)
            {
                return Err(HeaderError::Stranger(head.from));
            }
            if let Some(message) = decoder.next_message()? {
                // What arrived together with the end of the message is the beginning of the
                // database.
                let first = Some(decoder.into_rest()).filter(|bytes| !bytes.is_empty());
                return Ok((message, Self { first, rest, traffic: None }));
            }
            let chunk = next_chunk(&mut rest).await?;
            decoder.push(&chunk.ok_or(io::ErrorKind::UnexpectedEof).map_err(io::Error::from)?);
        }
    }

    /// Counts the bytes as received from the sender.
    pub(super) fn counted_by(self, traffic: Option<Arc<Traffic>>) -> Self {
        Self { traffic, ..self }
    }

    /// Returns the next bytes of the database, or none at its end. An error means that the
    /// database is not complete.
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

/// Returns the next bytes of a request, which may not take longer than a read on a stream.
pub(super) async fn next_chunk(body: &mut Incoming) -> io::Result<Option<Bytes>> {
    loop {
        let frame = timeout(limits::IO_DEADLINE, body.frame()).await.map_err(|_| {
            let text = format!("read deadline of {:?} exceeded", limits::IO_DEADLINE);
            io::Error::new(io::ErrorKind::TimedOut, text)
        })?;
        match frame {
            None => return Ok(None),
            Some(Err(error)) => return Err(io::Error::other(error)),
            Some(Ok(frame)) => {
                // Trailers are no part of the database.
                if let Ok(bytes) = frame.into_data() {
                    return Ok(Some(bytes));
                }
            }
        }
    }
}
