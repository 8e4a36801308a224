//! Client authentication: password checks and auth tokens.
//!
//! A client sends its password once, receives a token, and includes that token in each later
//! request. `--auth-token` selects the token type: a random string that every member stores for a
//! limited time (`simple`), or a signed token that names its user (`jwt`, with the keys in `keys`).
//! `passwords` hashes and verifies passwords, and `local` has the tokens that need no log entry.
//!
//! See `quoin_store` for users, roles and permissions.

mod change_log;
mod jwt;
mod keys;
mod local;
mod passwords;
mod simple;

use std::collections::BTreeMap;
use std::time::Duration;

use quoin_api::error::Error;
use quoin_log as log;
use quoin_store::{Auth, AuthChange, RequestUser};

use jwt::{INVALID_OPTIONS, JwtTokens};
use local::{LocalTokens, TokenLifetime};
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
    local_tokens: LocalTokens,
    passwords: Passwords,
}

/// The requests that a token may authenticate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenScope {
    /// All requests.
    Full,
    /// Only single reads of the issuing member's state. That member could not confirm that the
    /// password is current, so the token must not outlive the state in which it was.
    LocalReads,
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
        let local_tokens = LocalTokens::new(match &tokens {
            TokenProvider::Simple(tokens) => TokenLifetime::Idle(tokens.ttl),
            TokenProvider::Jwt(tokens) => TokenLifetime::Fixed(tokens.ttl),
            TokenProvider::None => TokenLifetime::Fixed(Duration::ZERO),
        });
        Ok(Self { tokens, local_tokens, passwords: Passwords::new(settings.bcrypt_cost) })
    }

    /// Returns the token's user and its scope. The user's auth revision is the current one, unless
    /// a JWT is from a later state or another issuer.
    ///
    /// # Errors
    /// Fails if the token is invalid or expired.
    pub fn user_of(&self, token: &str, auth: &Auth) -> Result<(RequestUser, TokenScope), Error> {
        let user = |name| RequestUser { name, auth_revision: auth.revision() };
        if local::is_local(token) {
            let found = self.local_tokens.user_of(token, auth);
            return found.map(|(name, scope)| (user(name), scope)).ok_or(Error::InvalidAuthToken);
        }
        let found = match &self.tokens {
            TokenProvider::Simple(tokens) => tokens.user_of(token).map(user),
            TokenProvider::Jwt(tokens) => Some(tokens.user_of(token, auth)?),
            TokenProvider::None => None,
        };
        found.map(|user| (user, TokenScope::Full)).ok_or(Error::InvalidAuthToken)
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

    /// Verifies a password against `auth`, and issues a token without a log entry.
    ///
    /// Only a token of [`TokenScope::Full`] can be a JWT. etcd ignores a JWT's auth revision in
    /// administrative requests, so it would accept one that was issued for a replaced password.
    ///
    /// # Errors
    /// Fails if the password is wrong, or if this member issues no tokens.
    pub async fn log_in_locally(
        &self,
        auth: &Auth,
        name: &str,
        password: &str,
        scope: TokenScope,
    ) -> Result<String, Error> {
        self.check_password(auth, name, password).await?;
        let local = || self.local_tokens.issue(auth, name, scope).ok_or(Error::AuthFailed);
        match (&self.tokens, scope) {
            (TokenProvider::Simple(_), _) => local(),
            (TokenProvider::Jwt(tokens), TokenScope::Full) => tokens.token(name, auth),
            // A member without a signing key allows no login by password.
            (TokenProvider::Jwt(tokens), TokenScope::LocalReads) => {
                tokens.token(name, auth).and_then(|_| local())
            }
            (TokenProvider::None, _) => Err(Error::AuthFailed),
        }
    }

    /// Returns whether a JWT is invalid in `auth`, but may be valid once this member catches up.
    pub fn is_ahead(&self, token: &str, auth: &Auth) -> bool {
        matches!(&self.tokens, TokenProvider::Jwt(tokens) if tokens.is_ahead(token, auth))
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

    /// Returns the token for a login by `user` that was applied at log index `index`, in the state
    /// `auth`.
    ///
    /// # Errors
    /// Fails if this member has no signing key.
    pub fn token(
        &self,
        user: &str,
        prefix: &str,
        index: u64,
        auth: &Auth,
    ) -> Result<String, Error> {
        match &self.tokens {
            TokenProvider::Simple(_) => Ok(simple::token(prefix, index)),
            TokenProvider::Jwt(tokens) => tokens.token(user, auth),
            TokenProvider::None => Err(Error::AuthFailed),
        }
    }

    /// Logs an applied auth change and updates the token tables accordingly.
    pub fn on_change(&self, change: AuthChange) {
        if let Some(line) = change_log::record_for(&change) {
            log::write(&line);
        }

        let simple = match &self.tokens {
            TokenProvider::Simple(tokens) => Some(tokens),
            TokenProvider::Jwt(_) | TokenProvider::None => None,
        };
        match change {
            AuthChange::Authenticated { user, token_prefix, .. } => {
                simple.inspect(|tokens| tokens.insert(token_prefix, user));
            }
            AuthChange::UserDeleted(user, _) | AuthChange::PasswordChanged(user, _) => {
                simple.inspect(|tokens| tokens.remove_user(&user));
                self.local_tokens.remove_user(&user);
            }
            AuthChange::Disabled | AuthChange::Replaced => {
                simple.inspect(|tokens| tokens.clear());
                self.local_tokens.clear();
            }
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

/// Generates a password that no client learns.
///
/// # Errors
/// Fails if the system's random number generator fails.
pub fn random_password() -> Result<String, Error> {
    simple::new_prefix().ok_or(Error::AuthFailed)
}

#[cfg(test)]
mod tests;
