//! The replicated lease table: each lease's granted TTL and attached keys.
//!
//! The TTL and the remaining TTL from the leader's last lease checkpoint are replicated. Deadlines
//! depend on a clock and are not; see `node::lessor` for expiry.
//!
//! Invariants:
//! - A key is attached to at most one lease: the one in its latest change.
//! - Every key attached to a lease is live.

use quoin_api::error::Error;

use crate::state_hash::lease_hash;
use crate::tree::{Tree, TreeValue};

/// Maximum TTL of a lease, in seconds.
pub const MAX_LEASE_TTL_S: i64 = 9_000_000_000;

/// All leases by ID. Cloning is cheap and yields an immutable point-in-time copy.
#[derive(Clone, Default)]
pub(crate) struct Leases {
    by_id: Tree<LeaseEntry>,
    /// Wrapping sum of the hashes of all lease IDs, used in the state hash.
    sum: u64,
}

/// The stored fields of a lease. The ID is the tree key.
#[derive(Clone, Default)]
struct LeaseEntry {
    ttl_s: i64,
    remaining_ttl_s: i64,
    keys: Tree<()>,
}

impl TreeValue for LeaseEntry {
    type Column = Vec<Self>;

    /// Counts every entry as live in the tree: a revoked lease is removed and leaves no tombstone.
    fn is_live(&self) -> bool {
        true
    }
}

/// A point-in-time copy of a lease and its attached keys.
#[derive(Clone)]
pub struct Lease {
    /// The lease ID from the grant request.
    pub id: i64,
    /// The granted TTL in seconds.
    pub ttl_s: i64,
    /// The remaining TTL in seconds at the leader's last lease checkpoint, or 0 if there was none.
    pub remaining_ttl_s: i64,
    keys: Tree<()>,
}

/// A change to the lease table caused by applying a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// A lease was granted.
    Granted {
        /// The lease ID.
        id: i64,
        /// The granted TTL in seconds.
        ttl_s: i64,
    },
    /// The lease with this ID was revoked.
    Revoked(i64),
    /// The leader checkpointed leases. Each pair is (lease ID, remaining TTL in seconds), where 0
    /// means the full TTL.
    Checkpointed(Vec<(i64, i64)>),
}

impl Lease {
    /// Returns the number of keys attached to the lease.
    pub fn key_count(&self) -> usize {
        self.keys.count().total
    }

    /// Returns the keys attached to the lease, in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = Vec<u8>> + '_ {
        self.keys.iter().map(|slot| slot.key())
    }
}

impl Leases {
    /// Validates a grant request and adds the lease.
    pub(crate) fn grant(&mut self, id: i64, ttl_s: i64) -> Result<(), Error> {
        // ID 0 means "no lease" in a put, so no key could be attached to such a lease. The checks
        // are in etcd's order, which determines the error.
        if id == 0 {
            return Err(Error::LeaseNotFound);
        }
        if ttl_s > MAX_LEASE_TTL_S {
            return Err(Error::LeaseTtlTooLarge);
        }
        if self.contains(id) {
            return Err(Error::LeaseExists);
        }

        self.restore(id, ttl_s, 0);
        Ok(())
    }

    /// Adds a lease without validation, as when loading stored state.
    pub(crate) fn restore(&mut self, id: i64, ttl_s: i64, remaining_ttl_s: i64) {
        let row = LeaseEntry { ttl_s, remaining_ttl_s, keys: Tree::default() };
        self.by_id.upsert(&ordered(id), |slot| *slot = row);
        self.sum = self.sum.wrapping_add(lease_hash(id));
    }

    /// Removes a lease and returns its attached keys in ascending order.
    pub(crate) fn revoke(&mut self, id: i64) -> Result<Vec<Vec<u8>>, Error> {
        let row = self.by_id.remove(&ordered(id)).ok_or(Error::LeaseNotFound)?;
        self.sum = self.sum.wrapping_sub(lease_hash(id));
        // The order determines the sub revisions of the deletions, so it must be the same on all
        // members.
        Ok(row.keys.iter().map(|slot| slot.key()).collect())
    }

    /// Stores the remaining TTL from a lease checkpoint. Ignores unknown leases.
    pub(crate) fn checkpoint(&mut self, id: i64, remaining_ttl_s: i64) {
        // A lease checkpoint can commit after the lease's revocation, and `upsert` would recreate
        // the lease.
        if self.contains(id) {
            self.by_id.upsert(&ordered(id), |row| row.remaining_ttl_s = remaining_ttl_s);
        }
    }

    pub(crate) fn contains(&self, id: i64) -> bool {
        self.by_id.get(&ordered(id)).is_some()
    }

    /// Attaches `key` to lease `id`. Does nothing if the lease does not exist.
    pub(crate) fn attach(&mut self, id: i64, key: &[u8]) {
        // Puts are validated against the lease table, but a key in an imported database may
        // reference a missing lease.
        if self.contains(id) {
            self.by_id.upsert(&ordered(id), |row| row.keys.upsert(key, |()| ()));
        }
    }

    /// Detaches `key` from lease `id`, if the lease still exists.
    pub(crate) fn detach(&mut self, id: i64, key: &[u8]) {
        if self.contains(id) {
            self.by_id.upsert(&ordered(id), |row| row.keys.remove(key));
        }
    }

    pub(crate) fn get(&self, id: i64) -> Option<Lease> {
        self.by_id.get(&ordered(id)).map(|row| row.with_id(id))
    }

    /// Returns the leases with an ID of at least `id`, in ascending ID order.
    pub(crate) fn iter_from(&self, id: i64) -> impl Iterator<Item = Lease> + '_ {
        let slots = self.by_id.range(&ordered(id), None);
        slots.map(|slot| slot.value().with_id(id_of(&slot.key())))
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.count().total
    }

    /// Returns the IDs of the leases that were granted, revoked or checkpointed since `old`.
    pub(crate) fn changes_since<'a>(&'a self, old: &'a Self) -> impl Iterator<Item = i64> + 'a {
        let is_same = |left: &LeaseEntry, right: &LeaseEntry| {
            (left.ttl_s, left.remaining_ttl_s) == (right.ttl_s, right.remaining_ttl_s)
        };
        self.by_id.changes_since(&old.by_id, is_same).map(|key| id_of(&key))
    }

    /// Returns the sum of the hashes of all lease IDs. It is part of the state hash, which members
    /// compare to detect divergence.
    pub(crate) fn sum(&self) -> u64 {
        self.sum
    }
}

impl LeaseEntry {
    fn with_id(&self, id: i64) -> Lease {
        let Self { ttl_s, remaining_ttl_s, keys } = self;
        Lease { id, ttl_s: *ttl_s, remaining_ttl_s: *remaining_ttl_s, keys: keys.clone() }
    }
}

/// Encodes a lease ID as bytes whose lexicographic order matches the signed numeric order.
fn ordered(id: i64) -> [u8; 8] {
    ((id as u64) ^ (1 << 63)).to_be_bytes()
}

/// Decodes a lease ID from its tree key, in which the sign bit is flipped to sort numerically.
fn id_of(key: &[u8]) -> i64 {
    let bytes = key.try_into().expect("lease table keys have eight bytes");
    (u64::from_be_bytes(bytes) ^ (1 << 63)) as i64
}
