//! Password hashing with bcrypt, which costs about 100 ms of CPU time per hash.
//!
//! Invariants:
//! - Hashing runs on blocking threads, with bounded concurrency and a bounded wait.
//! - A wrong password and an unknown user take the same time and return the same error.
//!
//! Each user's last verified password is cached as an HMAC under a per-process key, so that
//! thousands of clients can reconnect at once.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use quoin_api::error::Error;
use quoin_log as log;
use quoin_store::Password;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The valid bcrypt costs. As in etcd, any other value falls back to `COST_DEFAULT`.
const COSTS: std::ops::RangeInclusive<usize> = 4..=31;
const COST_DEFAULT: u32 = 10;
/// Maximum password length, as in etcd.
const PASSWORD_BYTES_MAX: usize = 72;
/// Maximum time that a request waits for a hashing permit.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Maximum number of users in the verified password cache.
const CACHED_USERS_MAX: usize = 1 << 16;
/// Salt and digest of a dummy bcrypt hash that matches no password. Used for unknown users.
const DUMMY_HASH: &str = "abcdefghijklmnopqrstuuABCDEFGHIJKLMNOPQRSTUVWXYZabcde";

#[derive(Debug)]
pub(crate) struct Passwords {
    cost: u32,
    permits: Arc<Semaphore>,
    cache: Option<PasswordCache>,
}

/// Cache of each user's last verified password.
#[derive(Debug)]
struct PasswordCache {
    key: hmac::Key,
    by_user: Mutex<HashMap<String, VerifiedPassword>>,
}

#[derive(Debug)]
struct VerifiedPassword {
    /// The bcrypt hash that the password was verified against.
    hash: Vec<u8>,
    tag: hmac::Tag,
}

impl Passwords {
    pub(crate) fn new(cost: usize) -> Self {
        let valid_cost = u32::try_from(cost).ok().filter(|_| COSTS.contains(&cost));
        if valid_cost.is_none() {
            log::warn!("use default bcrypt cost instead of the invalid given cost",
                "min-cost" => *COSTS.start(), "max-cost" => *COSTS.end(),
                "default-cost" => COST_DEFAULT, "given-cost" => cost);
        }
        let processors = quoin_gocompat::max_processors().min(Semaphore::MAX_PERMITS);
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new()).ok();
        Self {
            cost: valid_cost.unwrap_or(COST_DEFAULT),
            // Leave half of the CPUs for already authenticated clients.
            permits: Arc::new(Semaphore::new((processors / 2).max(1))),
            cache: key.map(|key| PasswordCache { key, by_user: Mutex::default() }),
        }
    }

    /// Verifies `password` against the stored credential `expected`, which is `None` for an unknown
    /// user.
    pub(crate) async fn check(
        &self,
        expected: Option<Password>,
        name: &str,
        password: &str,
    ) -> Result<(), Error> {
        let hash = match expected {
            Some(Password::None) => return Err(Error::NoPasswordUser),
            Some(Password::Hash(hash)) => hash.to_vec(),
            None => self.dummy_hash().into_bytes(),
        };

        let is_cached =
            || self.cache.as_ref().is_some_and(|cache| cache.has(name, &hash, password));
        if is_cached() {
            return Ok(());
        }

        let permit = self.permit().await?;
        // Check the cache again: after a restart, all clients of a user queue up while the first
        // one's password is being verified.
        if is_cached() {
            return Ok(());
        }

        let given = password.to_owned();
        let text = String::from_utf8(hash.clone());
        // A malformed hash matches no password.
        let verify = move || text.is_ok_and(|text| bcrypt::verify(given, &text).unwrap_or(false));
        if !run_blocking(&permit, verify).await? {
            log::info!("invalid password", "user-name" => name.to_owned());
            return Err(Error::AuthFailed);
        }

        if let Some(cache) = &self.cache {
            cache.insert(name, hash, password);
        }
        Ok(())
    }

    /// Hashes a new password and returns the hash as log entries store it: bcrypt, in base64.
    pub(crate) async fn hash(&self, password: &str) -> Result<String, Error> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::PasswordTooLong);
        }
        let (given, cost) = (password.to_owned(), self.cost);
        let permit = self.permit().await?;
        let hashed = run_blocking(&permit, move || bcrypt::hash_with_result(given, cost)).await?;
        let parts = hashed.map_err(|_| Error::AuthFailed)?;
        Ok(STANDARD.encode(parts.format_for_version(bcrypt::Version::TwoA)))
    }

    /// Returns the hash that an unknown user's password is verified against.
    fn dummy_hash(&self) -> String {
        format!("$2a${:02}${DUMMY_HASH}", self.cost)
    }

    async fn permit(&self) -> Result<HashPermit, Error> {
        let permit = Arc::clone(&self.permits).acquire_owned();
        let permit = tokio::time::timeout(WAIT_MAX, permit).await;
        permit.map_err(|_| Error::TooManyRequests)?.map(Arc::new).map_err(|_| Error::Stopped)
    }
}

/// A permit to run bcrypt. It is released once both the blocking task and its caller have finished.
type HashPermit = Arc<OwnedSemaphorePermit>;

async fn run_blocking<T: Send + 'static>(
    permit: &HashPermit,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    let permit = Arc::clone(permit);
    let done = tokio::task::spawn_blocking(move || {
        // Hold the permit here, because the work continues even if the request is canceled.
        let _permit = permit;
        work()
    });
    done.await.map_err(|_| Error::Stopped)
}

impl PasswordCache {
    fn has(&self, name: &str, hash: &[u8], password: &str) -> bool {
        let by_user = self.by_user.lock();
        by_user.get(name).filter(|verified| verified.hash == hash).is_some_and(|verified| {
            hmac::verify(&self.key, password.as_bytes(), verified.tag.as_ref()).is_ok()
        })
    }

    fn insert(&self, name: &str, hash: Vec<u8>, password: &str) {
        let tag = hmac::sign(&self.key, password.as_bytes());
        let mut by_user = self.by_user.lock();
        if by_user.len() >= CACHED_USERS_MAX {
            by_user.clear();
        }
        by_user.insert(name.to_owned(), VerifiedPassword { hash, tag });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rejecting unknown users faster would let any client enumerate user names by timing.
    #[tokio::test]
    async fn unknown_user_costs_as_much_hashing_as_wrong_password() {
        let passwords = Passwords { permits: Arc::new(Semaphore::new(0)), ..Passwords::new(5) };

        // bcrypt rejects a malformed hash without hashing.
        let dummy = passwords.dummy_hash();
        assert!(!bcrypt::verify("x", &dummy).unwrap());
        assert_eq!(dummy.parse::<bcrypt::HashParts>().unwrap().get_cost(), 5);

        let mut check = std::pin::pin!(passwords.check(None, "nobody", "x"));
        let first = tokio::select! {
            biased;
            checked = &mut check => Some(checked),
            () = std::future::ready(()) => None,
        };
        assert_eq!(first, None, "the check waits for its turn to hash");
        passwords.permits.add_permits(1);
        assert_eq!(check.await, Err(Error::AuthFailed));
    }

    /// Requests that queue for a permit while their password gets cached must skip bcrypt.
    /// Otherwise most of a thousand clients that reconnect at once time out.
    #[tokio::test]
    async fn password_cached_while_waiting_is_not_hashed_again() {
        let passwords = Passwords { permits: Arc::new(Semaphore::new(0)), ..Passwords::new(4) };
        // No password matches this hash, so a successful check must have come from the cache.
        let hash = || b"no hash".to_vec();
        let check = |password| passwords.check(Some(Password::Hash(hash().into())), "u", password);
        let first = async {
            passwords.cache.as_ref().unwrap().insert("u", hash(), "right");
            passwords.permits.add_permits(1);
        };
        let checked = tokio::join!(biased; check("right"), check("wrong"), first);
        assert_eq!(checked, (Ok(()), Err(Error::AuthFailed), ()));
    }
}
