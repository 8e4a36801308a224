//! The checks that every RPC passes before its request is read: a withdrawal from service, the
//! learner rule, the client's API version, and the leader that the client may require.
//!
//! The KV pipeline additionally rejects linearizable ranges on a learner.

use std::time::Duration;

use http::HeaderMap;
use http_body_util::BodyExt as _;
use hyper::body::Body as HttpBody;
use quoin_api::error::Error;
use quoin_api::rpc::{Rpc, WITHDRAWN_MESSAGE};
use quoin_runtime::NodeHandle;
use tonic::Status;

use super::compression::Encoding;

#[cfg(test)]
mod tests;

/// The per-RPC options parsed from the request headers.
#[derive(Clone, Copy, Debug)]
pub(super) struct RpcOptions {
    /// The timeout from the `grpc-timeout` header.
    pub(super) deadline: Option<Duration>,
    pub(super) encoding: Encoding,
}

/// Election timeouts without a leader after which a stream that requires one closes, as in etcd.
pub(super) const LEADERLESS_MAX: u32 = 3;

/// The requirements that a request's headers imply. A connection can cache them per header block.
#[derive(Clone, Copy, Debug)]
pub struct Preflight {
    is_served_by_learners: bool,
    is_status: bool,
    /// Whether the `client-api-version` header is absent or well formed.
    pub has_valid_version: bool,
    requires_leader: bool,
}

impl Preflight {
    /// Reads the requirements of a request. `rpc` is `None` for an unknown path.
    pub fn new(rpc: Option<Rpc>, headers: &HeaderMap) -> Self {
        // The version becomes a metric label, so it must be UTF-8.
        let version = headers.get("client-api-version");
        Self {
            is_served_by_learners: rpc.is_some_and(Rpc::is_served_by_learners),
            is_status: rpc.is_some_and(Rpc::is_served_early),
            has_valid_version: version.is_none_or(|it| str::from_utf8(it.as_bytes()).is_ok()),
            requires_leader: requires_leader(headers),
        }
    }

    /// Rejects the request if the member must not serve it in its current state.
    ///
    /// A restricted member is a learner that is not a read replica.
    pub fn check(self, member: &NodeHandle) -> Result<(), Status> {
        if member.is_withdrawn() && !self.is_status {
            return Err(withdrawn());
        }
        Ok(self.check_as_etcd(member)?)
    }

    fn check_as_etcd(self, member: &NodeHandle) -> Result<(), Error> {
        if member.is_restricted() && !self.is_served_by_learners {
            return Err(Error::NotSupportedForLearner);
        }
        if !self.has_valid_version {
            return Err(Error::InvalidClientApiVersion);
        }
        if self.requires_leader && member.lacks_leader() {
            return Err(Error::NoLeader);
        }
        Ok(())
    }
}

/// Returns the status with which a withdrawn member sends a client to another one.
pub fn withdrawn() -> Status {
    Status::unavailable(WITHDRAWN_MESSAGE)
}

/// Delays the rejection of a renewal stream until its first message, for a short time.
///
/// clientv3's `KeepAliveOnce` repeats a renewal that is rejected, but fails with `EOF` if the
/// stream is closed before it has sent the message.
pub(crate) async fn await_first_message(mut body: impl HttpBody + Unpin) {
    const WAIT_MAX: Duration = Duration::from_millis(250);
    drop(tokio::time::timeout(WAIT_MAX, body.frame()).await);
}

/// Returns the status for a proposal's `error`. The node fails a proposal with `NoLeader` only if
/// the member has withdrawn since the request passed its checks.
pub(crate) fn proposal_status(member: &NodeHandle, error: Error) -> Status {
    if error == Error::NoLeader && member.is_withdrawn() { withdrawn() } else { error.into() }
}

/// Returns true if the client wants the RPC to fail while the member has no leader.
pub fn requires_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value == "true")
}

/// Parses the `grpc-timeout` header: up to eight digits followed by a unit.
pub fn deadline(headers: &HeaderMap) -> Result<Option<Duration>, String> {
    let Some(value) = headers.get("grpc-timeout") else { return Ok(None) };
    let text = String::from_utf8_lossy(value.as_bytes());
    if text.len() < 2 {
        return Err(format!("timeout string is too short: {text:?}"));
    }
    if text.len() > 9 {
        return Err(format!("timeout string is too long: {text:?}"));
    }

    let unknown_unit = || format!("timeout unit is not recognized: {text:?}");
    let unit = text.chars().next_back().filter(char::is_ascii).ok_or_else(unknown_unit)?;
    let digits = &text[..text.len() - 1];
    let count = match digits.parse::<u64>() {
        Ok(count) if !digits.starts_with('+') => count,
        Ok(_) | Err(_) => return Err(format!("timeout is not a number: {text:?}")),
    };

    Ok(Some(match unit {
        'H' => Duration::from_secs(count * 60 * 60),
        'M' => Duration::from_secs(count * 60),
        'S' => Duration::from_secs(count),
        'm' => Duration::from_millis(count),
        'u' => Duration::from_micros(count),
        'n' => Duration::from_nanos(count),
        _ => return Err(unknown_unit()),
    }))
}
