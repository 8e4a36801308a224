//! Who the client is, and the token that proves it.
//!
//! Not here: how a token is given (see `authenticate`), and certificates, which also name users.

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{PoisonError, RwLock};

use quoin_api::error::Error as Known;
use tonic::Request;
use tonic::metadata::{Ascii, MetadataValue};

use crate::Error;

/// Where the token stands in the head of a request.
const TOKEN: &str = "token";

/// What a client proves its user with.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// A user and its password.
    Password {
        /// The name of the user.
        user: String,
        /// The password.
        password: String,
    },
    /// A token that was made elsewhere. It is never renewed.
    Token(String),
}

/// Shows no secret.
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

/// The token that requests carry; none until there is one.
#[derive(Default)]
pub(crate) struct Token {
    value: RwLock<Option<MetadataValue<Ascii>>>,
    /// Whether the login was put off because the server had no leader.
    pub(crate) is_deferred: AtomicBool,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

impl Token {
    /// Puts the token into the head of a request.
    pub(crate) fn sign<T>(&self, request: &mut Request<T>) {
        if let Some(token) = self.current() {
            request.metadata_mut().insert(TOKEN, token);
        }
    }

    pub(crate) fn current(&self) -> Option<MetadataValue<Ascii>> {
        // A token is replaced as a whole.
        self.value.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Takes another token; an empty one is none.
    pub(crate) fn set(&self, text: &str) -> Result<(), Error> {
        let token = match text {
            "" => None,
            text => Some(text.parse().map_err(|_| Error::Server(Known::InvalidAuthToken))?),
        };
        *self.value.write().unwrap_or_else(PoisonError::into_inner) = token;
        Ok(())
    }
}
