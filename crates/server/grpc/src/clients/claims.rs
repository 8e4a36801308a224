//! Finds who holds a key, and who waits for it.
//!
//! A registration or a simple lock is one key with a lease. A queued lock or an election is a
//! directory in which each contender has a key that is named after its lease, and waits for all
//! older keys below the directory.

use std::collections::BTreeMap;

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::RangeRequest;
use quoin_api::keys::prefix_end;
use quoin_api::mvccpb::KeyValue;
use quoin_api::quoinpb::KeyClaim;
use quoin_store::View;

use crate::ownership::hexadecimal;

/// The maximum number of keys that are read below the key.
const KEYS_MAX: u64 = 20_000;

/// The claims on a key and on the keys below it.
#[derive(Debug)]
pub(super) struct KeyClaims {
    /// The key with a trailing slash, or the directory of the queue that the key is in.
    pub(super) directory: Bytes,
    /// The claims, without their TTLs and renewers.
    pub(super) claims: Vec<KeyClaim>,
    pub(super) has_too_many_keys: bool,
}

pub(super) fn find(view: &View, key: &Bytes) -> Result<KeyClaims, Error> {
    let read = |key: &Bytes, range_end| {
        let key = key.clone();
        view.range(&RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() })
    };

    let mut pairs = read(key, Bytes::new())?.kvs;
    let directory: Bytes = match pairs.first().and_then(queue_of) {
        Some(queue) => key.slice(..queue.len()),
        None if key.ends_with(b"/") => key.clone(),
        None => [key, &b"/"[..]].concat().into(),
    };

    let end = prefix_end(&directory);
    let has_too_many_keys = view.live_keys(&directory, Some(&end)) > KEYS_MAX;
    // The place of a contender is unknown without the rest of its queue.
    pairs.retain(|pair| !pair.key.starts_with(&directory));
    if !has_too_many_keys {
        pairs.extend(read(&directory, end)?.kvs);
    }

    Ok(KeyClaims { directory, claims: claims_of(&pairs), has_too_many_keys })
}

/// Returns the claims among `pairs`, which are sorted by key.
fn claims_of(pairs: &[KeyValue]) -> Vec<KeyClaim> {
    let mut oldest: BTreeMap<&[u8], &KeyValue> = BTreeMap::new();
    for queue in pairs.iter().filter_map(queue_of) {
        oldest.entry(queue).or_insert_with(|| {
            let below = pairs[pairs.partition_point(|pair| pair.key < queue)..].iter();
            let below = below.take_while(|pair| pair.key.starts_with(queue));
            below.min_by_key(|pair| pair.create_revision).expect("a queue has a contender")
        });
    }

    // Any key that is first in a queue blocks the contenders, even without a lease.
    let blocked: BTreeMap<&Bytes, &[u8]> =
        oldest.iter().map(|(queue, first)| (&first.key, *queue)).collect();
    let mut claimed: Vec<&KeyValue> =
        pairs.iter().filter(|pair| pair.lease != 0 || blocked.contains_key(&pair.key)).collect();
    claimed.sort_by_key(|pair| {
        let queue = queue_of(pair).or_else(|| blocked.get(&pair.key).copied());
        (queue.unwrap_or(&pair.key), pair.create_revision)
    });

    let claim = |pair: &KeyValue| KeyClaim {
        key: pair.key.clone(),
        lease: pair.lease,
        create_revision: pair.create_revision,
        is_waiting: queue_of(pair)
            .is_some_and(|it| oldest[it].create_revision < pair.create_revision),
        ..KeyClaim::default()
    };
    claimed.into_iter().map(claim).collect()
}

/// Returns the directory of a key that is named after its lease. The elections of the library for
/// Node.js have the ID in decimal, but so do the registrations of go-zero, which are no queue.
fn queue_of(pair: &KeyValue) -> Option<&[u8]> {
    let start = pair.key.iter().rposition(|byte| *byte == b'/')? + 1;
    let (directory, name) = pair.key.split_at(start);
    let is_named = |id: String| name == id.as_bytes();
    let is_election = memchr::memmem::find(directory, b"election/").is_some();
    let is_contender = pair.lease != 0
        && (is_named(hexadecimal(pair.lease)) || is_election && is_named(pair.lease.to_string()));
    is_contender.then_some(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the claims among keys with these leases, which were created in this order.
    fn roles(keys: &[(&'static str, i64)]) -> Vec<String> {
        let pairs = keys.iter().zip(1..).map(|(&(key, lease), create_revision)| KeyValue {
            key: key.into(),
            lease,
            create_revision,
            ..KeyValue::default()
        });
        let mut pairs: Vec<KeyValue> = pairs.collect();
        pairs.sort_by(|a, b| a.key.cmp(&b.key));

        let role = |claim: KeyClaim| {
            let role = if claim.is_waiting { "waits" } else { "holds" };
            format!("{role} {}", String::from_utf8_lossy(&claim.key))
        };
        claims_of(&pairs).into_iter().map(role).collect()
    }

    #[test]
    fn contenders_are_listed_in_the_order_of_their_queue() {
        let keys = [("a/ff", 255), ("b/2", 2), ("a/10", 16), ("a/-a", -10), ("b/1", 1)];
        let expected = ["holds a/ff", "waits a/10", "waits a/-a", "holds b/2", "waits b/1"];
        assert_eq!(roles(&keys), expected);
    }

    #[test]
    fn registrations_do_not_wait() {
        let keys = [("web/two", 2), ("web/one", 1), ("web/config", 0)];
        assert_eq!(roles(&keys), ["holds web/one", "holds web/two"]);
        assert_eq!(roles(&[("rpc/20", 20), ("rpc/21", 21)]), ["holds rpc/20", "holds rpc/21"]);

        let election = [("election/a/21", 21), ("election/a/20", 20)];
        assert_eq!(roles(&election), ["holds election/a/21", "waits election/a/20"]);
    }

    #[test]
    fn any_older_key_below_a_lock_blocks_it() {
        assert_eq!(roles(&[("a/note", 0), ("a/1", 1)]), ["holds a/note", "waits a/1"]);
        assert_eq!(roles(&[("a/b/2", 2), ("a/1", 1)]), ["waits a/1", "holds a/b/2"]);
    }
}
