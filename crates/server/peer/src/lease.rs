//! Lease requests forwarded between members: `POST /leases` renews a lease, and `POST
//! /leases/internal` returns its time to live.
//!
//! Status codes and messages match etcd: 404 if the lease does not exist, 408 if the leader timed
//! out, and 400 or 500 if the member is not the leader. Both etcd and quoin retry on any status
//! except 200 and 404.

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
pub(super) use client::LeaseForwarder;
pub(super) use server::respond;

/// Path of renewal requests.
pub(super) const RENEW_PATH: &str = "/leases";
/// Path of time-to-live requests.
pub(super) const TIME_PATH: &str = "/leases/internal";

/// Content type of lease requests and responses.
const PROTOBUF: &str = "application/protobuf";

/// A lease request that only the leader can serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseRequest {
    /// Renews the lease with this ID, restoring its full TTL.
    Renew(i64),
    /// Queries a lease's remaining TTL and, optionally, its attached keys.
    Time {
        /// The lease ID.
        id: i64,
        /// Whether to return the attached keys.
        keys: bool,
    },
}

/// The reason why a member could not serve a forwarded lease request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseRejection {
    /// The member is not the leader.
    #[error("not a primary lessor")]
    NotPrimary,
    /// The request timed out on the member.
    #[error("waiting for node to catch up its applied index has timed out")]
    Timeout,
    /// The request failed for another reason.
    #[error("{0}")]
    Failed(String),
}

impl LeaseRequest {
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
            let request = LeaseKeepAliveRequest::decode(body).ok()?;
            return Some(Self::Renew(request.id));
        }

        let request = LeaseInternalRequest::decode(body).ok()?;
        let LeaseTimeToLiveRequest { id, keys } = request.lease_time_to_live_request?;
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

    fn encode_response(self, response: LeaseTimeToLiveResponse) -> Vec<u8> {
        match self {
            Self::Renew(id) => {
                LeaseKeepAliveResponse { header: None, id, ttl: response.ttl }.encode_to_vec()
            }
            Self::Time { .. } => {
                let header = Some(ResponseHeader::default());
                let response = Some(LeaseTimeToLiveResponse { header, ..response });
                LeaseInternalResponse { lease_time_to_live_response: response }.encode_to_vec()
            }
        }
    }

    fn decode_response(self, body: Bytes) -> Option<LeaseTimeToLiveResponse> {
        let response = match self {
            Self::Renew(_) => {
                let LeaseKeepAliveResponse { id, ttl, .. } =
                    LeaseKeepAliveResponse::decode(body).ok()?;
                LeaseTimeToLiveResponse { id, ttl, granted_ttl: ttl, ..Default::default() }
            }
            Self::Time { .. } => {
                LeaseInternalResponse::decode(body).ok()?.lease_time_to_live_response?
            }
        };

        // Reject a response for another lease, which could make an expiring lease appear renewed.
        (response.id == self.id()).then_some(response)
    }
}
