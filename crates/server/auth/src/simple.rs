//! Simple tokens: random strings that every member stores until they expire from disuse.
//!
//! A token has the form `<prefix>.<index>`. The log entry that issues it carries the random prefix,
//! so all members learn it. The index is that of the preceding entry, and lets a lagging member
//! detect that it must wait for apply.
//!
//! Tokens are not replicated state: each use extends a token's lifetime, and would need an entry.
//!
//! Invariant: the number of tokens is bounded. At the limit, tokens are evicted and their clients
//! must authenticate again.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use parking_lot::{Mutex, MutexGuard};

/// The alphabet and length of a token prefix, as in etcd.
const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
const PREFIX_LETTERS: usize = 16;
/// Maximum number of stored tokens.
const TOKENS_MAX: usize = 1 << 18;
/// Token lifetime if the configured TTL is zero, as in etcd.
const TTL_DEFAULT: Duration = Duration::from_mins(5);
/// Minimum interval between sweeps for expired tokens.
const SWEEP_PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct SimpleTokens {
    pub(crate) ttl: Duration,
    tokens: Mutex<TokenTable>,
}

#[derive(Debug)]
struct TokenTable {
    /// Tokens by prefix. Lookup time depends on the key's hash, so it does not leak the characters
    /// of a valid prefix.
    by_prefix: HashMap<String, SimpleToken>,
    swept_at: Instant,
}

#[derive(Debug)]
struct SimpleToken {
    user: String,
    expires_at: Instant,
}

impl SimpleTokens {
    pub(crate) fn new(ttl: Duration) -> Self {
        let ttl = if ttl.is_zero() { TTL_DEFAULT } else { ttl };
        let table = TokenTable { by_prefix: HashMap::new(), swept_at: Instant::now() };
        Self { ttl, tokens: Mutex::new(table) }
    }

    pub(crate) fn insert(&self, prefix: String, user: String) {
        // A member that issues JWTs proposes an empty prefix. Never store it: any client could
        // guess it.
        if prefix.is_empty() {
            return;
        }

        let now = Instant::now();
        let mut table = self.tokens.lock();
        // Sweep on a timer only. Sweeping whenever the table is full would make every login scan
        // all tokens on the consensus thread.
        if now >= table.swept_at + SWEEP_PERIOD {
            table.by_prefix.retain(|_, token| token.expires_at > now);
            table.swept_at = now;
        }

        if table.by_prefix.len() >= TOKENS_MAX {
            // Evict an arbitrary token; the iteration order is random.
            let first = table.by_prefix.keys().next().cloned();
            first.and_then(|prefix| table.by_prefix.remove(&prefix));
        }
        table.by_prefix.insert(prefix, SimpleToken { user, expires_at: now + self.ttl });
        debug_assert!(table.by_prefix.len() <= TOKENS_MAX, "eviction makes room for the token");
    }

    pub(crate) fn can_validate(&self, token: &str) -> bool {
        split(token).is_none_or(|(prefix, _)| self.tokens.lock().by_prefix.contains_key(prefix))
    }

    /// Returns the token's user and resets the token's TTL.
    pub(crate) fn user_of(&self, token: &str) -> Option<String> {
        // Ignore the index: etcd 3.4 members derive a different one for the same entry, and the
        // prefix alone is just as hard to guess.
        let (prefix, _) = split(token)?;
        let now = Instant::now();
        let mut table = self.tokens.lock();
        let found = table.by_prefix.get_mut(prefix).filter(|token| token.expires_at > now)?;
        found.expires_at = now + self.ttl;
        Some(found.user.clone())
    }

    pub(crate) fn remove_user(&self, user: &str) {
        let mut table = self.tokens.lock();
        table.by_prefix.retain(|_, token| token.user != user);
        // A batch of removals would otherwise starve the requests that check a token.
        MutexGuard::unlock_fair(table);
    }

    pub(crate) fn clear(&self) {
        self.tokens.lock().by_prefix.clear();
    }
}

/// Generates a random token prefix. Returns `None` if the random number generator fails.
pub(crate) fn new_prefix() -> Option<String> {
    let random = SystemRandom::new();
    let mut prefix = String::with_capacity(PREFIX_LETTERS);
    let mut bytes = [0; 2 * PREFIX_LETTERS];
    while prefix.len() < PREFIX_LETTERS {
        random.fill(&mut bytes).ok()?;
        // Avoid modulo bias: reject bytes beyond the last whole multiple of 52.
        let unbiased = bytes.iter().map(|byte| usize::from(*byte)).filter(|byte| *byte < 4 * 52);
        let left = PREFIX_LETTERS - prefix.len();
        prefix.extend(unbiased.take(left).map(|byte| char::from(LETTERS[byte % 52])));
    }
    Some(prefix)
}

/// Returns the token issued by the log entry at `index`.
pub(crate) fn token(prefix: &str, index: u64) -> String {
    format!("{prefix}.{}", index.saturating_sub(1))
}

/// Returns the index of the log entry that issued `token`, or `None` if the token is malformed.
pub(crate) fn issuing_index(token: &str) -> Option<u64> {
    split(token).map(|(_, before)| before.saturating_add(1))
}

fn split(token: &str) -> Option<(&str, u64)> {
    let (prefix, number) = token.split_once('.')?;
    let is_number = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
    Some((prefix, number.parse().ok().filter(|_| is_number)?))
}
