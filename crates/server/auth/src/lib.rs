//! Client authentication: password checks and auth tokens.
//!
//! A client sends its password once, receives a token, and includes that token in each later
//! request. `--auth-token` selects the token type: a random string that every member stores for a
//! limited time (`simple`), or a signed token that names its user (`jwt`, with the keys in `keys`).
//! `passwords` hashes and verifies passwords.
//!
//! See `quoin_store` for users, roles and permissions.

mod change_log;
mod jwt;
mod keys;
mod passwords;
mod simple;

use std::collections::BTreeMap;
use std::time::Duration;

use quoin_api::error::Error;
use quoin_log as log;
use quoin_store::{Auth, AuthChange, RequestUser};

use jwt::{INVALID_OPTIONS, JwtTokens};
use passwords::Passwords;
use simple::SimpleTokens;

/// Token and password hashing settings.
#[derive(Clone, Copy, Debug)]
pub struct AuthSettings<'a> {
    /// The token type and its options, as given in `--auth-token`.
    pub tokens: &'a str,
    /// Idle time after which a simple token expires.
    pub token_ttl: Duration,
    /// The bcrypt cost factor for new password hashes.
    pub bcrypt_cost: usize,
}

/// Authenticates clients by password or token.
#[derive(Debug)]
pub struct Authenticator {
    tokens: TokenProvider,
    passwords: Passwords,
}

/// The configured token provider.
#[derive(Debug)]
enum TokenProvider {
    Simple(SimpleTokens),
    Jwt(Box<JwtTokens>),
    /// No tokens are issued or accepted.
    None,
}

impl Authenticator {
    /// Parses the settings and loads the key files that they name.
    ///
    /// # Errors
    /// Returns etcd's error message for settings that etcd would reject at startup.
    pub fn new(settings: AuthSettings<'_>) -> Result<Self, String> {
        let (kind, options) = token_options(settings.tokens).ok_or(INVALID_OPTIONS)?;
        let tokens = match kind {
            "simple" => {
                log::warn!("simple token is not cryptographically signed");
                TokenProvider::Simple(SimpleTokens::new(settings.token_ttl))
            }
            "jwt" => TokenProvider::Jwt(Box::new(JwtTokens::new(&options)?)),
            "" => TokenProvider::None,
            _ => return Err(INVALID_OPTIONS.to_owned()),
        };
        Ok(Self { tokens, passwords: Passwords::new(settings.bcrypt_cost) })
    }

    /// Returns the token's user and auth revision: the current revision for a simple token, or the
    /// `revision` claim for a JWT.
    ///
    /// # Errors
    /// Fails if the token is invalid or expired.
    pub fn user_of(&self, token: &str, auth: &Auth) -> Result<RequestUser, Error> {
        let found = match &self.tokens {
            TokenProvider::Simple(tokens) => tokens
                .user_of(token)
                .map(|name| RequestUser { name, auth_revision: auth.revision() }),
            TokenProvider::Jwt(tokens) => tokens.user_of(token),
            TokenProvider::None => None,
        };
        found.ok_or(Error::InvalidAuthToken)
    }

    /// Returns whether this member can validate `token` without waiting for apply to catch up. Does
    /// not imply that the token is valid.
    pub fn can_validate(&self, token: &str) -> bool {
        match &self.tokens {
            TokenProvider::Simple(tokens) => tokens.can_validate(token),
            TokenProvider::Jwt(_) | TokenProvider::None => true,
        }
    }

    /// Returns the index of the log entry that issued a simple token, or `None` for other tokens. A
    /// member cannot validate the token until it has applied that entry.
    pub fn issuing_index(&self, token: &str) -> Option<u64> {
        match &self.tokens {
            TokenProvider::Simple(_) => simple::issuing_index(token),
            TokenProvider::Jwt(_) | TokenProvider::None => None,
        }
    }

    /// Verifies a user's password. Returns the auth revision at which it was verified.
    ///
    /// # Errors
    /// Fails if the password is wrong. An unknown user gets the same error after the same delay.
    pub async fn check_password(
        &self,
        auth: &Auth,
        name: &str,
        password: &str,
    ) -> Result<u64, Error> {
        if !auth.is_enabled() {
            return Err(Error::AuthNotEnabled);
        }
        self.passwords.check(auth.password(name), name, password).await?;
        Ok(auth.revision())
    }

    /// Hashes a new password and returns the hash as log entries store it: bcrypt, in base64.
    ///
    /// # Errors
    /// Fails if the password is too long or the wait for a hashing permit times out.
    pub async fn hash(&self, password: &str) -> Result<String, Error> {
        self.passwords.hash(password).await
    }

    /// Generates the random prefix of a new simple token; empty for other token types. The prefix
    /// is replicated in a log entry, from which every member derives the same token.
    ///
    /// # Errors
    /// Fails if the system's random number generator fails.
    pub fn new_prefix(&self) -> Result<String, Error> {
        match &self.tokens {
            TokenProvider::Simple(_) => simple::new_prefix().ok_or(Error::AuthFailed),
            TokenProvider::Jwt(_) | TokenProvider::None => Ok(String::new()),
        }
    }

    /// Returns the token for a login by `user` that was applied at log index `index` and auth
    /// revision `revision`.
    ///
    /// # Errors
    /// Fails if this member has no signing key.
    pub fn token(
        &self,
        user: &str,
        prefix: &str,
        index: u64,
        revision: u64,
    ) -> Result<String, Error> {
        match &self.tokens {
            TokenProvider::Simple(_) => Ok(simple::token(prefix, index)),
            TokenProvider::Jwt(tokens) => tokens.token(user, revision),
            TokenProvider::None => Err(Error::AuthFailed),
        }
    }

    /// Logs an applied auth change and updates the simple token table accordingly.
    pub fn on_change(&self, change: AuthChange) {
        if let Some(line) = change_log::record_for(&change) {
            log::write(&line);
        }
        let TokenProvider::Simple(tokens) = &self.tokens else { return };
        match change {
            AuthChange::Authenticated { user, token_prefix, .. } => {
                tokens.insert(token_prefix, user);
            }
            AuthChange::UserDeleted(user, _) | AuthChange::PasswordChanged(user, _) => {
                tokens.remove_user(&user);
            }
            AuthChange::Disabled | AuthChange::Replaced => tokens.clear(),
            AuthChange::Enabled
            | AuthChange::UserAdded(_)
            | AuthChange::RoleGranted(..)
            | AuthChange::RoleRevoked(..)
            | AuthChange::RoleAdded(_)
            | AuthChange::RoleDeleted(_)
            | AuthChange::PermissionGranted(..)
            | AuthChange::PermissionRevoked(..) => {}
        }
    }
}

/// Splits `--auth-token` into the token type and its options. Returns `None` if an option is
/// malformed or repeated.
fn token_options(setting: &str) -> Option<(&str, BTreeMap<&str, &str>)> {
    let mut token_options = setting.split(',');
    let kind = token_options.next()?;
    let mut options = BTreeMap::new();
    for part in token_options {
        let (key, value) = part.split_once('=').filter(|(_, value)| !value.contains('='))?;
        if options.insert(key, value).is_some() {
            return None;
        }
    }
    Some((kind, options))
}

#[cfg(test)]
mod tests;
