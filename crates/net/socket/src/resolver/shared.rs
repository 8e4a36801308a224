//! Lets a DNS lookup outlive its caller, and later callers join it.
//!
//! A dial times out sooner than a query to a silent name server. If each dial started a new lookup,
//! none would get past that server, and members that restart would never find each other.
//!
//! A lookup may also finish between two dials, so its addresses are kept for as long as it took.

use std::net::SocketAddr;

use parking_lot::Mutex;
use tokio::runtime::{Handle, Id};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::conf::ResolvConf;
use super::dns;
use super::error::LookupError;

/// The result of a lookup, once it is complete.
type PendingAddresses = watch::Receiver<Option<Result<Vec<SocketAddr>, LookupError>>>;

/// The running and recent lookups. Each has one task, which the timeouts of `ResolvConf` bound.
static LOOKUPS: Mutex<Vec<(LookupKey, PendingAddresses)>> = Mutex::new(Vec::new());

#[derive(Clone, PartialEq, Eq)]
struct LookupKey {
    /// Another runtime may be blocked, perhaps by this very lookup.
    runtime: Id,
    conf: ResolvConf,
    host: String,
}

/// Like [`dns::addresses`], but joins an equal lookup that is in progress.
pub(super) async fn addresses(
    conf: ResolvConf,
    host: &str,
) -> Result<Vec<SocketAddr>, LookupError> {
    let key = LookupKey { runtime: Handle::current().id(), conf, host: host.to_owned() };
    let mut pending = join(key);

    // The result is missing only if the runtime is shutting down.
    let result = pending.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
    result.unwrap_or_else(|| Err(LookupError::unknown(host)))
}

fn join(key: LookupKey) -> PendingAddresses {
    let mut lookups = LOOKUPS.lock();
    // A task drops its sender when it completes.
    lookups.retain(|(_, pending)| pending.has_changed().is_ok());
    if let Some((_, pending)) = lookups.iter().find(|(other, _)| *other == key) {
        return pending.clone();
    }

    let (sender, pending) = watch::channel(None);
    lookups.push((key.clone(), pending.clone()));
    tokio::spawn(async move {
        let started_at = Instant::now();
        let result = dns::addresses(&key.conf, &key.host).await;
        let is_found = result.is_ok();
        sender.send_replace(Some(result));

        if is_found {
            sleep(started_at.elapsed()).await;
        }
    });
    pending
}
