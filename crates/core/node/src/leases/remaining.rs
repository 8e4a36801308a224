//! Encodes a lease's remaining TTL so that only the next quoin leader uses it.
//!
//! Without the `LeaseCheckpoint` feature gate, etcd obeys a positive remaining TTL but never clears
//! it, so every later renewal would be cut short. Checking that all members are quoin is not
//! enough, because etcd can replace a member later and replay its log. etcd ignores a negative
//! value, so a checkpoint is written as:
//!
//! | bits of the negated value | content |
//! |---|---|
//! | 0 to 33 | remaining seconds |
//! | 34 to 62 | low bits of the leader's term |
//!
//! A new leader trusts only the checkpoints of the term directly before its own in the log. Any
//! leader in between may have renewed the lease without clearing the checkpoint.

use quoin_api::encodings::LEASE_SECONDS_BITS;
use quoin_raft::Term;

const SECONDS_MASK: i64 = (1 << LEASE_SECONDS_BITS) - 1;
const TERM_MASK: u64 = (1 << (63 - LEASE_SECONDS_BITS)) - 1;

/// Encodes `left_s` as a checkpoint value for the leader of `term`. Zero seconds clears the
/// checkpoint.
///
/// The value is negative so that etcd ignores it. It includes the term so that only the next leader
/// trusts it.
pub(super) fn encode(left_s: i64, term: Term) -> i64 {
    if left_s <= 0 {
        return 0;
    }
    -(tag(term) << LEASE_SECONDS_BITS | left_s.min(SECONDS_MASK))
}

/// Decodes the remaining seconds from a checkpoint value, regardless of which leader wrote it.
///
/// A negative value also packs the writer's term. A positive one is plain seconds, as in etcd.
pub(super) fn seconds(value: i64) -> i64 {
    if value < 0 { value.wrapping_neg() & SECONDS_MASK } else { value }
}

/// Returns the seconds that a leader inherits from the leader of `previous`, or 0 for the full TTL.
///
/// A positive value comes from etcd or stored data, and may be stale. It yields `i64::MAX`: the
/// lease gets its full TTL, and the leader clears the value because etcd members would obey it.
pub(super) fn inherited(value: i64, previous: Term) -> i64 {
    if value > 0 {
        return i64::MAX;
    }

    let written_tag = value.wrapping_neg() >> LEASE_SECONDS_BITS;
    if written_tag == tag(previous) { seconds(value) } else { 0 }
}

/// Returns the low bits of `term`, which mark a lease checkpoint with the leader that wrote it.
fn tag(term: Term) -> i64 {
    (term.0 & TERM_MASK).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_is_negative_and_valid_for_one_term() {
        for (left_s, term) in [(1, 2), (9_000_000_000, 7), (30, u64::MAX - 1)] {
            let value = encode(left_s, Term(term));
            assert!(value < 0, "etcd would honor {value}");
            assert_eq!((seconds(value), inherited(value, Term(term))), (left_s, left_s));
            assert_eq!(inherited(value, Term(term + 1)), 0);
        }
        assert_eq!(encode(0, Term(2)), 0);
        assert_eq!([0, 9, i64::MIN].map(|value| inherited(value, Term(2))), [0, i64::MAX, 0]);
    }
}
