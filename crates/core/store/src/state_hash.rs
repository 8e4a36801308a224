//! The hash of the replicated state, by which members find out that one of them has another one.
//!
//! It is a sum of numbers, one for each part of the state. An entry takes away the numbers of what
//! it replaces and adds those of what it makes, so it costs what the entry changes and never what
//! the store holds.
//!
//! | part | what it covers |
//! |---|---|
//! | live keys | of each: revision, creation, version, lease |
//! | leases | their IDs |
//! | the rest | revision, alarms, voters, revision of users and roles |
//!
//! The numbers of a key name the change that made it, and so stand for its value. Values that
//! differ although the changes are the same are not found here; their checksums are for that.
//!
//! Not in it: what a member may have otherwise if it took its state from an etcd: the tree of the
//! v2 API, what is left of leases, and how far a compaction has come.
//!
//! Not here: who compares (`quoin_cluster`).

use quoin_api::etcdserverpb::AlarmType;

use crate::alarm::Alarms;
use crate::auth::Auth;
use crate::membership::Membership;

/// Entries from one that is compared to the next.
pub const STATE_POINT_EVERY: u64 = 64;

/// Odd numbers without a pattern, to multiply with.
const FACTORS: [u64; 5] = [
    0x9e37_79b9_7f4a_7c15,
    0xc2b2_ae3d_27d4_eb4f,
    0x1656_67b1_9e37_79f9,
    0xff51_afd7_ed55_8ccd,
    0xc4ce_b9fe_1a85_ec53,
];

/// What members compare after the same entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatePoint {
    /// The last entry applied.
    pub index: u64,
    /// The hash of the state. Members that differ here have other states.
    pub state: u64,
}

/// The sum over the live keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeySums {
    live: u64,
}

impl KeySums {
    /// Replaces what is known of a key: five numbers, or nothing if it is not live.
    pub(crate) fn replace(&mut self, old: Option<[u64; 5]>, new: Option<[u64; 5]>) {
        let (old, new) = (old.map_or(0, mix), new.map_or(0, mix));
        self.live = self.live.wrapping_sub(old).wrapping_add(new);
    }

    /// Adds a key that was there before the member began.
    pub(crate) fn restore(&mut self, known: Option<[u64; 5]>) {
        self.replace(None, known);
    }
}

/// What the state consists of beside keys.
pub(crate) struct Rest<'a> {
    pub(crate) revision: i64,
    pub(crate) leases: u64,
    pub(crate) alarms: &'a Alarms,
    pub(crate) auth: &'a Auth,
    pub(crate) membership: &'a Membership,
}

/// Which hash [`point`] returns. Whoever changes what it covers, or how, gives it the next number:
/// members with different hashes of the same state must not compare them.
pub const STATE_HASH_VERSION: u32 = 2;

/// Returns the hash of a state after an entry.
pub(crate) fn point(index: u64, keys: KeySums, rest: &Rest<'_>) -> StatePoint {
    let add = |sum: u64, number: u64| sum.wrapping_add(number);
    let alarms = rest.alarms.of_kind(AlarmType::None as i32).into_iter();
    let alarms = alarms.map(|it| mix([it.member_id, it.alarm as u64, 0, 0, 0])).fold(0, add);
    // A learner can be deferred on one member and present in a snapshot that another one loaded.
    let voters = rest.membership.members().filter(|member| !member.is_learner);
    let members = voters.map(|it| mix([it.id, 0, 1, 0, 0])).fold(0, add);
    let auth = mix([rest.auth.revision(), rest.auth.is_enabled().into(), 0, 0, 0]);
    let cluster = alarms.wrapping_add(members).wrapping_add(auth);
    let state = mix([keys.live, rest.revision as u64, rest.leases, cluster, index]);
    StatePoint { index, state }
}

/// Returns the number of a lease.
pub(crate) fn lease_number(id: i64) -> u64 {
    mix([id as u64, 0, 0, 0, 0])
}

/// Makes one number of five. They do not wait for each other, which matters for every put.
fn mix(words: [u64; 5]) -> u64 {
    let sum = words.iter().zip(FACTORS).fold(0, |sum: u64, (word, factor)| {
        let product = word.wrapping_add(factor).wrapping_mul(factor);
        sum.wrapping_add(product ^ (product >> 29))
    });
    let mixed = (sum ^ (sum >> 32)).wrapping_mul(FACTORS[3]);
    mixed ^ (mixed >> 29)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message as _;
    use quoin_api::etcdserverpb::{
        DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest, PutRequest,
    };

    use super::*;
    use crate::checkpoint::tests::full_store;
    use crate::{EntryData, Store};

    fn put(key: &str, value: &str) -> InternalRaftRequest {
        let (key, value) = (Bytes::from(key.to_owned()), Bytes::from(value.to_owned()));
        let put = Some(PutRequest { key, value, ..PutRequest::default() });
        InternalRaftRequest { put, ..InternalRaftRequest::default() }
    }

    fn after(requests: &[InternalRaftRequest]) -> StatePoint {
        let mut store = Store::new();
        for (index, request) in (1..).zip(requests) {
            let entry = Bytes::from(request.encode_to_vec());
            store.apply(index, 1, EntryData::Normal(&entry)).unwrap();
        }
        store.view().state_point()
    }

    /// Members of two releases compare their hashes during an upgrade. If this fails although the
    /// store of the test is as it was, [`STATE_HASH_VERSION`] must be the next one.
    #[test]
    fn each_version_has_one_hash() {
        let StatePoint { index, state } = full_store().view().state_point();
        assert_eq!((STATE_HASH_VERSION, index, state), (2, 13, 0x01bf_0ab2_a197_96a3));
    }

    #[test]
    fn whatever_differs_changes_the_hash() {
        let key = Bytes::from_static(b"a");
        let delete_range = Some(DeleteRangeRequest { key, ..DeleteRangeRequest::default() });
        let delete = InternalRaftRequest { delete_range, ..InternalRaftRequest::default() };
        let lease_grant = Some(LeaseGrantRequest { id: 7, ttl: 60 });
        let grant = InternalRaftRequest { lease_grant, ..InternalRaftRequest::default() };
        let (a, b, nothing) = (put("a", "1"), put("b", "1"), InternalRaftRequest::default());
        let states = [
            vec![a.clone(), b.clone(), a.clone()],
            vec![a.clone(), a.clone(), b.clone()],
            vec![a.clone(), b.clone(), delete],
            vec![a.clone(), b.clone(), grant],
            vec![a.clone(), b.clone(), nothing],
        ];
        let mut hashes: Vec<u64> = states.iter().map(|requests| after(requests).state).collect();
        hashes.sort_unstable();
        hashes.dedup();
        assert_eq!(hashes.len(), states.len());
    }
}
