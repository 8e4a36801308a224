//! Simple tokens: random texts that each member remembers, and forgets when nobody uses them.
//!
//! The entry that gives a token carries its random beginning, so that all members know it. Behind a
//! point stands the number of the entry before that one, by which a member that lags can see that
//! it must wait.
//!
//! Invariant: tokens are bounded in number. If there are too many some are forgotten, and their
//! clients authenticate again.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};

/// The letters of a token, and how many it has, as in etcd.
const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
const PREFIX_LETTERS: usize = 16;
/// Tokens that are remembered.
const TOKENS_MAX: usize = 1 << 18;
/// How long a token lives if the setting is nothing, as in etcd.
const TTL_DEFAULT: Duration = Duration::from_secs(300);
/// How often tokens that have ended are looked for.
const SWEEP_PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct SimpleTokens {
    ttl: Duration,
    tokens: Mutex<Table>,
}

#[derive(Debug)]
struct Table {
    /// By their random beginnings. The hash of a text says nothing about its letters, nor does the
    /// time that a look takes.
    by_prefix: HashMap<String, Token>,
    swept: Instant,
}

#[derive(Debug)]
struct Token {
    user: String,
    due: Instant,
}

impl SimpleTokens {
    pub(crate) fn new(ttl: Duration) -> Self {
        let ttl = if ttl.is_zero() { TTL_DEFAULT } else { ttl };
        let table = Table { by_prefix: HashMap::new(), swept: Instant::now() };
        Self { ttl, tokens: Mutex::new(table) }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        // A table of tokens is whole whatever its last user did.
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn insert(&self, prefix: String, user: String) {
        // A member with signed tokens gives none of these, and anybody could show an empty one.
        if prefix.is_empty() {
            return;
        }
        let now = Instant::now();
        let mut table = self.lock();
        // Not also when it is full: every login would look at all of them on the consensus thread.
        if now >= table.swept + SWEEP_PERIOD {
            table.by_prefix.retain(|_, token| token.due > now);
            table.swept = now;
        }
        if table.by_prefix.len() >= TOKENS_MAX {
            // Any of them: which comes first is random.
            let first = table.by_prefix.keys().next().cloned();
            first.and_then(|prefix| table.by_prefix.remove(&prefix));
        }
        table.by_prefix.insert(prefix, Token { user, due: now + self.ttl });
    }

    pub(crate) fn knows(&self, token: &str) -> bool {
        split(token).is_none_or(|(prefix, _)| self.lock().by_prefix.contains_key(prefix))
    }

    /// Returns whose token it is, and lets it live on.
    pub(crate) fn user_of(&self, token: &str) -> Option<String> {
        // Members of etcd 3.4 number the same entry otherwise, and the beginning alone is as hard
        // to guess, so the number does not count.
        let (prefix, _) = split(token)?;
        let now = Instant::now();
        let mut table = self.lock();
        let found = table.by_prefix.get_mut(prefix).filter(|token| token.due > now)?;
        found.due = now + self.ttl;
        Some(found.user.clone())
    }

    pub(crate) fn remove_user(&self, user: &str) {
        self.lock().by_prefix.retain(|_, token| token.user != user);
    }

    pub(crate) fn clear(&self) {
        self.lock().by_prefix.clear();
    }
}

/// Returns a new beginning, if the system has random numbers.
pub(crate) fn new_prefix() -> Option<String> {
    let random = SystemRandom::new();
    let mut prefix = String::with_capacity(PREFIX_LETTERS);
    let mut bytes = [0; 2 * PREFIX_LETTERS];
    while prefix.len() < PREFIX_LETTERS {
        random.fill(&mut bytes).ok()?;
        // Bytes beyond the last whole round would make some letters more likely.
        let fair = bytes.iter().map(|byte| usize::from(*byte)).filter(|byte| *byte < 4 * 52);
        let left = PREFIX_LETTERS - prefix.len();
        prefix.extend(fair.take(left).map(|byte| char::from(LETTERS[byte % 52])));
    }
    Some(prefix)
}

/// Returns the token that an entry at an index gave.
pub(crate) fn token(prefix: &str, index: u64) -> String {
    format!("{prefix}.{}", index.saturating_sub(1))
}

/// Returns the entry that gave a token, if it has the form of one.
pub(crate) fn entry_of(token: &str) -> Option<u64> {
    split(token).map(|(_, before)| before.saturating_add(1))
}

fn split(token: &str) -> Option<(&str, u64)> {
    let (prefix, number) = token.split_once('.')?;
    let is_number = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
    Some((prefix, number.parse().ok().filter(|_| is_number)?))
}
