//! Connects a member to its cluster's witness. [`quoin_raft::witness`] has the terms and the
//! protocol, and `quoin_witness` the storage.
//!
//! This file executes Raft's requests. `setting` changes the witness, `retire` disposes of old
//! records, `write_check` proves that this member can write, `record` encodes a record, and
//! `status` describes the witness to operators.

mod record;
mod retire;
mod setting;
mod status;
mod write_check;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quoin_peer::Dialer;
use quoin_raft::{WitnessRequest, WitnessResponse};
use quoin_runtime::{Input, NodeHandle};
use quoin_witness::Store;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use status::Observations;
pub use status::{WitnessError, WitnessRecordError, WitnessState, WitnessStatus};

/// Maximum number of requests in flight. Further ones are dropped, and Raft repeats them.
const REQUESTS_MAX: usize = 32;
/// Maximum number of compare-and-swap attempts per request.
const ATTEMPTS_MAX: usize = 4;
/// Delay after a failed attempt of a background task.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// A member's client for the witness.
#[derive(Debug)]
pub struct WitnessClient {
    member: Arc<NodeHandle>,
    dialer: Dialer,
    runtime: Handle,
    permits: Arc<Semaphore>,
    /// The store that was last used, with its URL.
    store: Mutex<Option<(String, Store)>>,
    observations: Mutex<Observations>,
}

impl WitnessClient {
    /// Creates a client. `dialer` connects to an `etcd witness` server.
    pub fn new(member: Arc<NodeHandle>, dialer: Dialer, runtime: Handle) -> Self {
        let permits = Arc::new(Semaphore::new(REQUESTS_MAX));
        let store = Mutex::default();
        let observations = Mutex::default();
        Self { member, dialer, runtime, permits, store, observations }
    }

    /// Executes a request in the background, and passes its outcome to Raft.
    ///
    /// Drops the request if it names an obsolete record, or if too many are in flight. Raft repeats
    /// a request that gets no response.
    pub(crate) fn ask(self: &Arc<Self>, request: WitnessRequest) {
        let view = self.member.view();
        let witness = view.membership().witness().filter(|it| it.record == Some(request.name));
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        let (Some(witness), Ok(permit)) = (witness, permit) else { return };

        let this = Arc::clone(self);
        let url = witness.url.clone();
        self.runtime.spawn(async move {
            let outcome = this.execute(&url, &request).await;
            this.observe(&url, request.name, |seen| seen.observe_request(&request, &outcome));
            if let Ok(Some(response)) = outcome {
                // If the input queue is full, the response is lost like any other message.
                this.member.input(Input::Witness(Box::new(response))).ok();
            }
            drop(permit);
        });
    }

    /// Applies Raft's request to the witness's record by compare-and-swap. Returns `None` if the
    /// record is missing or corrupt.
    ///
    /// The witness is passive storage, so this member computes its response.
    async fn execute(
        &self,
        url: &str,
        request: &WitnessRequest,
    ) -> Result<Option<WitnessResponse>, WitnessRecordError> {
        let store = self.store(url)?;
        let name = self.record_name(request.name);
        for _ in 0..ATTEMPTS_MAX {
            let Some((bytes, version)) = store.read(&name).await? else { return Ok(None) };
            let Some(before) = record::decode(&bytes)? else { return Ok(None) };

            let response = before.respond(request.clone());
            if response.record == before {
                return Ok(Some(response));
            }

            let written = store.write(&name, record::encode(&response.record), Some(&version));
            if written.await? {
                return Ok(Some(response));
            }
        }
        Err(WitnessRecordError::Contended)
    }

    /// Returns a client for the witness's storage at `url`, which is S3 or an `etcd witness`
    /// server.
    fn store(&self, url: &str) -> Result<Store, quoin_witness::Error> {
        let mut cached = self.store.lock();
        if let Some((_, store)) = cached.as_ref().filter(|(cached, _)| cached == url) {
            return Ok(store.clone());
        }

        let store = Store::open(url, self.dialer.clone())?;
        *cached = Some((url.to_owned(), store.clone()));
        Ok(store)
    }

    /// Returns the storage key of the record `name`. The cluster ID lets clusters share a store.
    fn record_name(&self, name: u64) -> String {
        format!("{:016x}-{name:016x}", self.member.cluster_id)
    }

    /// Records a request's outcome for the witness's status by calling `update`, unless the
    /// membership has since replaced the record `name`.
    fn observe(&self, url: &str, name: u64, update: impl FnOnce(&mut Observations)) {
        if self.member.view().membership().witness_record() == Some(name) {
            self.observations.lock().update(url, name, update);
        }
    }

    /// Returns this member's knowledge of the witness, or `None` if the cluster has none.
    pub fn status(&self) -> Option<WitnessStatus> {
        self.observations.lock().status(self.member.view().membership())
    }
}
