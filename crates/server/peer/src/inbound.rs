//! What the transport asks of the member that it works for, and tells it.
//!
//! Not here: how questions and snapshots travel (`lease`, `snapshot`).

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::{Request, Response};
use quoin_api::etcdserverpb::LeaseTimeToLiveResponse;
use quoin_api::raftpb::Message;

use super::lease::{LeaseQuestion, LeaseRefusal};
use super::snapshot::SnapshotBody;

/// A future that owns everything it needs.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Why a message from a peer was not taken.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    /// The queue of incoming messages is full; the sender will try again.
    #[error("receiving buffer is full")]
    QueueFull,
    /// The member cannot take messages.
    #[error("{0}")]
    Failed(String),
}

/// What the transport calls upwards. No method may block.
pub trait Inbound: Send + Sync + 'static {
    /// Takes a message from a peer. It is addressed to this member, and its sender was not
    /// removed.
    fn message(&self, message: Message) -> Result<(), Rejected>;

    /// Takes a snapshot: the message, and the database behind it. The sender hears of success
    /// only after the future has finished, so the snapshot must be durable by then.
    fn snapshot(&self, header: Message, body: SnapshotBody) -> BoxFuture<Result<(), String>>;

    /// Hears that messages to a peer were probably lost.
    fn unreachable(&self, peer: u64);

    /// Hears how sending a snapshot to a peer ended.
    fn snapshot_status(&self, peer: u64, ok: bool);

    /// Reports whether a member is certainly removed from the cluster.
    fn is_removed(&self, peer: u64) -> bool;

    /// Reports whether a sender is a member, or one has confirmed it. Consensus may know of more
    /// members than this, those that its log adds.
    fn is_known(&self, peer: u64) -> bool;

    /// Hears of a sender that is not known: whether it is a member is to be found out.
    fn unknown_sender(&self, peer: u64);

    /// Hears that, according to a peer, this member was removed from the cluster.
    fn removed_by(&self, peer: u64);

    /// Returns the members as the JSON array that `/members` answers.
    fn members(&self) -> String;

    /// Returns the versions as the JSON object that `/version` answers.
    fn versions(&self) -> String;

    /// Answers a question about a lease, with nothing if there is no such lease. Of the answer to a
    /// renewal only the time to live counts.
    fn lease(
        &self,
        _question: LeaseQuestion,
    ) -> BoxFuture<Result<Option<LeaseTimeToLiveResponse>, LeaseRefusal>> {
        Box::pin(async { Err(LeaseRefusal::NotPrimary) })
    }

    /// Hears how long a probe of a peer took, smoothed.
    fn round_trip(&self, _peer: u64, _time: Duration) {}

    /// Answers a request for a path that is not the transport's, if the member knows it.
    fn request(&self, _request: Request<Incoming>) -> BoxFuture<Option<Response<String>>> {
        Box::pin(async { None })
    }
}
