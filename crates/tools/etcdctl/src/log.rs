//! Logs failed RPCs with the same messages as etcd's client.
//!
//! An interactive session gets a `Cause:` line from [`cause`] instead.

use quoin_cli::progress;
use quoin_client::{Addresses, Error, FailedAttempt};
use quoin_log::{LogRecord, record};

use crate::v2::cause;

/// Logs a failure to open a stream to `endpoint`.
pub(crate) fn failed_stream(endpoint: &str, error: &Error) {
    if progress::is_interactive() {
        return cause::note_attempt(endpoint, error);
    }

    let message = "streamer failed to create ClientStream";
    quoin_log::write(&record!(Error, message, "error" => error.wire_text()).named("client"));
}

/// Logs a failed attempt of an RPC under the logger name `logger`.
pub(crate) fn failed_attempt(logger: &'static str, attempt: &FailedAttempt<'_>) {
    if progress::is_interactive() {
        return cause::note_attempt(attempt.target, attempt.error);
    }

    quoin_log::write(&failed_attempt_record(attempt).named(logger));
}

fn failed_attempt_record(attempt: &FailedAttempt<'_>) -> LogRecord {
    let peer = match attempt.addresses {
        Some(Addresses { remote, local, is_secure }) => {
            let security = if is_secure { "tls" } else { "insecure" };
            format!("Peer{{Addr: '{remote}', LocalAddr: '{local}', AuthInfo: '{security}'}}")
        }
        None => "Peer{Addr: <nil>, LocalAddr: <nil>, AuthInfo: <nil>}".to_owned(),
    };
    record!(
        Warn,
        "retrying of unary invoker failed",
        "target" => format!("etcd-endpoints:///{}", attempt.target),
        "peer" => peer,
        "method" => attempt.method.to_owned(),
        "attempt" => attempt.attempt,
        "error" => attempt.error.wire_text(),
    )
}

#[cfg(test)]
mod tests {
    use quoin_log::LogValue;

    use super::*;

    #[test]
    fn failed_attempt_log_matches_etcd() {
        let failure = quoin_client::ConnectionFailure("refused".to_owned());
        let error = Error::Deadline { unreachable: Some(failure) };
        let attempt = FailedAttempt {
            target: "127.0.0.1:1",
            addresses: None,
            method: "/etcdserverpb.KV/Range",
            attempt: 0,
            error: &error,
        };
        let expected = [
            ("target", LogValue::from("etcd-endpoints:///127.0.0.1:1")),
            ("peer", LogValue::from("Peer{Addr: <nil>, LocalAddr: <nil>, AuthInfo: <nil>}")),
            ("method", LogValue::from("/etcdserverpb.KV/Range")),
            ("attempt", LogValue::from(0_u32)),
            ("error", LogValue::from("rpc error: code = DeadlineExceeded desc = refused")),
        ];
        assert_eq!(failed_attempt_record(&attempt).fields, expected);
    }
}
