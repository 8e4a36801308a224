//! The connection that last granted or renewed each lease through this member.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::ClientRecord;

/// The number of entries that are checked for each new one. About one in this many entries is then
/// that of a revoked lease.
const SWEPT_PER_LEASE: usize = 3;

#[derive(Debug, Default)]
pub(super) struct LastRenewals {
    pub(super) by_lease: BTreeMap<i64, LastRenewal>,
    /// The lease that was checked last.
    swept: i64,
}

#[derive(Clone, Debug)]
pub(super) struct LastRenewal {
    pub(super) client: Arc<ClientRecord>,
    pub(super) at_ms: u64,
}

impl LastRenewals {
    pub(super) fn record(
        &mut self,
        lease: i64,
        client: &Arc<ClientRecord>,
        at_ms: u64,
        exists: impl Fn(i64) -> bool,
    ) {
        let renewal = LastRenewal { client: Arc::clone(client), at_ms };
        if self.by_lease.insert(lease, renewal).is_some() {
            return;
        }

        for _ in 0..SWEPT_PER_LEASE {
            let later = self.by_lease.range((Bound::Excluded(self.swept), Bound::Unbounded));
            let (&next, _) = later.chain(&self.by_lease).next().expect("the new lease stays");
            self.swept = next;
            // The leader may have renewed a lease that this member has not applied yet.
            if next != lease && !exists(next) {
                self.by_lease.remove(&next);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revoked_leases_are_forgotten_and_live_ones_are_not() {
        const LIVE: i64 = 100;
        let client = Arc::new(ClientRecord::new(None, None, 0));
        for direction in [1, -1] {
            let mut renewals = LastRenewals::default();
            for newest in 1..10_000 {
                let exists = |lease: i64| lease.abs() > newest - LIVE;
                renewals.record(newest * direction, &client, 0, exists);

                let live = renewals.by_lease.keys().filter(|lease| exists(**lease)).count();
                assert_eq!(live as i64, newest.min(LIVE));
                assert!(renewals.by_lease.len() <= 2 * LIVE as usize, "{direction}, {newest}");
            }
        }
    }
}
