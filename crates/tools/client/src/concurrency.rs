//! Locks and elections among clients, with the keys that all clients of etcd use.
//!
//! Whoever takes part has a [`Session`]: a lease that is kept alive. It puts a key with the lease's
//! ID below the name of the lock or election. The oldest key there owns the lock, or leads, and the
//! others wait until the one right before theirs is gone. When a client dies, its lease ends and
//! with it its key.
//!
//! Not here: the services of the server that do the same for clients without leases.

use std::collections::VecDeque;

use bytes::Bytes;
use quoin_api::error::Error as Known;
use quoin_api::etcdserverpb as pb;
use quoin_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quoin_api::mvccpb::event::EventType;
use tokio::task::JoinHandle;

use crate::{Client, Error, Watch, prefix_end};

/// A lease that is kept alive for as long as this value lives.
#[derive(Debug)]
pub struct Session {
    client: Client,
    lease: i64,
    renewals: JoinHandle<()>,
}

/// A key that is the oldest below its name.
#[derive(Clone, Debug)]
pub struct Owned {
    /// The key, as it was read.
    pub found: pb::RangeResponse,
    /// The revision of the store when it was seen to be the oldest.
    pub revision: i64,
}

impl Session {
    /// Makes a lease that lives for some seconds after its last renewal.
    pub async fn begin(client: &Client, ttl: i64) -> Result<Self, Error> {
        let request = pb::LeaseGrantRequest { ttl, id: 0 };
        let lease = client.lease_grant(request).await?.id;
        let mut keep_alive = client.lease_keep_alive(lease);
        let renewals = tokio::spawn(async move { while keep_alive.next().await.is_some() {} });
        Ok(Self { client: client.clone(), lease, renewals })
    }

    /// Returns the ID of the lease.
    pub fn lease(&self) -> i64 {
        self.lease
    }

    /// Waits until the lease is lost.
    pub async fn lost(&mut self) {
        // A task that panicked renews nothing either.
        (&mut self.renewals).await.ok();
    }

    /// Ends the lease, and with it the keys of the session.
    pub async fn end(self) -> Result<(), Error> {
        self.client.lease_revoke(self.lease).await.map(drop)
    }

    /// Takes part under a name, and waits until its key is the oldest there.
    pub async fn own(&self, name: &[u8], value: Bytes) -> Result<Owned, Error> {
        let prefix = prefix(name);
        let key = Bytes::from([&prefix, format!("{:x}", self.lease).as_bytes()].concat());
        let (lease, client) = (self.lease, &self.client);
        let put = pb::PutRequest { key: key.clone(), value, lease, ..pb::PutRequest::default() };
        let created = revision(client.put(put).await?.header);
        let mut has_waited = false;
        loop {
            let before = pb::RangeRequest {
                max_create_revision: created.saturating_sub(1),
                sort_order: SortOrder::Descend.into(),
                ..oldest(&prefix)
            };
            let before = client.range(before).await?;
            let Some(pair) = before.kvs.into_iter().next() else { break };
            has_waited = true;
            let request = pb::WatchCreateRequest {
                key: pair.key,
                start_revision: revision(before.header).saturating_add(1),
                filters: vec![pb::watch_create_request::FilterType::Noput.into()],
                ..pb::WatchCreateRequest::default()
            };
            first_event(client, request).await?;
        }
        let own = pb::RangeRequest { key, ..pb::RangeRequest::default() };
        let found = client.range(own).await?;
        // The lease may have ended while others were in front.
        if found.kvs.is_empty() {
            return Err(Error::Server(Known::SessionExpired));
        }
        let revision = if has_waited { revision(found.header) } else { created };
        Ok(Owned { found, revision })
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.renewals.abort();
    }
}

/// Waits for the first event of a watch, or until its history is gone.
async fn first_event(client: &Client, request: pb::WatchCreateRequest) -> Result<(), Error> {
    let mut watch = client.watcher().watch(request).await;
    while let Some(update) = watch.next().await {
        match update.error {
            // What is there now, the next look says.
            Some(Error::Server(Known::Compacted)) => return Ok(()),
            Some(error) => return Err(error),
            None if !update.response.events.is_empty() => return Ok(()),
            None => {}
        }
    }
    Ok(())
}

/// Follows who leads an election, and what each leader announces.
#[derive(Debug)]
pub struct Leaders {
    client: Client,
    prefix: Bytes,
    /// What happens to the key of the leader; none if nobody is known to lead.
    watch: Option<Watch>,
    waiting: VecDeque<pb::RangeResponse>,
}

impl Client {
    /// Follows the leaders of an election.
    pub fn leaders(&self, name: &[u8]) -> Leaders {
        let (client, prefix) = (self.clone(), prefix(name));
        Leaders { client, prefix, watch: None, waiting: VecDeque::new() }
    }
}

impl Leaders {
    /// Waits until somebody leads who was not returned yet, or announces another value, and returns
    /// the key as the answer to a read.
    pub async fn next(&mut self) -> Result<pb::RangeResponse, Error> {
        loop {
            if let Some(next) = self.waiting.pop_front() {
                return Ok(next);
            }
            let Some(watch) = &mut self.watch else {
                self.look().await?;
                continue;
            };
            let Some(update) = watch.next().await else {
                self.watch = None;
                continue;
            };
            match update.error {
                Some(Error::Server(Known::Compacted)) => self.watch = None,
                Some(error) => return Err(error),
                None => self.announced(update.response),
            }
        }
    }

    /// Looks who leads, and waits for somebody if nobody does.
    async fn look(&mut self) -> Result<(), Error> {
        let found = self.client.range(oldest(&self.prefix)).await?;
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
        // etcd's own client returns what it has found without the counts of a read.
        self.waiting.push_back(pb::RangeResponse { count: 0, more: false, ..found });
        Ok(())
    }

    fn announced(&mut self, response: pb::WatchResponse) {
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

fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// What stands before the lease in each key below a name.
fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Asks for the oldest key with a prefix.
fn oldest(prefix: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..pb::RangeRequest::default()
    }
}
