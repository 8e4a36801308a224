//! Passwords: hashed with bcrypt, which takes a processor for a tenth of a second.
//!
//! Invariants:
//! - That work is done on threads for it, a few at a time, and nobody waits for it without end.
//! - A wrong password and a user that does not exist take the same time and get the same answer.
//!
//! The password that was right last is known again by a code that is made with a key of this
//! process, so that thousands of clients can come back at once.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quoin_api::error::Error;
use quoin_log as log;
use quoin_store::Password;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Costs that bcrypt knows, and the one that counts instead of others, as in etcd.
const COSTS: std::ops::RangeInclusive<usize> = 4..=31;
const COST_DEFAULT: u32 = 10;
/// Bytes of a password, as in etcd.
const PASSWORD_BYTES_MAX: usize = 72;
/// How long a client may wait until others' passwords are hashed.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Users whose last right password is known again.
const KNOWN_MAX: usize = 1 << 16;
/// The rest of a hash that no password has, behind its cost.
const NOBODY: &str = "abcdefghijklmnopqrstuuABCDEFGHIJKLMNOPQRSTUVWXYZabcde";

#[derive(Debug)]
pub(crate) struct Passwords {
    cost: u32,
    turns: Arc<Semaphore>,
    known: Option<Known>,
}

/// The last right password of each user.
#[derive(Debug)]
struct Known {
    key: hmac::Key,
    by_user: Mutex<HashMap<String, Right>>,
}

#[derive(Debug)]
struct Right {
    /// The hash for which the password was right.
    hash: Vec<u8>,
    code: hmac::Tag,
}

impl Passwords {
    pub(crate) fn new(cost: usize) -> Self {
        let known_cost = u32::try_from(cost).ok().filter(|_| COSTS.contains(&cost));
        if known_cost.is_none() {
            log::warn!("use default bcrypt cost instead of the invalid given cost",
                "min-cost" => *COSTS.start(), "max-cost" => *COSTS.end(),
                "default-cost" => COST_DEFAULT, "given-cost" => cost);
        }
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new()).ok();
        Self {
            cost: known_cost.unwrap_or(COST_DEFAULT),
            // The other half is for those who have a token.
            turns: Arc::new(Semaphore::new((processors / 2).max(1))),
            known: key.map(|key| Known { key, by_user: Mutex::default() }),
        }
    }

    /// Checks what a user shows.
    pub(crate) async fn check(
        &self,
        expected: Option<Password>,
        name: &str,
        password: &str,
    ) -> Result<(), Error> {
        let hash = match expected {
            Some(Password::None) => return Err(Error::NoPasswordUser),
            Some(Password::Hash(hash)) => hash.to_vec(),
            None => format!("$2a${:02}${NOBODY}", self.cost).into_bytes(),
        };
        let is_known = || self.known.as_ref().is_some_and(|known| known.has(name, &hash, password));
        if is_known() {
            return Ok(());
        }
        let turn = self.turn().await?;
        // After a restart all clients of a user arrive while the first one's password is hashed.
        if is_known() {
            return Ok(());
        }
        let (given, text) = (password.to_owned(), String::from_utf8(hash.clone()));
        // What is no hash was not made for any password.
        let verify = move || text.is_ok_and(|text| bcrypt::verify(given, &text).unwrap_or(false));
        if !in_turn(&turn, verify).await? {
            log::info!("invalid password", "user-name" => name.to_owned());
            return Err(Error::AuthFailed);
        }
        if let Some(known) = &self.known {
            known.insert(name, hash, password);
        }
        Ok(())
    }

    /// Hashes a new password, in the form that an entry has.
    pub(crate) async fn hash(&self, password: &str) -> Result<String, Error> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::PasswordTooLong);
        }
        let (given, cost) = (password.to_owned(), self.cost);
        let turn = self.turn().await?;
        let hashed = in_turn(&turn, move || bcrypt::hash_with_result(given, cost)).await?;
        let parts = hashed.map_err(|_| Error::AuthFailed)?;
        Ok(STANDARD.encode(parts.format_for_version(bcrypt::Version::TwoA)))
    }

    async fn turn(&self) -> Result<Turn, Error> {
        let turn = Arc::clone(&self.turns).acquire_owned();
        let turn = tokio::time::timeout(WAIT_MAX, turn).await;
        turn.map_err(|_| Error::TooManyRequests)?.map(Arc::new).map_err(|_| Error::Stopped)
    }
}

/// The right to hash. It passes on when both the work and its caller are done.
type Turn = Arc<OwnedSemaphorePermit>;

async fn in_turn<T: Send + 'static>(
    turn: &Turn,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    let turn = Arc::clone(turn);
    let done = tokio::task::spawn_blocking(move || {
        // It goes on if the client does not wait for it.
        let _turn = turn;
        work()
    });
    done.await.map_err(|_| Error::Stopped)
}

impl Known {
    fn has(&self, name: &str, hash: &[u8], password: &str) -> bool {
        let by_user = self.by_user.lock().unwrap_or_else(PoisonError::into_inner);
        by_user.get(name).filter(|right| right.hash == hash).is_some_and(|right| {
            hmac::verify(&self.key, password.as_bytes(), right.code.as_ref()).is_ok()
        })
    }

    fn insert(&self, name: &str, hash: Vec<u8>, password: &str) {
        let code = hmac::sign(&self.key, password.as_bytes());
        let mut by_user = self.by_user.lock().unwrap_or_else(PoisonError::into_inner);
        if by_user.len() >= KNOWN_MAX {
            by_user.clear();
        }
        by_user.insert(name.to_owned(), Right { hash, code });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whoever was waiting when a password became known had it hashed again: of a thousand clients
    /// that came back at once, most timed out.
    #[tokio::test]
    async fn a_password_that_becomes_known_during_the_wait_is_not_hashed() {
        let passwords = Passwords { turns: Arc::new(Semaphore::new(0)), ..Passwords::new(4) };
        // No password has this hash, so one that passes was not hashed.
        let hash = || b"no hash".to_vec();
        let check = |password| passwords.check(Some(Password::Hash(hash().into())), "u", password);
        let first = async {
            passwords.known.as_ref().unwrap().insert("u", hash(), "right");
            passwords.turns.add_permits(1);
        };
        let checked = tokio::join!(biased; check("right"), check("wrong"), first);
        assert_eq!(checked, (Ok(()), Err(Error::AuthFailed), ()));
    }
}
