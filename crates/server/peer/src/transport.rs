//! The transport's public API, which manages the set of peers.
//!
//! The methods can be called from any thread. Background tasks run on the runtime in which the
//! transport was created. Sending takes only a read lock to look up the peer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use quoin_api::etcdserverpb::LeaseTimeToLiveResponse;
use quoin_api::history::HistoryId;
use quoin_api::raftpb::Message;
use quoin_log::record;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::codec::StreamKind;
use super::dialer::Dialer;
use super::headers::{IdentityError, LocalIdentity};
use super::inbound::Inbound;
use super::lease::{LeaseCallError, LeaseRequest};
use super::link::PeerLink;
use super::routes::{Remote, Routes};
use super::shared::TransportContext;
use super::snapshot::{self, SnapshotForm, SnapshotOffer, SnapshotSource};
use super::traffic::{FollowerStats, PeerReport};
use super::urls::UrlError;
use super::writer::StreamBody;
use super::{TransportOptions, codec, id_text, limits};

/// Sends Raft messages to this member's peers and handles their requests.
pub struct Transport {
    pub(super) shared: Arc<TransportContext>,
    pub(super) snapshots_received: Semaphore,
    peers: RwLock<PeerTable>,
}

/// All possible message destinations: members and [`Remote`]s.
#[derive(Default)]
struct PeerTable {
    members: BTreeMap<u64, Arc<Routes>>,
    remotes: BTreeMap<u64, Arc<Remote>>,
    stopped: bool,
}

impl Transport {
    /// Creates a transport with no peers. Must be called within the Tokio runtime that will run its
    /// tasks.
    pub fn new(
        options: TransportOptions,
        inbound: Arc<dyn Inbound>,
    ) -> Result<Arc<Self>, IdentityError> {
        let identity = LocalIdentity::new(&options)?;
        let shared = TransportContext {
            stream_bytes: options.stream_bytes.into(),
            options,
            identity,
            inbound,
            runtime: Handle::current(),
            warnings: quoin_log::RepeatFilter::default(),
        };
        Ok(Arc::new(Self {
            shared: Arc::new(shared),
            snapshots_received: Semaphore::new(limits::SNAPSHOTS_RECEIVED),
            peers: RwLock::default(),
        }))
    }

    /// Changes [`TransportOptions::stream_bytes`], also for the existing queues.
    pub fn set_stream_bytes(&self, bytes: usize) {
        self.shared.stream_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Adds a peer and starts connecting to it. Does nothing if the peer already exists.
    pub fn add_peer(&self, id: u64, urls: &[String]) -> Result<(), UrlError> {
        // Validate the URLs before changing any state.
        let link = PeerLink::new(Arc::clone(&self.shared), id, urls)?;

        let mut peers = self.peers.write();
        if peers.stopped || peers.members.contains_key(&id) {
            return Ok(());
        }
        // The peer may have been tracked as a remote until now.
        peers.remotes.remove(&id);
        peers.members.insert(id, Arc::new(Routes::start(link)));
        // Release the lock before logging, because the consensus thread needs it to send.
        drop(peers);

        self.shared.log(&record!(
            Info, "added remote peer",
            "local-member-id" => id_text(self.shared.options.node_id),
            "remote-peer-id" => id_text(id),
            "remote-peer-urls" => urls,
        ));
        Ok(())
    }

    /// Removes a peer and closes all connections to it.
    pub fn remove_peer(&self, id: u64) {
        let mut peers = self.peers.write();
        peers.remotes.remove(&id);
        let removed = peers.members.remove(&id);
        drop(peers);

        let Some(routes) = removed else { return };
        routes.stop();
        self.shared.log(&record!(
            Info, "removed remote peer",
            "local-member-id" => id_text(self.shared.options.node_id),
            "removed-remote-peer-id" => id_text(id),
        ));
    }

    /// Replaces a peer's URLs if they have changed. Open connections are kept.
    pub fn update_peer(&self, id: u64, urls: &[String]) -> Result<(), UrlError> {
        let Some(link) = self.link(id) else { return Ok(()) };
        let has_changed = link.update(urls)?;
        if !has_changed {
            return Ok(());
        }

        self.shared.log(&record!(
            Info, "updated remote peer",
            "local-member-id" => id_text(self.shared.options.node_id),
            "updated-remote-peer-id" => id_text(id),
            "updated-remote-peer-urls" => urls,
        ));
        Ok(())
    }

    /// Records the URLs of a sender that is not a known member, so that Raft can respond to it. At
    /// most [`limits::REMOTES`] are kept, because any host that reaches the listener can trigger
    /// this.
    pub fn add_remote(&self, id: u64, urls: &[String]) -> Result<(), UrlError> {
        let link = PeerLink::new(Arc::clone(&self.shared), id, urls)?;

        let mut peers = self.peers.write();
        let is_known = peers.members.contains_key(&id) || peers.remotes.contains_key(&id);
        let is_local = id == self.shared.options.node_id;
        let is_full = peers.remotes.len() >= limits::REMOTES;
        if peers.stopped || is_known || is_local || is_full {
            return Ok(());
        }
        peers.remotes.insert(id, Arc::new(Remote::start(link)));
        drop(peers);

        self.shared.log(&record!(
            Info, "added new remote peer",
            "local-member-id" => id_text(self.shared.options.node_id),
            "remote-peer-id" => id_text(id),
            "remote-peer-urls" => urls,
        ));
        Ok(())
    }

    /// Sends each message to its `to` member. Never blocks: if a queue is full, the message is
    /// dropped and the peer is reported unreachable.
    pub fn send(&self, messages: Vec<Message>) {
        for message in messages {
            let to = message.to;
            // Raft uses ID 0 for a message that has no recipient.
            if to == 0 {
                continue;
            }

            if let Some(routes) = self.peer(to) {
                routes.send(message);
            } else if let Some(remote) = self.remote(to) {
                remote.send(message);
            } else {
                // Not a warning: the peer may have been removed after Raft produced the message.
                self.shared.log(&record!(
                    Debug, "ignored message send request; unknown remote peer target",
                    "type" => codec::type_name(&message),
                    "unknown-target-peer-id" => id_text(to),
                ));
            }
        }
    }

    /// Asks member `to` which form of snapshot it accepts.
    pub async fn snapshot_offer(&self, to: u64) -> SnapshotOffer {
        match self.peer(to).map(|routes| Arc::clone(&routes.link)) {
            Some(link) => snapshot::request_offer(link).await,
            None => SnapshotOffer::Unavailable,
        }
    }

    /// Sends the snapshot message `header`, followed by `database`. The result is reported through
    /// [`Inbound::snapshot_status`]. At most [`limits::SNAPSHOTS_SENT`] can be in flight per peer.
    pub fn send_snapshot(
        &self,
        to: u64,
        header: Message,
        form: SnapshotForm,
        database: SnapshotSource,
    ) {
        match self.peer(to) {
            Some(routes) => routes.send_snapshot(header, form, database),
            None => self.shared.inbound.snapshot_status(to, false),
        }
    }

    /// Forwards a lease request to member `to`. Returns `None` if the lease does not exist.
    pub async fn forward_lease_request(
        &self,
        to: u64,
        request: LeaseRequest,
    ) -> Result<Option<LeaseTimeToLiveResponse>, LeaseCallError> {
        let routes = self.peer(to).ok_or(LeaseCallError::Unknown)?;
        routes.lease_forwarder.call(&routes.link, request).await
    }

    /// Returns the dialer used for peer connections.
    pub fn dialer(&self) -> &Dialer {
        &self.shared.options.dialer
    }

    /// Returns when peer `id` became reachable, or `None` if it is unreachable or unknown.
    pub fn active_since(&self, id: u64) -> Option<Instant> {
        self.peer(id)?.link.active_since()
    }

    /// Returns the sustained round-trip time to peer `id`, which is zero until it is measured.
    pub fn round_trip(&self, id: u64) -> Duration {
        self.peer(id).map_or(Duration::ZERO, |routes| routes.link.round_trip())
    }

    /// Returns whether messages can currently reach peer `id`.
    pub fn is_open(&self, id: u64) -> bool {
        self.peer(id).is_some_and(|routes| routes.is_open())
    }

    /// Returns whether peer `id` accepts the messages in [`quoin_api::peer_extensions`]. False
    /// until it has been connected.
    pub fn has_extensions(&self, id: u64) -> bool {
        self.peer(id).is_some_and(|routes| routes.link.has_extensions())
    }

    /// Returns the IDs of all peers, in ascending order.
    pub fn peers(&self) -> Vec<u64> {
        self.peers.read().members.keys().copied().collect()
    }

    /// Returns the status and traffic counters of every peer.
    pub fn reports(&self) -> Vec<PeerReport> {
        self.peers.read().members.values().map(|routes| routes.link.report()).collect()
    }

    /// Returns the append latency statistics of every peer.
    pub fn follower_stats(&self) -> Vec<(u64, FollowerStats)> {
        let members = &self.peers.read().members;
        members.iter().map(|(id, routes)| (*id, routes.link.follower_stats())).collect()
    }

    /// Closes all connections. Later calls that add peers are ignored.
    pub fn stop(&self) {
        let mut peers = self.peers.write();
        peers.stopped = true;
        let members = std::mem::take(&mut peers.members);
        let remotes = std::mem::take(&mut peers.remotes);
        drop(peers);

        drop(remotes);
        for routes in members.values() {
            routes.stop();
        }
    }

    /// Returns whether `id` is a peer. Remotes do not count.
    pub(super) fn is_peer(&self, id: u64) -> bool {
        self.peers.read().members.contains_key(&id)
    }

    /// Attaches a stream that `peer` requested. Returns `None` if the peer is unknown.
    pub(super) fn attach(
        &self,
        peer: u64,
        kind: StreamKind,
        history: HistoryId,
    ) -> Option<StreamBody> {
        Some(self.peer(peer)?.attach(kind, history))
    }

    /// Returns the link of the peer or remote `id`, if there is one.
    pub(super) fn link(&self, id: u64) -> Option<Arc<PeerLink>> {
        if let Some(routes) = self.peer(id) {
            return Some(Arc::clone(&routes.link));
        }

        let remote = self.remote(id)?;
        Some(Arc::clone(&remote.link))
    }

    fn peer(&self, id: u64) -> Option<Arc<Routes>> {
        self.peers.read().members.get(&id).cloned()
    }

    fn remote(&self, id: u64) -> Option<Arc<Remote>> {
        self.peers.read().remotes.get(&id).cloned()
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.stop();
    }
}
