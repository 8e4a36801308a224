//! An internal watch stream, for handlers that wait for keys to change.
//!
//! A handler must read the keys as its caller before it watches them.

use std::future::poll_fn;
use std::sync::Arc;

use bytes::{Buf as _, BytesMut};
use prost::Message as _;
use quoin_api::etcdserverpb::watch_create_request::FilterType;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use tonic::Status;

use super::shard::{StreamId, WatchShard};
use crate::Reply;
use crate::clients::ClientRecord;
use crate::framing::{PREFIX_BYTES, message_bytes};

/// An internal watch stream, closed on drop.
#[derive(Debug)]
pub(crate) struct InternalWatch {
    shard: Arc<WatchShard>,
    id: StreamId,
    /// Response bytes that have not been decoded yet.
    buffered: BytesMut,
}

/// A key or range to watch, and the revision to start from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WatchTarget<'a> {
    pub(crate) key: &'a [u8],
    /// The range end; empty to watch a single key.
    pub(crate) end: &'a [u8],
    pub(crate) from: i64,
    /// Whether to report only deletions.
    pub(crate) deletions_only: bool,
}

impl InternalWatch {
    /// Opens a stream with one watcher per element of `targets`. If `requires_leader` is set, the
    /// stream fails soon after the member loses its leader. A watcher is canceled once `user` may
    /// not read its keys. The watchers are listed as those of `client`.
    pub(crate) fn open(
        shard: &Arc<WatchShard>,
        user: Option<&str>,
        client: Option<Arc<ClientRecord>>,
        targets: &[WatchTarget<'_>],
        requires_leader: bool,
    ) -> Reply<Self> {
        let id = shard.open(requires_leader, false, client)?;
        let changes = Self { shard: Arc::clone(shard), id, buffered: BytesMut::new() };

        for WatchTarget { key, end, from, deletions_only } in targets {
            let filters = if *deletions_only { vec![FilterType::Noput.into()] } else { Vec::new() };
            let create = WatchCreateRequest {
                key: key.to_vec().into(),
                range_end: end.to_vec().into(),
                start_revision: *from,
                filters,
                ..WatchCreateRequest::default()
            };
            let request_union = Some(RequestUnion::CreateRequest(create));
            changes.shard.request(id, user, WatchRequest { request_union });
        }
        Ok(changes)
    }

    /// Returns the next watch response, or the status that closed the stream.
    pub(crate) async fn next(&mut self) -> Reply<WatchResponse> {
        loop {
            let complete =
                message_bytes(&self.buffered).filter(|bytes| *bytes <= self.buffered.len());
            if let Some(bytes) = complete {
                let mut message = self.buffered.split_to(bytes);
                message.advance(PREFIX_BYTES);
                let decoded = WatchResponse::decode(message.freeze());
                return decoded.map_err(|error| Status::internal(error.to_string()));
            }

            let next = poll_fn(|context| self.shard.poll_responses(self.id, context)).await?;
            self.buffered.extend_from_slice(&next);
        }
    }
}

impl Drop for InternalWatch {
    fn drop(&mut self) {
        self.shard.close(self.id);
    }
}
