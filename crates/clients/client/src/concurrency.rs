//! Distributed locks and elections, using the same key layout as other etcd clients.
//!
//! Each participant holds a [`Session`], a lease that is kept alive, and puts the key
//! `<name>/<lease ID>`. The key with the lowest create revision holds the lock or leadership. Every
//! other participant waits for the key just before its own to be deleted. If a client dies, its
//! lease expires and its key is deleted.
//!
//! This module runs on the client and does not use the server's Lock and Election services.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::mvccpb::event::EventType;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::call::backoff;
use crate::kv::revision;
use crate::{Client, Condition, Error, Watch, prefix_end};

/// A lease that is kept alive until this value is dropped.
///
/// After a drop, the lease and its keys remain until the TTL expires. [`Self::end`] revokes it.
#[derive(Debug)]
pub struct Session {
    client: Client,
    lease: i64,
    renewals: JoinHandle<()>,
    /// Carries no values, and closes when `renewals` exits, even by a panic.
    renewing: watch::Receiver<()>,
}

/// An acquired lock or leadership: the session's key is the oldest under the name.
#[derive(Clone, Debug)]
pub struct Owned {
    /// The range response that contains the session's key.
    pub found: pb::RangeResponse,
    /// The store revision at which the key was observed to be the oldest.
    pub revision: i64,
}

impl Client {
    /// Grants a lease and keeps it alive. `ttl` is rounded up to seconds, and the server may raise
    /// it to its minimum.
    ///
    /// Unlike one from [`Session::begin`], this session continues while the cluster elects a
    /// leader. It is lost if the lease is revoked, or if no renewal succeeds within the TTL.
    pub async fn session(&self, ttl: Duration) -> Result<Session, Error> {
        if ttl.is_zero() {
            return Err(Error::invalid_argument("the TTL of a session must not be zero"));
        }
        // The server rejects a TTL that is too large.
        let ttl_s = i64::try_from(ttl.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX);
        Session::begin(&self.waiting_for_leader(), ttl_s).await
    }
}

impl Session {
    /// Grants a lease with a TTL of `ttl` seconds and starts keeping it alive.
    pub async fn begin(client: &Client, ttl: i64) -> Result<Self, Error> {
        let request = pb::LeaseGrantRequest { ttl, id: 0 };
        let sent = Instant::now();
        let granted = client.lease_grant(request).await?;
        let mut keep_alive = client.keep_granted_alive(&granted, sent);
        let (running, renewing) = watch::channel(());
        let renewals = tokio::spawn(async move {
            while keep_alive.next().await.is_some() {}
            drop(running);
        });
        Ok(Self { client: client.clone(), lease: granted.id, renewals, renewing })
    }

    /// Returns the ID of the lease.
    pub fn lease(&self) -> i64 {
        self.lease
    }

    /// Waits until the lease can no longer be kept alive. A revocation is noticed at the next
    /// renewal, within a third of the TTL. Cancel safe, and returns at once if called again.
    pub async fn lost(&mut self) {
        self.renewals_stopped().await;
    }

    pub(crate) async fn renewals_stopped(&self) {
        self.renewing.clone().changed().await.ok();
    }

    /// Revokes the lease, which deletes the session's keys.
    pub async fn end(self) -> Result<(), Error> {
        self.client.lease_revoke(self.lease).await.map(drop)
    }

    /// Acquires the lock or leadership `name`: creates the session's key with `value` unless it
    /// exists, then waits until it is the oldest key under `name`.
    ///
    /// If this fails or is canceled, the key remains until the session ends. [`Client::lock`] and
    /// [`Client::election`] remove it.
    pub async fn own(&self, name: &[u8], value: Bytes) -> Result<Owned, Error> {
        let prefix = prefix(name);
        let key = Bytes::from([&prefix, format!("{:x}", self.lease).as_bytes()].concat());
        let client = &self.client;
        let created = self.enqueue(&key, value).await?;

        let mut has_waited = false;
        loop {
            let before = pb::RangeRequest {
                max_create_revision: created.saturating_sub(1),
                sort_order: SortOrder::Descend.into(),
                ..oldest(&prefix)
            };
            let before = through_outages(|| client.range(before.clone())).await?;
            let Some(pair) = before.kvs.into_iter().next() else { break };
            has_waited = true;
            deletion(client, pair.key, revision(before.header)).await?;
        }
        let own = pb::RangeRequest { key, ..pb::RangeRequest::default() };
        let found = through_outages(|| client.range(own.clone())).await?;
        // The lease may have expired during the wait.
        if found.kvs.is_empty() {
            return Err(Error::Server(EtcdError::SessionExpired));
        }
        let revision = if has_waited { revision(found.header) } else { created };
        Ok(Owned { found, revision })
    }

    /// Creates `key` unless it exists, and returns its create revision. That is safe to repeat, so
    /// a lost response does not cost the place in the queue.
    async fn enqueue(&self, key: &Bytes, value: Bytes) -> Result<i64, Error> {
        let put =
            pb::PutRequest { key: key.clone(), value, lease: self.lease, ..Default::default() };
        let get = pb::RangeRequest { key: key.clone(), ..Default::default() };
        let request = pb::TxnRequest {
            compare: vec![Condition::create_revision_is(key, 0).0],
            success: vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }],
            failure: vec![pb::RequestOp { request: Some(Request::RequestRange(get)) }],
        };
        let response = through_outages(|| self.client.txn(request.clone())).await?;

        let existing = match response.responses.first().and_then(|op| op.response.as_ref()) {
            Some(Response::ResponseRange(found)) => found.kvs.first(),
            Some(_) | None => None,
        };
        Ok(existing.map_or(revision(response.header), |pair| pair.create_revision))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.renewals.abort();
    }
}

/// Repeats an idempotent call. Like a watch, it waits for as long as the cluster is unavailable.
async fn through_outages<T, F>(call: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    loop {
        match call().await {
            Err(error) if error.is_outage() => backoff().await,
            result => return result,
        }
    }
}

/// Waits until `key` is deleted after the revision `after`, or that revision is compacted.
pub(crate) async fn deletion(client: &Client, key: Bytes, after: i64) -> Result<(), Error> {
    let request = pb::WatchCreateRequest {
        key,
        start_revision: after.saturating_add(1),
        filters: vec![pb::watch_create_request::FilterType::Noput.into()],
        ..pb::WatchCreateRequest::default()
    };
    first_event(client, request).await
}

/// Waits for the first event of a watch. Also returns if the start revision was compacted.
async fn first_event(client: &Client, request: pb::WatchCreateRequest) -> Result<(), Error> {
    let mut watch = client.watcher().watch(request).await;
    while let Some(update) = watch.next().await {
        match update.error {
            // The caller reads the current state again.
            Some(Error::Server(EtcdError::Compacted)) => return Ok(()),
            Some(error) => return Err(error),
            None if !update.response.events.is_empty() => return Ok(()),
            None => {}
        }
    }
    Ok(())
}

/// Observes an election: its successive leaders and the values that they proclaim.
#[derive(Debug)]
pub struct Leaders {
    client: Client,
    prefix: Bytes,
    /// The watch on the current leader's key, or `None` if no leader is known.
    watch: Option<Watch>,
    waiting: VecDeque<pb::RangeResponse>,
    /// Whether a read has succeeded. Until then, an outage may be a wrong endpoint.
    has_read: bool,
}

impl Client {
    /// Returns an observer of the election `name`.
    pub fn leaders(&self, name: &[u8]) -> Leaders {
        let (client, prefix) = (self.clone(), prefix(name));
        Leaders { client, prefix, watch: None, waiting: VecDeque::new(), has_read: false }
    }
}

impl Leaders {
    /// Waits for a new leader or a newly proclaimed value, and returns the leader's key as a range
    /// response.
    pub async fn next(&mut self) -> Result<pb::RangeResponse, Error> {
        loop {
            if let Some(next) = self.waiting.pop_front() {
                return Ok(next);
            }
            let Some(watch) = &mut self.watch else {
                self.find_leader().await?;
                continue;
            };
            let Some(update) = watch.next().await else {
                self.watch = None;
                continue;
            };
            match update.error {
                Some(Error::Server(EtcdError::Compacted)) => self.watch = None,
                Some(error) => return Err(error),
                None => self.queue_events(update.response),
            }
        }
    }

    /// Reads the current leader and watches its key. If there is no leader, waits for a candidate.
    async fn find_leader(&mut self) -> Result<(), Error> {
        let found = match self.has_read {
            true => through_outages(|| self.client.range(oldest(&self.prefix))).await?,
            false => self.client.range(oldest(&self.prefix)).await?,
        };
        self.has_read = true;

        let start_revision = revision(found.header).saturating_add(1);
        let Some(pair) = found.kvs.first() else {
            let request = pb::WatchCreateRequest {
                key: self.prefix.clone(),
                range_end: prefix_end(&self.prefix),
                start_revision,
                filters: vec![pb::watch_create_request::FilterType::Nodelete.into()],
                ..pb::WatchCreateRequest::default()
            };
            return first_event(&self.client, request).await;
        };

        let key = pair.key.clone();
        let request = pb::WatchCreateRequest { key, start_revision, ..Default::default() };
        self.watch = Some(self.client.watcher().watch(request).await);
        // As in etcd's client, clear `count` and `more`.
        self.waiting.push_back(pb::RangeResponse { count: 0, more: false, ..found });
        Ok(())
    }

    fn queue_events(&mut self, response: pb::WatchResponse) {
        for event in response.events {
            if event.r#type() == EventType::Delete {
                self.watch = None;
                return;
            }
            let kvs = event.kv.into_iter().collect();
            let header = response.header;
            self.waiting.push_back(pb::RangeResponse { header, kvs, ..Default::default() });
        }
    }
}

/// Returns `<name>/`, the prefix of every participant's key.
pub(crate) fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Builds a request for the key with the lowest create revision under `prefix`.
pub(crate) fn oldest(prefix: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..pb::RangeRequest::default()
    }
}
