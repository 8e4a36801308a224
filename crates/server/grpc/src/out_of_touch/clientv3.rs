//! Recognizes clientv3, and gives the hold and the status that suit its retries.

use std::time::Duration;

use http::HeaderMap;
use http::header::USER_AGENT;
use tonic::Status;

use crate::preflight::deadline;

/// A request is held for this fraction of the time to its deadline, within these bounds. The upper
/// one is the default request timeout, after which etcd returns a write without a leader.
const HOLD_DIVISOR: u32 = 25;
const HOLD_MIN: Duration = Duration::from_millis(250);
const HOLD_MAX: Duration = Duration::from_secs(7);

/// Returns for how long a request is held, or `None` if it is not from clientv3.
pub(crate) fn hold_of(headers: &HeaderMap) -> Option<Duration> {
    let agent = headers.get(USER_AGENT)?.to_str().ok()?;
    if !agent.contains("grpc-go/") || !headers.contains_key("client-api-version") {
        return None;
    }

    let timeout = deadline(headers).ok()?.unwrap_or(Duration::MAX);
    Some((timeout / HOLD_DIVISOR).clamp(HOLD_MIN, HOLD_MAX))
}

/// Returns the status that makes clientv3 open a stream again. "No leader" would instead close the
/// application's channel.
pub(crate) fn resume_elsewhere() -> Status {
    Status::unavailable("etcdserver: this member is out of touch with its cluster")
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
