//! Local tokens: random strings that one member issues without a log entry, and only it accepts.
//!
//! A token has the form `local.<secret>`, which is neither a simple token nor a JWT, so other
//! members reject it at once.
//!
//! Invariants:
//! - A token is valid only in a state where its user has the password hash that was verified. A
//!   password change that is applied while the token is being issued therefore invalidates it too.
//! - The number of tokens is bounded. At the limit, the token that expires first is evicted.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quoin_store::{Auth, Password};

use crate::{TokenScope, simple};

const TOKEN_PREFIX: &str = "local.";
/// Maximum number of stored tokens.
const TOKENS_MAX: usize = 4096;

/// The time for which a token stays valid.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TokenLifetime {
    /// Counted from the last use, like that of a simple token.
    Idle(Duration),
    /// Counted from the login, like that of a JWT.
    Fixed(Duration),
}

#[derive(Debug)]
pub(crate) struct LocalTokens {
    lifetime: TokenLifetime,
    tokens: Mutex<HashMap<String, LocalToken>>,
}

#[derive(Debug)]
struct LocalToken {
    user: String,
    password: Password,
    scope: TokenScope,
    /// The start of the token's lifetime.
    renewed_at: Instant,
}

impl LocalTokens {
    pub(crate) fn new(lifetime: TokenLifetime) -> Self {
        Self { lifetime, tokens: Mutex::default() }
    }

    /// Issues a token that is bound to the password of `user` in `auth`. Returns `None` if the user
    /// does not exist or the random number generator fails.
    pub(crate) fn issue(&self, auth: &Auth, user: &str, scope: TokenScope) -> Option<String> {
        let password = auth.password(user)?;
        let token = format!("{TOKEN_PREFIX}{}", simple::new_prefix()?);
        let mut tokens = self.tokens.lock();
        if tokens.len() >= TOKENS_MAX {
            let oldest = tokens.iter().min_by_key(|(_, token)| token.renewed_at);
            let oldest = oldest.map(|(token, _)| token.clone())?;
            tokens.remove(&oldest);
        }
        let (user, renewed_at) = (user.to_owned(), Instant::now());
        tokens.insert(token.clone(), LocalToken { user, password, scope, renewed_at });
        Some(token)
    }

    /// Returns the token's user and scope if the token is valid in the state `auth`.
    pub(crate) fn user_of(&self, token: &str, auth: &Auth) -> Option<(String, TokenScope)> {
        let (TokenLifetime::Idle(ttl) | TokenLifetime::Fixed(ttl)) = self.lifetime;
        let mut tokens = self.tokens.lock();
        let found = tokens.get_mut(token).filter(|found| found.renewed_at.elapsed() < ttl)?;
        auth.password(&found.user).filter(|password| *password == found.password)?;
        if let TokenLifetime::Idle(_) = self.lifetime {
            found.renewed_at = Instant::now();
        }
        Some((found.user.clone(), found.scope))
    }

    pub(crate) fn remove_user(&self, user: &str) {
        self.tokens.lock().retain(|_, token| token.user != user);
    }

    pub(crate) fn clear(&self) {
        self.tokens.lock().clear();
    }
}

/// Returns whether `token` has the form of a local token.
pub(crate) fn is_local(token: &str) -> bool {
    token.starts_with(TOKEN_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Authenticator;
    use crate::tests::{SIMPLE, store};

    #[test]
    fn tokens_expire_and_are_bounded() {
        let store = store(&Authenticator::new(SIMPLE).unwrap());
        let issue = |tokens: &LocalTokens| tokens.issue(store.auth(), "alice", TokenScope::Full);
        for lifetime in [TokenLifetime::Idle, TokenLifetime::Fixed] {
            let tokens = LocalTokens::new(lifetime(Duration::ZERO));
            assert_eq!(tokens.user_of(&issue(&tokens).unwrap(), store.auth()), None);
        }
        let tokens = LocalTokens::new(TokenLifetime::Idle(Duration::MAX));
        let issued: Vec<String> = (0..=TOKENS_MAX).map(|_| issue(&tokens).unwrap()).collect();
        assert_eq!(tokens.tokens.lock().len(), TOKENS_MAX);
        assert!(tokens.user_of(&issued[TOKENS_MAX], store.auth()).is_some());
    }
}
