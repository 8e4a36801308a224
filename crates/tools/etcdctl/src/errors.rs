//! Maps client errors to exit codes and messages.

use quoin_cli::exit::Exit;
use quoin_client::Error;

/// Converts the error of an RPC to a command failure. As in etcdctl, errors in creating the client
/// have a separate exit code.
pub(crate) fn rpc_error(error: Error) -> Exit {
    match error {
        Error::Server(_)
        | Error::Status { .. }
        | Error::Deadline { .. }
        | Error::ChecksumMissing { .. }
        | Error::ChecksumMismatch => Exit::failure(error),
        Error::Tls(_) | Error::NoEndpoints | Error::Limits { .. } => connect_error(error),
    }
}

/// Converts an error in creating the client to a command failure. As in etcdctl, invalid TLS files
/// count as bad arguments.
pub(crate) fn connect_error(error: Error) -> Exit {
    if matches!(error, Error::Tls(_)) {
        Exit::bad_arguments(error)
    } else {
        Exit::bad_connection(error)
    }
}
