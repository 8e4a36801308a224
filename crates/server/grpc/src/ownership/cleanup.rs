//! Removes the key of a `Lock` or `Campaign` that failed or was canceled.
//!
//! Invariant: a cleanup deletes the key only at the revision that its own call wrote. It can run
//! long after the client has retried with the same lease, and a retry always rewrites the key.

use std::time::Duration;

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::{Compare, TxnRequest, TxnResponse};
use quoin_runtime::with_late_effect;
use tokio::runtime::Handle;

use super::{created_at, delete_if};
use crate::Reply;
use crate::local_client::LocalClient;

/// The maximum number of attempts to delete a key: about an hour without a leader.
const ATTEMPTS_MAX: u32 = 500;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Deletes a contender's key when it is dropped, unless it was disarmed.
#[derive(Debug)]
pub(super) struct KeyCleanup(Option<WrittenKey>);

#[derive(Clone, Debug)]
struct WrittenKey {
    client: LocalClient,
    key: Bytes,
    /// The revision at which the call wrote the key, if it has.
    revision: Option<i64>,
    /// The lease that was granted just for this key, because the client supplied none.
    own_lease: Option<i64>,
}

impl KeyCleanup {
    /// Creates a guard that removes a lock or election key on drop, once it is written. `own_lease`
    /// is a lease granted just for this key, which is revoked instead.
    pub(super) fn new(client: &LocalClient, key: Bytes, own_lease: Option<i64>) -> Self {
        Self(Some(WrittenKey { client: client.unlimited(), key, revision: None, own_lease }))
    }

    /// Cancels the deletion on drop, because the client now owns the key.
    pub(super) fn disarm(&mut self) {
        self.0 = None;
    }

    /// Runs a transaction that writes the key if it succeeds, and records the revision at which to
    /// delete the key on drop. If the call fails but is applied later, a task deletes the key.
    pub(super) async fn write(
        &mut self,
        client: &LocalClient,
        txn: TxnRequest,
    ) -> Reply<TxnResponse> {
        let (result, mut late_effect) = with_late_effect(client.txn(txn)).await;
        let Some(written) = &mut self.0 else { return result };

        match &result {
            Ok(response) if response.succeeded => {
                written.revision = response.header.map(|header| header.revision);
            }
            Ok(_) => {}
            Err(_) => {
                let written = written.clone();
                tokio::spawn(async move {
                    if let Some(effect) = late_effect.recv().await
                        && effect.succeeded == Some(true)
                    {
                        WrittenKey { revision: Some(effect.revision), ..written }.remove().await;
                    }
                });
            }
        }
        result
    }
}

impl Drop for KeyCleanup {
    /// Deletes the key of a failed or canceled `Lock` or `Campaign` in the background.
    fn drop(&mut self) {
        // Without a runtime the member is shutting down, and the key is deleted when its lease
        // expires.
        if let (Some(written), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn(written.remove());
        }
    }
}

impl WrittenKey {
    /// Deletes the key of a failed `Lock` or `Campaign`. Retries on failure, because the lease may
    /// stay alive, and the key would then block all other contenders.
    ///
    /// Revokes the call's own lease if it has one, and otherwise deletes only an unchanged key.
    async fn remove(self) {
        if self.try_remove(&self.client).await.is_ok() {
            return;
        }

        // The call may have failed because its token expired, or its user lost a permission.
        let root = self.client.as_root();
        for _ in 0..ATTEMPTS_MAX {
            if self.try_remove(&root).await.is_ok() {
                return;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Revokes the lease if it was granted just for this key. Otherwise deletes the key only at the
    /// revision that this call wrote, because a retry by the client may have taken it over.
    async fn try_remove(&self, client: &LocalClient) -> Reply<()> {
        match (self.own_lease, self.revision) {
            (Some(lease), _) => match client.revoke(lease).await {
                Err(status) if status.message() == Error::LeaseNotFound.message() => Ok(()),
                result => result,
            },
            (None, Some(revision)) => {
                let unchanged = Compare {
                    target: CompareTarget::Mod.into(),
                    target_union: Some(TargetUnion::ModRevision(revision)),
                    ..created_at(&self.key, revision)
                };
                delete_if(client, unchanged).await.map(drop)
            }
            (None, None) => Ok(()),
        }
    }
}
