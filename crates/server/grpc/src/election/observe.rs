//! The `Observe` RPC: sends one response for each value proclaimed by an election's leader.
//!
//! A value that is written twice is sent twice. If a compaction overtakes the stream, earlier
//! values are skipped, but never the latest one.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, stream};
use quoin_api::etcdserverpb::{ResponseHeader, WatchResponse};
use quoin_api::mvccpb::KeyValue;
use quoin_api::mvccpb::event::EventType;
use quoin_api::v3electionpb::{LeaderRequest, LeaderResponse};
use tonic::Status;

use crate::local_client::LocalClient;
use crate::watch::{InternalWatch, WatchTarget};
use crate::{Caller, Reply, Services, ownership};

/// Streams the leaders' values until the client cancels. If `requires_leader` is set, the stream
/// fails soon after this member loses its Raft leader.
pub(crate) fn observe(
    services: &Arc<Services>,
    request: LeaderRequest,
    caller: Caller,
    requires_leader: bool,
) -> impl Stream<Item = Reply<LeaderResponse>> + Send + use<> {
    let observer = ElectionObserver {
        client: LocalClient::new(services, caller),
        requires_leader,
        name: request.name,
        state: ObserverState::Idle,
        sent: 0,
        queued: VecDeque::new(),
    };

    stream::unfold(Some(observer), |observer| async {
        let mut observer = observer?;
        let next = observer.next().await;
        let rest = if next.is_ok() { Some(observer) } else { None };
        Some((next, rest))
    })
}

struct ElectionObserver {
    client: LocalClient,
    requires_leader: bool,
    name: Bytes,
    state: ObserverState,
    /// The mod revision of the last value sent.
    sent: i64,
    /// Responses waiting to be sent. One watch response can produce several.
    queued: VecDeque<LeaderResponse>,
}

/// The watch that the observer currently has open.
enum ObserverState {
    /// No watch is open. The observer must first read the current leader.
    Idle,
    /// The election has no leader. Watches the prefix for the first key.
    Election(InternalWatch),
    /// Watches the current leader's key.
    Leader(InternalWatch),
}

impl ElectionObserver {
    async fn next(&mut self) -> Reply<LeaderResponse> {
        loop {
            if let Some(next) = self.queued.pop_front() {
                return Ok(next);
            }

            match &mut self.state {
                ObserverState::Idle => self.find_leader().await?,
                ObserverState::Election(changes) => {
                    let response = changes.next().await?;
                    self.on_election_events(response)?;
                }
                ObserverState::Leader(changes) => {
                    let response = changes.next().await?;
                    self.on_leader_events(response)?;
                }
            }
        }
    }

    /// Reads the current leader and watches its key, or watches for a candidate if there is no
    /// leader.
    async fn find_leader(&mut self) -> Reply<()> {
        let prefix = ownership::prefix_of(&self.name);
        let found = self.client.range(ownership::oldest(&prefix)).await?;
        let revision = found.header.map_or(0, |header| header.revision);
        if let Some(kv) = found.kvs.into_iter().next() {
            return self.follow_leader(found.header, kv, revision);
        }

        let changes = self.changes(&prefix, &ownership::range_end_of(&prefix), revision)?;
        self.state = ObserverState::Election(changes);
        Ok(())
    }

    /// Queues the leader's value and watches its key for changes after `revision`.
    fn follow_leader(
        &mut self,
        header: Option<ResponseHeader>,
        kv: KeyValue,
        revision: i64,
    ) -> Reply<()> {
        self.state = ObserverState::Leader(self.changes(&kv.key, &[], revision)?);
        self.send(header, kv);
        Ok(())
    }

    fn send(&mut self, header: Option<ResponseHeader>, kv: KeyValue) {
        // Skip a value that was read again after a compaction. Compare for equality, because the
        // next leader's value may have a lower revision.
        if kv.mod_revision != self.sent {
            self.sent = kv.mod_revision;
            self.queued.push_back(LeaderResponse { header, kv: Some(kv) });
        }
    }

    /// Opens a watch on the range for the events after revision `after`.
    fn changes(&self, key: &[u8], end: &[u8], after: i64) -> Reply<InternalWatch> {
        let followed = WatchTarget { key, end, from: after + 1, deletions_only: false };
        self.client.watch(&[followed], self.requires_leader)
    }

    /// Handles events on an election without a leader. The first key created becomes the leader.
    fn on_election_events(&mut self, response: WatchResponse) -> Reply<()> {
        if self.handle_cancellation(&response)? {
            return Ok(());
        }

        let puts = response.events.into_iter().filter(|event| event.r#type() == EventType::Put);
        // Later events can be dropped, because the new watch resumes after this revision.
        if let Some(kv) = puts.filter_map(|event| event.kv).next() {
            let revision = kv.mod_revision;
            let header = response.header.map(|header| ResponseHeader { revision, ..header });
            self.follow_leader(header, kv, revision)?;
        }
        Ok(())
    }

    /// Handles events on the leader's key: a new value, or the key's deletion.
    fn on_leader_events(&mut self, response: WatchResponse) -> Reply<()> {
        if self.handle_cancellation(&response)? {
            return Ok(());
        }

        for event in response.events {
            match event.r#type() {
                EventType::Put => {
                    if let Some(kv) = event.kv {
                        self.send(response.header, kv);
                    }
                }
                EventType::Delete => {
                    self.state = ObserverState::Idle;
                    break;
                }
            }
        }
        Ok(())
    }

    /// Returns whether a compaction canceled the watch, and if so resets the observer to read the
    /// leader again. Fails on any other cancellation.
    fn handle_cancellation(&mut self, response: &WatchResponse) -> Reply<bool> {
        if response.compact_revision != 0 {
            self.state = ObserverState::Idle;
            return Ok(true);
        }
        if response.canceled {
            return Err(Status::unknown(response.cancel_reason.clone()));
        }
        Ok(false)
    }
}
