//! The error of a lookup.

use std::fmt;
use std::net::SocketAddr;

pub(super) const NO_SUCH_HOST: &str = "no such host";

/// A failed lookup. It has Go's message, because operators search for that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LookupError {
    pub(super) name: String,
    /// The last name server that was asked.
    pub(super) server: Option<SocketAddr>,
    pub(super) reason: String,
}

impl LookupError {
    /// Returns the error for a `name` that does not exist.
    pub fn unknown(name: &str) -> Self {
        Self { name: name.to_owned(), server: None, reason: NO_SUCH_HOST.to_owned() }
    }
}

impl fmt::Display for LookupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, server, reason } = self;
        match server {
            Some(server) => write!(f, "lookup {name} on {server}: {reason}"),
            None => write!(f, "lookup {name}: {reason}"),
        }
    }
}

impl std::error::Error for LookupError {}
