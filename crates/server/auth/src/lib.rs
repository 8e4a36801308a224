//! Who a client is: passwords, and the tokens that are given for them.
//!
//! A user shows its password once and gets a token, which stands in each request from then on. What
//! a token is depends on `--auth-token`: a random text that each member remembers for a while
//! (`simple`), or a text that says whose it is and is signed (`jwt`, with its keys in `keys`).
//! Passwords are hashed and compared in `passwords`.
//!
//! Not here: users and roles, and what they may do (`quoin_store`); how a request brings its token.

mod jwt;
mod keys;
mod lines;
mod passwords;
mod simple;

use std::collections::BTreeMap;
use std::time::Duration;

use quoin_api::error::Error;
use quoin_log as log;
use quoin_store::{Auth, AuthChange, RequestUser};

use jwt::SignedTokens;
use passwords::Passwords;
use simple::SimpleTokens;

/// How tokens and passwords are made.
#[derive(Clone, Copy, Debug)]
pub struct Settings<'a> {
    /// The kind of tokens and its options, as in `--auth-token`.
    pub tokens: &'a str,
    /// How long a simple token lives that nobody uses.
    pub token_ttl: Duration,
    /// The work that the hash of a password takes.
    pub bcrypt_cost: usize,
}

/// Knows clients by their passwords and tokens.
#[derive(Debug)]
pub struct Authenticator {
    tokens: Tokens,
    passwords: Passwords,
}

/// The kinds of tokens.
#[derive(Debug)]
enum Tokens {
    Simple(SimpleTokens),
    Signed(Box<SignedTokens>),
    /// Nobody gets one.
    None,
}

impl Authenticator {
    /// Reads the settings, and the keys that they name.
    ///
    /// # Errors
    /// Returns etcd's words if etcd would not start with them.
    pub fn new(settings: Settings<'_>) -> Result<Self, String> {
        let (kind, options) = parts(settings.tokens).ok_or(INVALID_OPTIONS)?;
        let tokens = match kind {
            "simple" => {
                log::warn!("simple token is not cryptographically signed");
                Tokens::Simple(SimpleTokens::new(settings.token_ttl))
            }
            "jwt" => Tokens::Signed(Box::new(SignedTokens::new(&options)?)),
            "" => Tokens::None,
            _ => return Err(INVALID_OPTIONS.to_owned()),
        };
        Ok(Self { tokens, passwords: Passwords::new(settings.bcrypt_cost) })
    }

    /// Returns whose token this is, at the present revision of users and roles or at that which the
    /// token names.
    ///
    /// # Errors
    /// If the token is not one, or has ended.
    pub fn user_of(&self, token: &str, auth: &Auth) -> Result<RequestUser, Error> {
        let found = match &self.tokens {
            Tokens::Simple(tokens) => tokens
                .user_of(token)
                .map(|name| RequestUser { name, auth_revision: auth.revision() }),
            Tokens::Signed(tokens) => tokens.user_of(token),
            Tokens::None => None,
        };
        found.ok_or(Error::InvalidAuthToken)
    }

    /// Whether this member need not wait to know a token, which may be none all the same.
    pub fn knows(&self, token: &str) -> bool {
        match &self.tokens {
            Tokens::Simple(tokens) => tokens.knows(token),
            Tokens::Signed(_) | Tokens::None => true,
        }
    }

    /// Returns the entry that gave a token, if the token says it: a member that has not applied it
    /// does not know the token yet.
    pub fn entry_of(&self, token: &str) -> Option<u64> {
        match &self.tokens {
            Tokens::Simple(_) => simple::entry_of(token),
            Tokens::Signed(_) | Tokens::None => None,
        }
    }

    /// Checks the password of a user. Returns the revision of users and roles at which it was
    /// right.
    ///
    /// # Errors
    /// If it is wrong. That there is no such user is not said, and takes as long to find out.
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

    /// Hashes a new password, in the form that an entry has.
    ///
    /// # Errors
    /// If it is too long, or others wait for theirs.
    pub async fn hash(&self, password: &str) -> Result<String, Error> {
        self.passwords.hash(password).await
    }

    /// Returns a new beginning for a token. Each member adds the same to it when the entry is
    /// applied that carries it.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn new_prefix(&self) -> Result<String, Error> {
        match &self.tokens {
            Tokens::Simple(_) => simple::new_prefix().ok_or(Error::AuthFailed),
            Tokens::Signed(_) | Tokens::None => Ok(String::new()),
        }
    }

    /// Returns the token of a user whose entry was applied at an index, at a revision of users and
    /// roles.
    ///
    /// # Errors
    /// If this member has no key to sign one.
    pub fn token(
        &self,
        user: &str,
        prefix: &str,
        index: u64,
        revision: u64,
    ) -> Result<String, Error> {
        match &self.tokens {
            Tokens::Simple(_) => Ok(simple::token(prefix, index)),
            Tokens::Signed(tokens) => tokens.token(user, revision),
            Tokens::None => Err(Error::AuthFailed),
        }
    }

    /// Takes note of what an entry did to users and roles, and says it in the log.
    pub fn changed(&self, change: AuthChange) {
        if let Some(line) = lines::of(&change) {
            log::write(&line);
        }
        let Tokens::Simple(tokens) = &self.tokens else { return };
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

/// What etcd says of settings that it cannot read.
const INVALID_OPTIONS: &str = "auth: invalid auth options";

/// Splits the setting into the kind and its options, each of which may come once.
fn parts(setting: &str) -> Option<(&str, BTreeMap<&str, &str>)> {
    let mut parts = setting.split(',');
    let kind = parts.next()?;
    let mut options = BTreeMap::new();
    for part in parts {
        let (key, value) = part.split_once('=').filter(|(_, value)| !value.contains('='))?;
        if options.insert(key, value).is_some() {
            return None;
        }
    }
    Some((kind, options))
}

#[cfg(test)]
mod tests;
