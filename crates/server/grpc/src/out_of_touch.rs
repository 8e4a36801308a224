//! Sends clientv3 to its other endpoints while this member is out of touch with its cluster.
//!
//! clientv3 repeats any unary RPC at its next endpoint after `DeadlineExceeded`, up to 100 times.
//! No other library is known to, so their requests wait as on etcd.
//!
//! The member cannot tell whether a client has another endpoint. It therefore *holds* a request
//! first, for so long that a client with one endpoint does not use up its attempts before its
//! deadline. A held request continues at the first contact.
//!
//! A *stranded* member also closes the watch streams, and the keep-alive streams whose renewal is
//! overdue. clientv3 opens them again at its next endpoint.
//!
//! Invariant: a request is given back only before anything is proposed for it.

use std::time::Duration;

use http::HeaderMap;
use http::header::USER_AGENT;
use quoin_api::error::Error;
use quoin_runtime::Contact;
use tonic::Status;

use crate::{Caller, Services, call};

/// A request is held for this fraction of the time to its deadline, within these bounds. The upper
/// one is the default request timeout, after which etcd gives back a write without a leader.
const HOLD_DIVISOR: u32 = 25;
const HOLD_MIN: Duration = Duration::from_millis(250);
const HOLD_MAX: Duration = Duration::from_secs(7);

/// Returns for how long a request is held, or `None` if it is not from clientv3.
pub(crate) fn hold_of(headers: &HeaderMap) -> Option<Duration> {
    let agent = headers.get(USER_AGENT)?.to_str().ok()?;
    if !agent.contains("grpc-go/") || !headers.contains_key("client-api-version") {
        return None;
    }

    let timeout = call::deadline(headers).ok()?.unwrap_or(Duration::MAX);
    Some((timeout / HOLD_DIVISOR).clamp(HOLD_MIN, HOLD_MAX))
}

/// Returns the status that makes clientv3 open a stream again. "No leader" would instead close the
/// application's channel.
pub(crate) fn resume_elsewhere() -> Status {
    Status::unavailable("etcdserver: this member is out of touch with its cluster")
}

impl Caller {
    /// Returns true if the client is known to open a stream again without a quorum. With a
    /// password, it would first have to log in.
    pub(crate) fn resumes_streams(&self) -> bool {
        self.hold.is_some() && self.token.is_none()
    }
}

impl Services {
    /// Returns true if the request of `caller` must [wait](Self::await_contact) before it uses the
    /// quorum.
    pub(crate) fn must_hold(&self, caller: &Caller) -> bool {
        caller.hold.is_some() && self.member.contact.get() != Contact::InTouch
    }

    /// Holds the request of `caller` until this member is in touch, or fails to give it back.
    pub(crate) async fn await_contact(&self, caller: &Caller) -> Result<(), Error> {
        let Some(hold) = caller.hold else { return Ok(()) };
        let in_touch = self.member.contact.until(|contact| contact == Contact::InTouch);
        tokio::time::timeout(hold, in_touch).await.map_err(|_| Error::ContextDeadlineExceeded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hold(agent: &str, timeout: Option<Duration>) -> Option<Duration> {
        let mut request = tonic::Request::new(());
        timeout.inspect(|timeout| request.set_timeout(*timeout));
        let mut headers = request.into_parts().0.into_headers();
        headers.insert(USER_AGENT, agent.parse().unwrap());
        headers.insert("client-api-version", "3.7".parse().unwrap());
        hold_of(&headers)
    }

    #[test]
    fn only_clientv3_gets_requests_back() {
        assert_eq!(hold("grpc-go/1.80.0", Some(Duration::from_secs(5))), Some(HOLD_MIN));
        assert_eq!(hold("kube-apiserver grpc-go/1.80.0", None), Some(HOLD_MAX));
        assert_eq!(hold("grpc-java-netty/1.70.0", None), None);
    }

    #[test]
    fn attempts_of_a_client_with_one_endpoint_last_until_its_deadline() {
        for seconds in [1, 5, 30, 60, 120] {
            let mut left = Duration::from_secs(seconds);
            for _ in 0..100 {
                left = left.saturating_sub(hold("grpc-go/1", Some(left)).unwrap());
            }
            assert_eq!(left, Duration::ZERO, "{seconds} s");
        }
    }
}
