//! Chooses the leases of restored keys.

use std::cell::RefCell;
use std::collections::BTreeMap;

use quoin_cli::exit::Exit;

use crate::command::scan::ClusterStore;
use crate::errors::rpc_error;

/// Chooses the leases of restored keys.
#[derive(Debug, Default)]
pub(in crate::command) struct LeaseChooser {
    restores_expired: bool,
    /// Whether the old leases may be another cluster's, so that their IDs mean nothing here.
    are_foreign: bool,
    /// Caches the liveness of each lease, so that the applied changes match the ones shown.
    is_live: RefCell<BTreeMap<i64, bool>>,
}

impl LeaseChooser {
    pub(in crate::command) fn new(restores_expired: bool, are_foreign: bool) -> Self {
        Self { restores_expired, are_foreign, is_live: RefCell::default() }
    }

    /// Returns the lease to restore a key with, given its `old` lease and its lease `now` (`None`
    /// if the key is deleted). Returns `None` if the key must stay deleted.
    pub(in crate::command) async fn choose(
        &self,
        store: &impl ClusterStore,
        old: i64,
        now: Option<i64>,
    ) -> Result<Option<i64>, Exit> {
        match (old, now) {
            (0, _) => return Ok(Some(0)),
            // The owner of the key renews this lease, and relies on the key expiring with it.
            (_, Some(now)) if now != 0 => return Ok(Some(now)),
            _ => {}
        }
        if !self.are_foreign && self.is_live(store, old).await? {
            return Ok(Some(old));
        }
        // A lock or registration restored without a lease would never be released.
        Ok((now.is_some() || self.restores_expired).then_some(0))
    }

    async fn is_live(&self, store: &impl ClusterStore, lease: i64) -> Result<bool, Exit> {
        let known = self.is_live.borrow().get(&lease).copied();
        let is_live = match known {
            Some(is_live) => is_live,
            None => store.has_lease(lease).await.map_err(rpc_error)?,
        };
        self.is_live.borrow_mut().insert(lease, is_live);
        Ok(is_live)
    }
}
