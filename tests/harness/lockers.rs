//! A lock workload: clients compete for one lock, and write a value while they own its key.
//!
//! The history must show that each such write came from the oldest waiter, and was applied once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quoin_api::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest};
use quoin_api::v3lockpb::LockRequest;
use tonic::Status;
use tonic::transport::Channel;

use crate::background::{Background, runtime};
use crate::history::History;
use crate::rpc;

/// Prefix of all keys in the workload.
pub const PREFIX: &str = "mutex/";
const LOCK: &str = "mutex/queue";
const GUARDED: &str = "mutex/guarded";
const CLIENTS: usize = 2;
const TTL_S: i64 = 5;
const HOLD: Duration = Duration::from_millis(700);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Handle to the clients, each of which has a thread.
#[derive(Debug)]
pub struct Lockers([Background<()>; CLIENTS]);

impl Lockers {
    /// Starts clients whose values have `padding` extra bytes.
    pub fn start(endpoints: &[String], padding: usize) -> Self {
        Self(std::array::from_fn(|number| {
            let endpoints = endpoints.to_vec();
            Background::spawn(move |running| {
                let urls = endpoints.iter().cycle().skip(number);
                for url in urls.take_while(|_| running.is_on()) {
                    let turn = async { hold(rpc::channel(url, CALL_TIMEOUT), padding).await };
                    runtime().block_on(turn).ok();
                    std::thread::sleep(HOLD / 2);
                }
            })
        }))
    }

    /// Stops the clients.
    ///
    /// # Panics
    /// If a client panicked.
    pub fn stop(self) {
        self.0.into_iter().for_each(Background::stop);
    }
}

async fn hold(channel: Channel, padding: usize) -> Result<(), Status> {
    let mut leases = rpc::lease(channel.clone());
    let lease = leases.lease_grant(LeaseGrantRequest { ttl: TTL_S, id: 0 }).await?.into_inner().id;
    let locked = rpc::lock(channel.clone()).lock(LockRequest { name: LOCK.into(), lease }).await;

    if let Ok(locked) = locked {
        // The lease fences the write: it fails once the lock's key is gone.
        let value = [&locked.into_inner().key[..], &vec![b' '; padding]].concat().into();
        rpc::kv(channel)
            .put(PutRequest { key: GUARDED.into(), value, lease, ..PutRequest::default() })
            .await?;
        tokio::time::sleep(HOLD).await;
    }
    leases.lease_revoke(LeaseRevokeRequest { id: lease }).await.map(drop)
}

/// Returns the number of guarded writes in `history`.
///
/// # Errors
/// If one was made without the lock, or applied twice.
pub fn check(history: &History) -> Result<usize, String> {
    let mut waiters = BTreeMap::new();
    let mut writers = BTreeSet::new();
    for (revision, change) in history.changes() {
        for (key, entry) in change.iter().filter(|(key, _)| key.starts_with(LOCK)) {
            match entry {
                Some(entry) => waiters.insert(key.as_str(), entry.created),
                None => waiters.remove(key.as_str()),
            };
        }

        let Some(Some(entry)) = change.get(GUARDED) else { continue };
        let writer = entry.value.split(' ').next().unwrap_or_default();
        let owner = waiters.iter().min_by_key(|(_, created)| **created).map(|(key, _)| *key);
        if owner != Some(writer) || !writers.insert(writer) {
            return Err(format!(
                "revision {revision} is a write by {writer}; the owner is {owner:?}"
            ));
        }
    }
    Ok(writers.len())
}
