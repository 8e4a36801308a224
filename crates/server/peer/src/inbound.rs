//! The callbacks through which the transport delivers messages to, and queries, the local member.
//!
//! See `lease` and `snapshot` for the wire formats of those requests.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::{Request, Response};
use quoin_api::etcdserverpb::LeaseTimeToLiveResponse;
use quoin_api::raftpb::Message;

use super::lease::{LeaseRejection, LeaseRequest};
use super::snapshot::{SnapshotBody, SnapshotOffer};

/// A boxed, `Send` and `'static` future.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The reason why the member did not accept a peer's message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageRejected {
    /// The incoming message queue is full, so the message is dropped. Raft tolerates lost messages.
    #[error("receiving buffer is full")]
    QueueFull,
    /// The member failed to process the message.
    #[error("{0}")]
    Failed(String),
}

/// Callbacks from the transport to the local member. No method may block.
pub trait Inbound: Send + Sync + 'static {
    /// Delivers a Raft message. The transport has checked that it is addressed to this member and
    /// that its sender has not been removed.
    fn message(&self, message: Message) -> Result<(), MessageRejected>;

    /// Delivers a snapshot message and its database. The sender gets a success response when the
    /// future completes, so the snapshot must be durable by then.
    fn snapshot(&self, header: Message, body: SnapshotBody) -> BoxFuture<Result<(), String>>;

    /// Returns the response to a leader that asks which form of snapshot this member accepts.
    fn snapshot_offer(&self) -> SnapshotOffer;

    /// Reports that messages to `peer` were probably lost.
    fn unreachable(&self, peer: u64);

    /// Reports that a stream from `peer` broke and that its addresses refuse connections.
    fn peer_down(&self, peer: u64);

    /// Reports whether sending a snapshot to `peer` succeeded.
    fn snapshot_status(&self, peer: u64, ok: bool);

    /// Returns whether `peer` is known to have been removed from the cluster.
    fn is_removed(&self, peer: u64) -> bool;

    /// Returns whether `peer` is a member, or has been confirmed as one by another member. Raft may
    /// know further members, whose addition is in its log but not yet applied.
    fn is_known(&self, peer: u64) -> bool;

    /// Reports an unknown sender, so that the member can look up whether it belongs to the cluster.
    fn unknown_sender(&self, peer: u64);

    /// Reports that `peer` considers this member removed from the cluster.
    fn removed_by(&self, peer: u64);

    /// Reports that a request of an unknown sender, or of another history, was rejected. `url` is
    /// its sender's peer URL.
    fn dialed_by_stranger(&self, _url: &str) {}

    /// Reports that `peer` has responded to a dial with another history.
    fn peer_has_other_history(&self, _peer: u64) {}

    /// Returns the JSON array for the `/members` response.
    fn members(&self) -> String;

    /// Returns the JSON object for the `/version` response.
    fn versions(&self) -> String;

    /// Handles a forwarded lease request. Returns `None` if the lease does not exist. For a
    /// renewal, only the response's TTL is used.
    fn lease(
        &self,
        _request: LeaseRequest,
    ) -> BoxFuture<Result<Option<LeaseTimeToLiveResponse>, LeaseRejection>> {
        Box::pin(async { Err(LeaseRejection::NotPrimary) })
    }

    /// Reports the smoothed round-trip time of the probes to a peer.
    fn round_trip(&self, _peer: u64, _time: Duration) {}

    /// Handles a request for a path that the transport does not serve. Returns `None` if the path
    /// is unknown.
    fn request(&self, _request: Request<Incoming>) -> BoxFuture<Option<Response<String>>> {
        Box::pin(async { None })
    }
}
