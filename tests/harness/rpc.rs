//! Constructors for gRPC clients, and a minimal HTTP GET helper.

use std::time::Duration;

use quoin_api::etcdserverpb::kv_client::KvClient;
use quoin_api::etcdserverpb::lease_client::LeaseClient;
use quoin_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quoin_api::v3electionpb::election_client::ElectionClient;
use quoin_api::v3lockpb::lock_client::LockClient;
use tonic::transport::{Channel, Endpoint};

/// Client of the KV service.
pub type Kv = KvClient<Channel>;

/// Client of the Maintenance service.
pub type Maintenance = MaintenanceClient<Channel>;

/// Client of the Lease service.
pub type Lease = LeaseClient<Channel>;

/// Client of the Lock service.
pub type Lock = LockClient<Channel>;

/// Client of the Election service.
pub type Election = ElectionClient<Channel>;

/// Maximum message size of the KV client, in both directions.
const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// Returns a channel that connects lazily, reconnects after failures, and limits each RPC to
/// `timeout`.
///
/// # Panics
/// If `url` is invalid.
pub fn channel(url: &str, timeout: Duration) -> Channel {
    let endpoint = Endpoint::from_shared(url.to_owned()).expect("a client URL");
    endpoint.connect_timeout(timeout).timeout(timeout).connect_lazy()
}

/// Creates a KV client with raised message size limits.
pub fn kv(channel: Channel) -> Kv {
    KvClient::new(channel)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

/// Creates a Maintenance client.
pub fn maintenance(channel: Channel) -> Maintenance {
    MaintenanceClient::new(channel)
}

/// Creates a Lease client.
pub fn lease(channel: Channel) -> Lease {
    LeaseClient::new(channel)
}

/// Creates a Lock client.
pub fn lock(channel: Channel) -> Lock {
    LockClient::new(channel)
}

/// Creates an Election client.
pub fn election(channel: Channel) -> Election {
    ElectionClient::new(channel)
}

/// Returns a channel without a timeout, for long-lived streams.
///
/// # Panics
/// If `url` is invalid.
pub fn streams(url: &str) -> Channel {
    Endpoint::from_shared(url.to_owned()).expect("a client URL").connect_lazy()
}

/// Sends an HTTP/1.1 GET request and returns the status code and body.
///
/// # Panics
/// If the request fails.
pub fn http_get(url: &str, path: &str) -> (u16, String) {
    let response = crate::http::get(url, path);
    (response.head.status, response.text())
}
