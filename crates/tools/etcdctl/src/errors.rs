//! Maps client errors to exit codes and messages.
//!
//! A failure keeps the client's error as its cause, from which hints and explanations follow.

use quoin_api::error::Error as EtcdError;
use quoin_api::rpc::WITHDRAWN_MESSAGE;
use quoin_cli::exit::Exit;
use quoin_client::{Error, v2};

/// The reason why a request failed, in either API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestFailure {
    Etcd(EtcdError),
    /// The member is out of service.
    Withdrawn,
    /// No v2 endpoint gave a usable response.
    NoServer,
}

/// Converts the error of an RPC to a command failure. As in etcdctl, errors in creating the client
/// have a separate exit code.
pub(crate) fn rpc_error(error: Error) -> Exit {
    match error {
        Error::Server(_)
        | Error::Status { .. }
        | Error::Deadline { .. }
        | Error::ChecksumMissing { .. }
        | Error::ChecksumMismatch => Exit::failure(&error).caused_by(error),
        Error::Tls(_) | Error::NoEndpoints | Error::Limits { .. } => connect_error(error),
    }
}

/// Converts an error in creating the client to a command failure. As in etcdctl, invalid TLS files
/// count as bad arguments.
pub(crate) fn connect_error(error: Error) -> Exit {
    if matches!(error, Error::Tls(_)) {
        Exit::bad_arguments(error)
    } else {
        Exit::bad_connection(&error).caused_by(error)
    }
}

/// Returns the reasons behind a failure. A v2 request has one more for each endpoint.
pub(crate) fn reasons(exit: &Exit) -> Vec<RequestFailure> {
    let reason = match exit.cause() {
        Some(Error::Server(known)) => Some(etcd(*known)),
        Some(Error::Deadline { .. }) => Some(etcd(EtcdError::ContextDeadlineExceeded)),
        Some(Error::Status { message, .. }) => parse(message),
        _ => return exit.cause().map(v2_reasons).unwrap_or_default(),
    };
    Vec::from_iter(reason)
}

fn v2_reasons(error: &v2::Error) -> Vec<RequestFailure> {
    match error {
        v2::Error::Cluster(errors) => {
            errors.iter().flat_map(v2_reasons).chain([RequestFailure::NoServer]).collect()
        }
        v2::Error::Deadline => vec![etcd(EtcdError::ContextDeadlineExceeded)],
        v2::Error::Keys { cause: text, .. }
        | v2::Error::Refused(text)
        | v2::Error::Server(_, text) => Vec::from_iter(parse(text)),
        _ => Vec::new(),
    }
}

/// Recognizes a server's message, which may add details after a colon.
fn parse(message: &str) -> Option<RequestFailure> {
    if message.contains(WITHDRAWN_MESSAGE) {
        return Some(RequestFailure::Withdrawn);
    }
    let heads = message.rmatch_indices(':').map(|(at, _)| &message[..at]);
    std::iter::once(message).chain(heads).find_map(EtcdError::from_message).map(etcd)
}

/// Maps the variants of a timeout to the plain ones.
fn etcd(known: EtcdError) -> RequestFailure {
    RequestFailure::Etcd(match known {
        EtcdError::RequestDeadlineExceeded => EtcdError::ContextDeadlineExceeded,
        EtcdError::TimeoutLeaderFailed
        | EtcdError::TimeoutConnectionLost
        | EtcdError::TimeoutAppliedIndex
        | EtcdError::TimeoutLeaderTransfer => EtcdError::Timeout,
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use quoin_client::Code;

    use super::*;

    #[test]
    fn reasons_come_from_the_cause_and_not_from_the_message() {
        let timeout = RequestFailure::Etcd(EtcdError::Timeout);
        assert_eq!(reasons(&Exit::failure(EtcdError::Timeout.message())), []);
        assert_eq!(reasons(&rpc_error(Error::Server(EtcdError::TimeoutAppliedIndex))), [timeout]);

        let message = format!("{}: over the limit", EtcdError::TooManyRequests.message());
        let detailed = rpc_error(Error::Status { code: Code::Unknown, message });
        assert_eq!(reasons(&detailed), [RequestFailure::Etcd(EtcdError::TooManyRequests)]);

        let refused = v2::Error::Refused(EtcdError::Timeout.message().to_owned());
        let all = Exit::silent().caused_by(v2::Error::Cluster(vec![refused]));
        assert_eq!(reasons(&all), [timeout, RequestFailure::NoServer]);
    }
}
