//! An internal watch stream, for handlers that wait for keys to change.
//!
//! No permissions are checked here. A handler must read the keys as its caller before it watches
//! them.

use std::future::poll_fn;
use std::sync::Arc;

use bytes::{Buf as _, BytesMut};
use prost::Message as _;
use quoin_api::etcdserverpb::watch_create_request::FilterType;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use tonic::Status;

use super::shard::{Shard, StreamId};
use crate::Reply;
use crate::framing::{PREFIX_BYTES, message_bytes};

/// An internal watch stream, closed on drop.
#[derive(Debug)]
pub(crate) struct Changes {
    shard: Arc<Shard>,
    id: StreamId,
    /// Response bytes that have not been decoded yet.
    arrived: BytesMut,
}

/// A key or range to watch, and the revision to start from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Followed<'a> {
    pub(crate) key: &'a [u8],
    /// The range end; empty to watch a single key.
    pub(crate) end: &'a [u8],
    pub(crate) from: i64,
    /// Whether to report only deletions.
    pub(crate) deletions: bool,
}

impl Changes {
    /// Opens a stream with one watcher per element of `followed`. If `requires_leader` is set, the
    /// stream fails soon after the member loses its leader.
    pub(crate) fn of(
        shard: &Arc<Shard>,
        followed: &[Followed<'_>],
        requires_leader: bool,
    ) -> Reply<Self> {
        let id = shard.open(requires_leader)?;
        let changes = Self { shard: Arc::clone(shard), id, arrived: BytesMut::new() };
        for Followed { key, end, from, deletions } in followed {
            let noput = deletions.then_some(FilterType::Noput.into());
            let create = WatchCreateRequest {
                key: key.to_vec().into(),
                range_end: end.to_vec().into(),
                start_revision: *from,
                filters: noput.into_iter().collect(),
                ..WatchCreateRequest::default()
            };
            let request_union = Some(RequestUnion::CreateRequest(create));
            changes.shard.request(id, WatchRequest { request_union });
        }
        Ok(changes)
    }

    /// Returns the next watch response, or the status that closed the stream.
    pub(crate) async fn next(&mut self) -> Reply<WatchResponse> {
        loop {
            let whole = message_bytes(&self.arrived).filter(|bytes| *bytes <= self.arrived.len());
            if let Some(bytes) = whole {
                let mut message = self.arrived.split_to(bytes);
                message.advance(PREFIX_BYTES);
                let decoded = WatchResponse::decode(message.freeze());
                return decoded.map_err(|error| Status::internal(error.to_string()));
            }
            let next = poll_fn(|context| self.shard.poll_responses(self.id, context)).await?;
            self.arrived.extend_from_slice(&next);
        }
    }
}

impl Drop for Changes {
    fn drop(&mut self) {
        self.shard.close(self.id);
    }
}
