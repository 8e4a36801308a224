//! Detects transaction branches that write a key twice: two puts of the same key, or a put inside a
//! deleted range. Deletes may overlap each other. The two branches of a nested transaction may also
//! overlap, since only one of them runs.
//!
//! As in etcd, a delete with `range_end` set to `\0` (normally "no upper bound") is compared
//! literally here, so it never overlaps.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::RequestOp;
use quoin_api::etcdserverpb::request_op::Request;

type Puts<'a> = BTreeSet<&'a [u8]>;

/// Rejects a branch that writes a key twice, including in nested transactions.
pub(super) fn check_branch(operations: &[RequestOp]) -> Result<(), Error> {
    match operations {
        // Fast path for a single operation, such as a compare-and-swap.
        [only] if !matches!(only.request, Some(Request::RequestTxn(_))) => Ok(()),
        _ => writes(operations).map(|_| ()),
    }
}

/// Collects the puts and deletes of a branch, and fails if they overlap.
fn writes(operations: &[RequestOp]) -> Result<(Puts<'_>, Deletes), Error> {
    let mut deletes = Deletes::default();
    // Collect deletes first, so that each put is also checked against later deletes.
    for operation in operations {
        if let Some(Request::RequestDeleteRange(delete)) = &operation.request {
            let end = if delete.range_end.is_empty() {
                [&delete.key[..], &[0]].concat()
            } else {
                delete.range_end.to_vec()
            };
            deletes.add(delete.key.to_vec(), end);
        }
    }

    let mut puts = Puts::new();
    for operation in operations {
        if let Some(Request::RequestTxn(inner)) = &operation.request {
            // Only one branch runs, so the two cannot conflict with each other. Check both against
            // the earlier writes before adding either.
            let (puts_then, deletes_then) = writes(&inner.success)?;
            let (puts_else, deletes_else) = writes(&inner.failure)?;
            let overlaps = puts_then.iter().any(|key| puts.contains(key))
                || puts_else.iter().any(|key| puts.contains(key))
                || puts_then.iter().chain(&puts_else).any(|key| deletes.cover(key));
            if overlaps {
                return Err(Error::DuplicateKey);
            }

            puts.extend(puts_then);
            puts.extend(puts_else);
            deletes.join(deletes_then);
            deletes.join(deletes_else);
        }
    }

    for operation in operations {
        // Check this branch's puts last, to catch conflicts with nested transactions.
        if let Some(Request::RequestPut(put)) = &operation.request
            && (!puts.insert(&put.key) || deletes.cover(&put.key))
        {
            return Err(Error::DuplicateKey);
        }
    }
    Ok((puts, deletes))
}

/// Disjoint deleted key ranges, as a map from start key to end key.
#[derive(Default)]
struct Deletes {
    ends: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Deletes {
    fn add(&mut self, mut begin: Vec<u8>, mut end: Vec<u8>) {
        // Ignore empty ranges. This includes an end of `\0`, which sorts before all other keys.
        if begin >= end {
            return;
        }

        // Merge overlapping and adjacent ranges, so that `cover` needs only one predecessor lookup.
        while let Some((before, before_end)) = self.ends.range(..=end.clone()).next_back() {
            if *before_end < begin {
                break;
            }
            let before = before.clone();
            let before_end = self.ends.remove(&before).expect("the range was just found");
            end = end.max(before_end);
            begin = begin.min(before);
        }
        self.ends.insert(begin, end);
    }

    fn join(&mut self, other: Self) {
        for (begin, end) in other.ends {
            self.add(begin, end);
        }
    }

    /// Returns whether `key` is in one of the deleted ranges.
    fn cover(&self, key: &[u8]) -> bool {
        let before =
            self.ends.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        before.is_some_and(|(_, end)| key < end.as_slice())
    }
}
