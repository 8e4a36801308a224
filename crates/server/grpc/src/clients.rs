//! Records what each client connection does, for the `Clients` RPC.
//!
//! The transport registers a [`ClientRecord`] for each connection, and every `Caller` refers to
//! it. `renewals` and `writes` refer to the records too, so they can name a client that has
//! disconnected. `listing` and `claims` read all this.
//!
//! Invariants:
//! - The records are local and in memory, and hold no token, password or value.
//! - Their size is bounded by the number of connections, the number of leases and a constant.

mod claims;
mod listing;
mod record;
mod recording;
mod renewals;
mod writes;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;

use parking_lot::Mutex;

pub use listing::lister;
pub use record::ClientRecord;

use self::record::now_ms;
use self::renewals::LastRenewals;
use self::writes::RecentWrites;

/// The clients of a member.
#[derive(Debug, Default)]
pub struct ClientRegistry {
    /// The open connections, by the address of their record.
    open: Mutex<BTreeMap<usize, Arc<ClientRecord>>>,
    renewals: Mutex<LastRenewals>,
    writes: Mutex<RecentWrites>,
}

/// Lists a connection as open until it is dropped.
#[derive(Debug)]
pub struct OpenClient {
    registry: Arc<ClientRegistry>,
    record: Arc<ClientRecord>,
}

impl ClientRegistry {
    /// Registers a connection from `remote`, whose certificate has the name `certified`.
    pub fn open(
        self: &Arc<Self>,
        remote: Option<SocketAddr>,
        certified: Option<Arc<str>>,
    ) -> OpenClient {
        let record = Arc::new(ClientRecord::new(remote, certified, now_ms()));
        self.open.lock().insert(record.id(), Arc::clone(&record));
        OpenClient { registry: Arc::clone(self), record }
    }
}

impl Deref for OpenClient {
    type Target = Arc<ClientRecord>;

    fn deref(&self) -> &Self::Target {
        &self.record
    }
}

impl Drop for OpenClient {
    fn drop(&mut self) {
        self.record.close();
        self.registry.open.lock().remove(&self.record.id());
    }
}
