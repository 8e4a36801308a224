//! An incremental hash of the replicated state, which members compare to detect divergence.
//!
//! The hash is built from sums with one term per element of the state. An entry subtracts the terms
//! of the elements that it replaces and adds those of the new ones, so the cost depends on the size
//! of the change, not on the size of the store.
//!
//! | part | covers |
//! |---|---|
//! | live keys | each key's mod revision, create revision, version and lease |
//! | leases | lease IDs |
//! | other state | store revision, alarms, voters, auth revision and whether auth is enabled |
//!
//! A key's revisions identify the change that wrote it, and so represent its value. Values that
//! differ at the same revision are detected by record checksums, and once by a [`ContentHash`].
//!
//! The hash excludes state that may legitimately differ on a member that got its state from etcd:
//! remaining lease TTLs and compaction progress. The v2 store has a separate hash, because etcd can
//! drop it while the rest of the state stays equal.
//!
//! See `quoin_node::agreement` for the comparison between members.

use quoin_api::etcdserverpb::AlarmType;

use crate::alarm::Alarms;
use crate::auth::Auth;
use crate::membership::Membership;

/// Interval, in log entries, at which the state hash is recorded for comparison.
pub const STATE_POINT_INTERVAL: u64 = 64;

/// Odd, random-looking multipliers for `mix`.
const FACTORS: [u64; 5] = [
    0x9e37_79b9_7f4a_7c15,
    0xc2b2_ae3d_27d4_eb4f,
    0x1656_67b1_9e37_79f9,
    0xff51_afd7_ed55_8ccd,
    0xc4ce_b9fe_1a85_ec53,
];

/// A part of the state that the hashes cover. `etcdutl trial` compares each between the members of
/// an etcd cluster, to predict whether their hashes will agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatePart {
    /// The live keys.
    Keys,
    /// The store's revision.
    Revision,
    /// The lease IDs.
    Leases,
    /// The active alarms.
    Alarms,
    /// The IDs of the voters.
    Voters,
    /// The auth revision, and whether authentication is enabled.
    Auth,
    /// The v2 store.
    V2,
}

impl StatePart {
    /// All parts.
    pub const ALL: [Self; 7] = [
        Self::Keys,
        Self::Revision,
        Self::Leases,
        Self::Alarms,
        Self::Voters,
        Self::Auth,
        Self::V2,
    ];
}

/// The state hash at a log index, which members compare with each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatePoint {
    /// Index of the last applied entry.
    pub index: u64,
    /// The state hash. Members with different hashes at the same index have diverged.
    pub state: u64,
    /// The state hash without the lease IDs. It still covers the lease of each key.
    pub without_leases: u64,
    /// The hash of the v2 store, or 0 if no client has used it.
    pub v2: u64,
}

/// A hash of all key names and values. It covers what a [`StatePoint`] does not, for states that
/// were written without checksums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContentHash {
    /// The revision at which the keys are read.
    pub revision: i64,
    /// The hash.
    pub hash: u32,
}

/// The wrapping sum of the hashes of all live keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeySums {
    live: u64,
}

impl KeySums {
    /// Updates the sum for a change of one key. `old` and `new` are the key's hash inputs, or
    /// `None` if the key is not live.
    pub(crate) fn replace(&mut self, old: Option<[u64; 5]>, new: Option<[u64; 5]>) {
        let old = old.map_or(0, mix);
        let new = new.map_or(0, mix);
        self.live = self.live.wrapping_sub(old).wrapping_add(new);
    }

    /// Adds a key loaded from storage to the sum. `known` is its hash input, or `None` if deleted.
    pub(crate) fn restore(&mut self, known: Option<[u64; 5]>) {
        self.replace(None, known);
    }
}

/// The inputs to the state hash other than the keys.
pub(crate) struct NonKeyState<'a> {
    pub(crate) revision: i64,
    pub(crate) leases: u64,
    pub(crate) alarms: &'a Alarms,
    pub(crate) auth: &'a Auth,
    pub(crate) membership: &'a Membership,
    pub(crate) v2: u64,
}

/// Version of the hash that [`point`] computes. Increment it whenever the inputs or the algorithm
/// change: members must not compare hashes of different versions.
pub const STATE_HASH_VERSION: u32 = 2;

/// Computes the state hash after the entry at `index`.
pub(crate) fn point(index: u64, keys: KeySums, rest: &NonKeyState<'_>) -> StatePoint {
    let [keys, revision, leases, alarms, voters, auth, v2] =
        StatePart::ALL.map(|part| part_hash(part, keys, rest));

    let cluster = alarms.wrapping_add(voters).wrapping_add(auth);
    let state = mix([keys, revision, leases, cluster, index]);
    let without_leases = mix([keys, revision, 0, cluster, index]);
    StatePoint { index, state, without_leases, v2 }
}

fn part_hash(part: StatePart, keys: KeySums, rest: &NonKeyState<'_>) -> u64 {
    match part {
        StatePart::Keys => keys.live,
        StatePart::Revision => rest.revision as u64,
        StatePart::Leases => rest.leases,
        StatePart::Alarms => {
            let alarms = rest.alarms.of_kind(AlarmType::None as i32).into_iter();
            let hashes = alarms.map(|it| mix([it.member_id, it.alarm as u64, 0, 0, 0]));
            hashes.fold(0, u64::wrapping_add)
        }
        StatePart::Voters => {
            // Exclude learners: one member may have deferred a learner's addition while another
            // loaded a snapshot that contains it.
            let voters = rest.membership.members().filter(|member| !member.is_learner);
            voters.map(|voter| mix([voter.id, 0, 1, 0, 0])).fold(0, u64::wrapping_add)
        }
        StatePart::Auth => mix([rest.auth.revision(), rest.auth.is_enabled().into(), 0, 0, 0]),
        StatePart::V2 => rest.v2,
    }
}

/// Returns the hash of a lease ID.
pub(crate) fn lease_hash(id: i64) -> u64 {
    mix([id as u64, 0, 0, 0, 0])
}

/// Hashes five words into one. The multiplications are independent, so the CPU can run them in
/// parallel; this runs for every put.
pub(crate) fn mix(words: [u64; 5]) -> u64 {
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

    /// Members of different releases compare hashes during an upgrade. If this test fails and the
    /// test store is unchanged, increment [`STATE_HASH_VERSION`].
    #[test]
    fn hash_is_stable_within_a_version() {
        let StatePoint { index, state, .. } = full_store().view().state_point();
        assert_eq!((STATE_HASH_VERSION, index, state), (2, 13, 0x01bf_0ab2_a197_96a3));
    }

    #[test]
    fn different_states_have_different_hashes() {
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

    #[test]
    fn hash_without_leases_ignores_only_unused_ones() {
        let lease_grant = Some(LeaseGrantRequest { id: 7, ttl: 60 });
        let grant = InternalRaftRequest { lease_grant, ..InternalRaftRequest::default() };
        let mut leased = put("a", "1");
        leased.put.as_mut().unwrap().lease = 7;

        let absent = after(&[InternalRaftRequest::default(), put("a", "1")]);
        let unused = after(&[grant.clone(), put("a", "1")]);
        let used = after(&[grant, leased]);
        assert_eq!(unused.without_leases, absent.without_leases);
        assert_ne!(used.without_leases, absent.without_leases);
    }
}
