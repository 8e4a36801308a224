//! Leader election: a lock whose holder publishes a value.

use std::time::Duration;

use bytes::Bytes;
use quoin_api::error::Error as EtcdError;
use quoin_api::mvccpb::KeyValue;

use crate::concurrency::{Leaders, oldest, prefix};
use crate::kv::{Kv, copy};
use crate::lock::{LockGuard, check_name};
use crate::transaction::{Condition, Op};
use crate::{Client, Error};

/// A named election, for candidates and observers. It uses the keys under `<name>/`, so no other
/// key or election may have that prefix.
#[derive(Clone, Debug)]
pub struct Election {
    client: Client,
    name: Bytes,
}

/// The leadership of an election. Dropping it resigns in the background, like a [`LockGuard`].
#[derive(Debug)]
#[must_use = "dropping the leadership resigns"]
pub struct Leadership {
    kv: Kv,
    guard: LockGuard,
}

/// The successive leaders of an election and their values. [`Election::observe`] creates it.
#[derive(Debug)]
pub struct ElectionObserver {
    leaders: Leaders,
}

impl Client {
    /// Returns the election `name`. Fails only if the name is empty.
    pub fn election(&self, name: impl AsRef<[u8]>) -> Result<Election, Error> {
        check_name(name.as_ref())?;
        Ok(Election { client: self.waiting_for_leader(), name: copy(name) })
    }
}

impl Election {
    /// Waits until the caller is the leader, with `value` as its published value. If the leader
    /// dies, the next candidate takes over after `ttl`.
    ///
    /// Cancel safe: dropping the future withdraws the candidate, as does an error.
    pub async fn campaign(
        &self,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Leadership, Error> {
        let guard = LockGuard::acquire(&self.client, &self.name, copy(value), ttl).await?;
        Ok(Leadership { kv: self.client.kv(), guard })
    }

    /// Returns the current leader's key and value, or `None` if there is no candidate.
    pub async fn leader(&self) -> Result<Option<KeyValue>, Error> {
        Ok(self.client.range(oldest(&prefix(&self.name))).await?.kvs.pop())
    }

    /// Returns an observer that starts with the current leader.
    pub fn observe(&self) -> ElectionObserver {
        ElectionObserver { leaders: self.client.leaders(&self.name) }
    }
}

impl Leadership {
    /// Publishes a new value without an election. Fails, and writes nothing, if the leadership was
    /// lost.
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<(), Error> {
        let put = Op::put_with_lease(self.guard.key(), value, self.guard.lease());
        let outcome = self.kv.txn().when(self.fence()).then(put).commit().await?;
        outcome.succeeded.then_some(()).ok_or(Error::Server(EtcdError::ElectionNotLeader))
    }

    /// Returns a condition that holds only during this leadership.
    pub fn fence(&self) -> Condition {
        self.guard.fence()
    }

    /// Returns a fencing token that is greater than those of all earlier leaders.
    pub fn token(&self) -> i64 {
        self.guard.token()
    }

    /// Waits until the leadership is lost. See [`LockGuard::lost`].
    pub async fn lost(&self) {
        self.guard.lost().await;
    }

    /// Passes the leadership to the next candidate. See [`LockGuard::unlock`].
    pub async fn resign(self) -> Result<(), Error> {
        self.guard.unlock().await
    }
}

impl ElectionObserver {
    /// Waits for a new leader or a newly proclaimed value, and returns the leader's key and value.
    /// May skip a short-lived leader, and may repeat a value after compaction. Cancel safe.
    pub async fn next(&mut self) -> Result<KeyValue, Error> {
        let leader = self.leaders.next().await?.kvs.pop();
        leader.ok_or(Error::Server(EtcdError::ElectionNoLeader))
    }
}
