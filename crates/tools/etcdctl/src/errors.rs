//! How the program ends when a call fails.

use quoin_cli::exit::Exit;
use quoin_client::Error;

/// Returns the exit code and the text for a call that failed. etcdctl has a code of its own for a
/// client that could not be made.
pub(crate) fn refused(error: Error) -> Exit {
    match error {
        Error::Server(_)
        | Error::Status { .. }
        | Error::Deadline { .. }
        | Error::ChecksumMissing { .. }
        | Error::ChecksumMismatch => Exit::failure(error),
        Error::Tls(_) | Error::NoEndpoints | Error::Limits { .. } => unmade(error),
    }
}

/// Returns how the program ends without a client: etcdctl counts the files for TLS as arguments.
pub(crate) fn unmade(error: Error) -> Exit {
    if matches!(error, Error::Tls(_)) {
        Exit::bad_arguments(error)
    } else {
        Exit::bad_connection(error)
    }
}
