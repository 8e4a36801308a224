//! Error messages and exit codes of v2 mode.

use std::fmt::Display;

use quoin_cli::exit::Exit;
use quoin_client::v2::Error;

/// The exit codes of v2 mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum V2ExitCode {
    /// Invalid arguments. Also used for every failure of the member, user and role commands.
    BadArguments,
    /// No server is reachable.
    BadConnection,
    /// A server rejected the request, or no server returned a valid response.
    Server,
    /// At least one member is unhealthy.
    Unhealthy,
}

impl V2ExitCode {
    fn number(self) -> u8 {
        match self {
            Self::BadArguments => 1,
            Self::BadConnection => 2,
            Self::Server => 4,
            Self::Unhealthy => 5,
        }
    }
}

/// Returns a failure in the format of the key commands, with an `Error:` prefix. As in etcd, a
/// cluster error appears twice: in the message, then with one line per endpoint.
pub(super) fn prefixed(code: V2ExitCode, error: &Error) -> Exit {
    let detail = error.detail().map(|detail| format!("{detail}\n")).unwrap_or_default();
    Exit::with_code(code.number(), format!("Error:  {error}\n{detail}")).caused_by(error.clone())
}

/// Returns the failure for a password that could not be read.
pub(super) fn no_password(reason: String) -> Exit {
    plain(format!("Error reading password: {reason}"))
}

/// Returns the failure for a missing argument, in the format of the key commands.
pub(super) fn missing(what: &str) -> Exit {
    prefixed(V2ExitCode::BadArguments, &Error::Text(format!("{what} required")))
}

/// Returns a failure in the format of the member, user and role commands: only the reason.
pub(super) fn plain(reason: impl Display) -> Exit {
    Exit::with_code(V2ExitCode::BadArguments.number(), format!("{reason}\n"))
}

/// Like [`plain`], for the error of a request.
pub(super) fn request(error: Error) -> Exit {
    plain(&error).caused_by(error)
}

/// Returns a failure that prints `text` without adding a newline.
pub(super) fn without_newline(text: String) -> Exit {
    Exit::with_code(V2ExitCode::BadArguments.number(), text)
}

/// Returns a failure that prints nothing.
pub(super) fn silent(code: V2ExitCode) -> Exit {
    Exit::with_code(code.number(), String::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_have_etcd_format_and_exit_codes() {
        let refused = Error::Connection("dial tcp h:1: connect: connection refused".to_owned());
        let text = "Error:  client: etcd cluster is unavailable or misconfigured; \
                    error #0: dial tcp h:1: connect: connection refused\n\n\
                    error #0: dial tcp h:1: connect: connection refused\n\n";
        let exit = prefixed(V2ExitCode::BadConnection, &Error::Cluster(vec![refused]));
        assert_eq!(exit, Exit::with_code(2, text.to_owned()));
        assert_eq!(missing("key"), Exit::with_code(1, "Error:  key required\n".to_owned()));
        assert_eq!(plain("no"), Exit::with_code(1, "no\n".to_owned()));
    }
}
