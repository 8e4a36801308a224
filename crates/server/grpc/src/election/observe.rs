//! Following the leaders of an election: one response for each value that one announces.
//!
//! A value that is written twice is sent twice. A compaction that overtakes the stream leaves out
//! the values before it, but never the last one.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, stream};
use quoin_api::etcdserverpb::{ResponseHeader, WatchResponse};
use quoin_api::mvccpb::KeyValue;
use quoin_api::mvccpb::event::EventType;
use quoin_api::v3electionpb::{LeaderRequest, LeaderResponse};
use tonic::Status;

use crate::own_client::OwnClient;
use crate::watch::{Changes, Followed};
use crate::{Caller, Reply, Services, claim};

/// Follows the leaders until the client has enough. If it requires that there is a leader of the
/// members, the stream ends soon after that is lost.
pub(crate) fn observe(
    services: &Arc<Services>,
    request: LeaderRequest,
    caller: Caller,
    requires_leader: bool,
) -> impl Stream<Item = Reply<LeaderResponse>> + Send + use<> {
    let observer = Observer {
        client: OwnClient::new(services, caller),
        requires_leader,
        name: request.name,
        following: Following::Nobody,
        sent: 0,
        waiting: VecDeque::new(),
    };
    stream::unfold(Some(observer), |observer| async {
        let mut observer = observer?;
        let next = observer.next().await;
        let is_open = next.is_ok();
        Some((next, is_open.then_some(observer)))
    })
}

struct Observer {
    client: OwnClient,
    requires_leader: bool,
    name: Bytes,
    following: Following,
    /// The revision of the last value that was sent.
    sent: i64,
    /// Responses that come from one message of changes.
    waiting: VecDeque<LeaderResponse>,
}

/// What the observer waits for.
enum Following {
    /// Nothing: it has to look who leads.
    Nobody,
    /// The first key of an election without a leader.
    Election(Changes),
    /// What happens to the key of the leader.
    Leader(Changes),
}

impl Observer {
    async fn next(&mut self) -> Reply<LeaderResponse> {
        loop {
            if let Some(next) = self.waiting.pop_front() {
                return Ok(next);
            }
            match &mut self.following {
                Following::Nobody => self.look().await?,
                Following::Election(changes) => {
                    let response = changes.next().await?;
                    self.elected(response)?;
                }
                Following::Leader(changes) => {
                    let response = changes.next().await?;
                    self.announced(response)?;
                }
            }
        }
    }

    /// Looks who leads now, and follows that one or waits for one.
    async fn look(&mut self) -> Reply<()> {
        let prefix = claim::prefix_of(&self.name);
        let found = self.client.range(claim::oldest(&prefix)).await?;
        let revision = found.header.map_or(0, |header| header.revision);
        if let Some(kv) = found.kvs.into_iter().next() {
            return self.lead(found.header, kv, revision);
        }
        let changes = self.changes(&prefix, &claim::end_of(&prefix), revision)?;
        self.following = Following::Election(changes);
        Ok(())
    }

    /// Sends what a leader announces, and follows it from behind a revision on.
    fn lead(&mut self, header: Option<ResponseHeader>, kv: KeyValue, revision: i64) -> Reply<()> {
        self.following = Following::Leader(self.changes(&kv.key, &[], revision)?);
        self.send(header, kv);
        Ok(())
    }

    fn send(&mut self, header: Option<ResponseHeader>, kv: KeyValue) {
        // Only after a compaction the same value is found again. The value of the next leader may
        // well be older.
        if kv.mod_revision != self.sent {
            self.sent = kv.mod_revision;
            self.waiting.push_back(LeaderResponse { header, kv: Some(kv) });
        }
    }

    fn changes(&self, key: &[u8], end: &[u8], after: i64) -> Reply<Changes> {
        let followed = Followed { key, end, from: after + 1, deletions: false };
        self.client.follow(&[followed], self.requires_leader)
    }

    /// Somebody may have begun to lead.
    fn elected(&mut self, response: WatchResponse) -> Reply<()> {
        if self.has_ended(&response)? {
            return Ok(());
        }
        let puts = response.events.into_iter().filter(|event| event.r#type() == EventType::Put);
        // Later events are found again from behind this revision on.
        if let Some(kv) = puts.filter_map(|event| event.kv).next() {
            let revision = kv.mod_revision;
            let header = response.header.map(|header| ResponseHeader { revision, ..header });
            self.lead(header, kv, revision)?;
        }
        Ok(())
    }

    /// The leader may have announced something, or gone.
    fn announced(&mut self, response: WatchResponse) -> Reply<()> {
        if self.has_ended(&response)? {
            return Ok(());
        }
        for event in response.events {
            match event.r#type() {
                EventType::Put => {
                    event.kv.into_iter().for_each(|kv| self.send(response.header, kv))
                }
                EventType::Delete => {
                    self.following = Following::Nobody;
                    break;
                }
            }
        }
        Ok(())
    }

    /// Returns whether there will be no more changes, because a compaction was faster.
    fn has_ended(&mut self, response: &WatchResponse) -> Reply<bool> {
        if response.compact_revision != 0 {
            self.following = Following::Nobody;
            return Ok(true);
        }
        if response.canceled {
            return Err(Status::unknown(response.cancel_reason.clone()));
        }
        Ok(false)
    }
}
