//! Questions about leases from member to member: `POST /leases` renews one, `POST /leases/internal`
//! asks for its time.
//!
//! Codes and texts are etcd's: 404 for a lease that does not exist, 408 if the leader could not
//! answer in time, 400 or 500 if the member asked does not lead. A Go member asks again after
//! everything but 200 and 404, and so do we.

mod client;
mod server;

use hyper::body::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    ResponseHeader,
};
use quoin_api::leasepb::{LeaseInternalRequest, LeaseInternalResponse};

pub use client::LeaseCallError;
pub(super) use client::LeaseCalls;
pub(super) use server::respond;

/// Where a renewal is asked for.
pub(super) const RENEW_PATH: &str = "/leases";
/// Where the time of a lease is asked for.
pub(super) const TIME_PATH: &str = "/leases/internal";

/// The content type of both.
const PROTOBUF: &str = "application/protobuf";

/// A question about a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseQuestion {
    /// Give this lease all of its time to live again.
    Renew(i64),
    /// What is left of a lease, and which keys end with it?
    Time {
        /// The lease.
        id: i64,
        /// Whether its keys are wanted.
        keys: bool,
    },
}

/// Why a member did not answer a question about a lease.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseRefusal {
    /// It does not lead.
    #[error("not a primary lessor")]
    NotPrimary,
    /// It could not answer in time.
    #[error("waiting for node to catch up its applied index has timed out")]
    Timeout,
    /// It cannot answer.
    #[error("{0}")]
    Failed(String),
}

impl LeaseQuestion {
    fn id(self) -> i64 {
        match self {
            Self::Renew(id) | Self::Time { id, .. } => id,
        }
    }

    fn path(self) -> &'static str {
        match self {
            Self::Renew(_) => RENEW_PATH,
            Self::Time { .. } => TIME_PATH,
        }
    }

    fn decode(path: &str, body: Bytes) -> Option<Self> {
        if path == RENEW_PATH {
            return LeaseKeepAliveRequest::decode(body).ok().map(|request| Self::Renew(request.id));
        }
        let request = LeaseInternalRequest::decode(body).ok()?.lease_time_to_live_request?;
        let LeaseTimeToLiveRequest { id, keys } = request;
        Some(Self::Time { id, keys })
    }

    fn encode(self) -> Vec<u8> {
        match self {
            Self::Renew(id) => LeaseKeepAliveRequest { id }.encode_to_vec(),
            Self::Time { id, keys } => {
                let lease_time_to_live_request = Some(LeaseTimeToLiveRequest { id, keys });
                LeaseInternalRequest { lease_time_to_live_request }.encode_to_vec()
            }
        }
    }

    fn encode_answer(self, answer: LeaseTimeToLiveResponse) -> Vec<u8> {
        match self {
            Self::Renew(id) => {
                LeaseKeepAliveResponse { header: None, id, ttl: answer.ttl }.encode_to_vec()
            }
            Self::Time { .. } => {
                let header = Some(ResponseHeader::default());
                let answer = Some(LeaseTimeToLiveResponse { header, ..answer });
                LeaseInternalResponse { lease_time_to_live_response: answer }.encode_to_vec()
            }
        }
    }

    fn decode_answer(self, body: Bytes) -> Option<LeaseTimeToLiveResponse> {
        let answer = match self {
            Self::Renew(_) => {
                let LeaseKeepAliveResponse { id, ttl, .. } =
                    LeaseKeepAliveResponse::decode(body).ok()?;
                LeaseTimeToLiveResponse { id, ttl, granted_ttl: ttl, ..Default::default() }
            }
            Self::Time { .. } => {
                LeaseInternalResponse::decode(body).ok()?.lease_time_to_live_response?
            }
        };
        // An answer about another lease would prolong one that ends.
        (answer.id == self.id()).then_some(answer)
    }
}
