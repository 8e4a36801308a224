//! The Lock service. The client with the oldest key under a lock's name owns the lock.
//!
//! See `ownership` for the keys and for waiting.

use std::sync::Arc;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::DeleteRangeRequest;
use quoin_api::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use super::local_client::LocalClient;
use super::{Caller, Reply, Services, ownership};

/// Creates the caller's key and waits until it is the oldest, which acquires the lock. If the call
/// fails or is canceled before `keep`, the key is deleted.
pub(super) async fn lock(
    services: &Arc<Services>,
    request: LockRequest,
    caller: Caller,
) -> Reply<LockResponse> {
    let LockRequest { name, lease } = request;
    let client = LocalClient::new(services, caller);
    let acquired = ownership::acquire(client, name, lease, None).await?;
    let header = acquired.wait(Error::SessionExpired).await?;
    let key = acquired.claim.key.clone();
    acquired.claim.keep();
    Ok(LockResponse { header, key })
}

/// Deletes the given key, without checking that it belongs to a lock.
pub(super) async fn unlock(
    services: &Arc<Services>,
    request: UnlockRequest,
    caller: Caller,
) -> Reply<UnlockResponse> {
    let delete = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    let deleted = LocalClient::new(services, caller).delete(delete).await?;
    Ok(UnlockResponse { header: deleted.header })
}
