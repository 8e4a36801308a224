//! The changes of keys, for handlers that wait for one: a watch stream that no client sees.
//!
//! Not here: whether the client may know these keys. Whoever follows them has read them first.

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

/// A stream of its own, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Changes {
    shard: Arc<Shard>,
    id: StreamId,
    /// What has come of the next message.
    arrived: BytesMut,
}

/// Which keys are followed, and from which revision on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Followed<'a> {
    pub(crate) key: &'a [u8],
    /// Empty for a single key.
    pub(crate) end: &'a [u8],
    pub(crate) from: i64,
    /// Only deletions count.
    pub(crate) deletions: bool,
}

impl Changes {
    /// Follows each of these. If a leader is required, the stream ends soon after that is lost.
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

    /// Returns the next response, or why there will be none.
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
