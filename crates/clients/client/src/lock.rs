//! A distributed lock that is released on drop.
//!
//! Every acquisition has its own session, and releases the lock by revoking the lease. Deleting the
//! key would not be safe: the put of a canceled acquisition can commit after the delete, and a
//! shared session would keep that key alive. A put that commits after the revocation fails.
//!
//! See `concurrency` for the key layout and the queue.

use std::time::Duration;

use bytes::Bytes;
use quoin_api::error::Error as EtcdError;
use quoin_api::mvccpb::KeyValue;
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::concurrency::{Session, deletion};
use crate::kv::{get_request, revision};
use crate::transaction::Condition;
use crate::{Client, Error};

/// The delay before the key of a held lock is read again after an error.
const RECHECK_DELAY: Duration = Duration::from_millis(500);

/// A held lock.
///
/// Dropping the guard releases the lock in a background task. If that fails, or the runtime stops
/// first, the lock is released when its TTL expires. [`Self::unlock`] waits for the release.
///
/// A process can lose the lock before it notices, for example while it is paused. Protect its
/// writes with [`Self::fence`].
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    lease: RevokeOnDrop,
    pair: KeyValue,
}

impl Client {
    /// Waits for the lock `name`. Waiters acquire it in order of arrival. If the holder dies, the
    /// lock is released after `ttl`, as in [`Self::session`].
    ///
    /// Cancel safe: dropping the future leaves the queue, as does an error. The lock is not
    /// reentrant. It uses the keys under `<name>/`, so no other key or lock may have that prefix.
    pub async fn lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<LockGuard, Error> {
        LockGuard::acquire(self, name.as_ref(), Bytes::new(), ttl).await
    }
}

impl LockGuard {
    pub(crate) async fn acquire(
        client: &Client,
        name: &[u8],
        value: Bytes,
        ttl: Duration,
    ) -> Result<Self, Error> {
        check_name(name)?;
        let session = client.session(ttl).await?;
        let lease =
            RevokeOnDrop { session, client: client.clone(), runtime: Some(Handle::current()) };
        let expired = Error::Server(EtcdError::SessionExpired);
        let mut owned = tokio::select! {
            biased;
            () = lease.session.renewals_stopped() => return Err(expired),
            owned = lease.session.own(name, value) => owned?,
        };
        Ok(Self { lease, pair: owned.found.kvs.pop().ok_or(expired)? })
    }

    /// Returns a condition that holds only while this guard owns the lock.
    pub fn fence(&self) -> Condition {
        Condition::create_revision_is(self.key(), self.token())
    }

    /// Returns a fencing token for other systems. Each holder's token is greater than those of all
    /// earlier holders.
    pub fn token(&self) -> i64 {
        self.pair.create_revision
    }

    /// Returns the key that represents this holder.
    pub fn key(&self) -> &[u8] {
        &self.pair.key
    }

    /// Returns the lock's lease. Keys that are attached to it are deleted with the lock.
    pub fn lease(&self) -> i64 {
        self.lease.session.lease()
    }

    /// Waits until the lock is lost: its key was deleted, or its lease was not renewed in time.
    /// Cancel safe.
    pub async fn lost(&self) {
        tokio::select! {
            () = self.lease.session.renewals_stopped() => {}
            () = self.key_deleted() => {}
        }
    }

    /// Releases the lock. Fails with [`Error::is_session_expired`] if its lease was already gone.
    /// After any other error, the lock is released within its TTL.
    pub async fn unlock(mut self) -> Result<(), Error> {
        let revoked = self.lease.client.lease_revoke(self.lease()).await;
        self.lease.runtime = None;
        match revoked {
            Err(Error::Server(EtcdError::LeaseNotFound)) => {
                Err(Error::Server(EtcdError::SessionExpired))
            }
            revoked => revoked.map(drop),
        }
    }

    /// Waits until the key is gone. An error does not mean that the lock is lost, so this retries;
    /// if the cluster stays unavailable, the session's TTL bounds the wait in `lost`.
    async fn key_deleted(&self) {
        let client = self.lease.client.waiting_for_leader();
        loop {
            if let Ok(found) = client.range(get_request(self.key())).await {
                if found.kvs.first().is_none_or(|pair| pair.create_revision != self.token()) {
                    return;
                }
                if deletion(&client, self.pair.key.clone(), revision(found.header)).await.is_ok() {
                    continue;
                }
            }
            sleep(RECHECK_DELAY).await;
        }
    }
}

/// Rejects the empty name, whose prefix `/` would treat unrelated keys as participants.
pub(crate) fn check_name(name: &[u8]) -> Result<(), Error> {
    if name.is_empty() {
        return Err(Error::invalid_argument("the name of a lock or election must not be empty"));
    }
    Ok(())
}

/// A session whose lease is revoked in the background when it is dropped.
#[derive(Debug)]
struct RevokeOnDrop {
    session: Session,
    client: Client,
    /// The runtime for the revocation, or `None` if it was already attempted. A stored handle lets
    /// a thread outside the runtime drop the guard.
    runtime: Option<Handle>,
}

impl Drop for RevokeOnDrop {
    fn drop(&mut self) {
        if let Some(runtime) = &self.runtime {
            let (client, lease) = (self.client.clone(), self.session.lease());
            // If this fails, the lease expires, because dropping the session stops its renewals.
            runtime.spawn(async move { client.lease_revoke(lease).await.ok() });
        }
    }
}
