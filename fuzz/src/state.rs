//! A summary of a store's observable state, for comparisons.

use quoin_api::error::Error;
use quoin_api::etcdserverpb::{AlarmMember, AlarmType};
use quoin_store::{AppliedEntry, HashKv, Membership, View};

/// A lease's ID, TTL and attached keys.
type LeaseState = (i64, i64, Vec<Vec<u8>>);

/// The observable state of a store.
#[derive(Debug, PartialEq)]
pub(crate) struct State {
    applied: AppliedEntry,
    revision: i64,
    compacted: i64,
    keys: usize,
    hash: HashKv,
    leases: Vec<LeaseState>,
    alarms: Vec<AlarmMember>,
    membership: Membership,
}

impl State {
    /// Captures the state of `view`.
    pub(crate) fn of(view: &View) -> Result<Self, Error> {
        Ok(Self {
            applied: view.applied(),
            revision: view.revision(),
            compacted: view.compact_revision(),
            keys: view.keys(),
            hash: view.hash_kv(0)?,
            leases: view.leases().map(|it| (it.id, it.ttl_s, it.keys().collect())).collect(),
            alarms: view.alarms(AlarmType::None),
            membership: view.membership().clone(),
        })
    }
}
