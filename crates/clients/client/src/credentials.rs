//! The client's credentials and its current auth token.
//!
//! See `authenticate` for how the token is obtained.

use std::fmt;
use std::sync::atomic::AtomicBool;

use parking_lot::RwLock;
use quoin_api::error::Error as EtcdError;
use tonic::Request;
use tonic::metadata::{Ascii, MetadataValue};

use crate::Error;

/// The request metadata key that carries the auth token.
pub(crate) const TOKEN: &str = "token";

/// The credentials that a client authenticates with.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// A user name and password.
    Password {
        /// The name of the user.
        user: String,
        /// The password.
        password: String,
    },
    /// An externally issued token. The client never renews it.
    Token(String),
}

/// Omits the password and the token.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Password { user, .. } => {
                f.debug_struct("Password").field("user", user).finish_non_exhaustive()
            }
            Self::Token(_) => f.write_str("Token"),
        }
    }
}

/// The auth token attached to requests. Empty until the client has authenticated.
#[derive(Default)]
pub(crate) struct Token {
    value: RwLock<Option<MetadataValue<Ascii>>>,
    /// Whether login was deferred because the server had no leader.
    pub(crate) is_deferred: AtomicBool,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

impl Token {
    /// Adds the token, if there is one, to the request's metadata.
    pub(crate) fn attach<T>(&self, request: &mut Request<T>) {
        if let Some(token) = self.current() {
            request.metadata_mut().insert(TOKEN, token);
        }
    }

    pub(crate) fn current(&self) -> Option<MetadataValue<Ascii>> {
        self.value.read().clone()
    }

    /// Replaces the token. An empty string clears it.
    pub(crate) fn set(&self, text: &str) -> Result<(), Error> {
        let token = match text {
            "" => None,
            text => Some(text.parse().map_err(|_| Error::Server(EtcdError::InvalidAuthToken))?),
        };
        *self.value.write() = token;
        Ok(())
    }
}
