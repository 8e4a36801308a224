//! What comparisons cost, counted in keys that are looked at and bytes that are read.

use quoin_api::etcdserverpb::Compare;
use quoin_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};

use super::*;

const VALUE_BYTES: usize = 1 << 20;

/// A store with some keys whose values have a megabyte each.
fn store_of(keys: usize) -> Store {
    let mut store = Store::new();
    for key in 0..keys {
        let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
        let key = Bytes::from(format!("k{key:04}"));
        apply(&mut store, put_request(PutRequest { key, value, ..Default::default() })).unwrap();
    }
    store
}

fn compare(key: &str, result: CompareResult, value: impl Into<Bytes>) -> Compare {
    Compare {
        result: result as i32,
        target: CompareTarget::Value as i32,
        key: Bytes::copy_from_slice(key.as_bytes()),
        target_union: Some(TargetUnion::Value(value.into())),
        ..Compare::default()
    }
}

/// Whether the comparisons hold, how many keys they look at, and how many bytes of records they
/// read.
fn cost(store: &Store, compare: Vec<Compare>) -> (bool, usize, usize) {
    let request = TxnRequest { compare, ..TxnRequest::default() };
    let mut bound = Bound::NONE;
    let (response, _) = store.view().txn_within(&request, &mut bound).unwrap().unwrap();
    (response.succeeded, usize::MAX - bound.keys, usize::MAX - bound.bytes)
}

/// A client sent transactions of 128 comparisons with a value of a megabyte. Each comparison read
/// the whole record, on the thread that orders all writes.
#[test]
fn values_of_other_lengths_are_not_read() {
    let store = store_of(2);
    for (result, holds) in [(CompareResult::Equal, false), (CompareResult::NotEqual, true)] {
        let same = || compare("k0000", result, "short");
        let (succeeded, _, bytes) = cost(&store, vec![same(); 128]);
        assert_eq!((succeeded, bytes), (holds, 0), "{result:?}");
    }
    // Whatever a value is, it is not less than the empty one.
    let compares = vec![compare("k0000", CompareResult::Greater, ""); 128];
    assert_eq!(cost(&store, compares), (true, 1, 0), "one look for all");
}

/// The same, with comparisons that need the value.
#[test]
fn a_value_is_read_once_for_all_comparisons_with_it() {
    let store = store_of(2);
    let keys = (0..128).map(|n| if n % 2 == 0 { "k0000" } else { "k0001" });
    let compares: Vec<Compare> =
        keys.map(|key| compare(key, CompareResult::Greater, "short")).collect();
    let (succeeded, _, bytes) = cost(&store, compares);
    assert!(succeeded);
    assert!(bytes < 2 * VALUE_BYTES + 100, "{bytes} bytes were read");
}

/// A transaction compared the values of a range, and then the version of one key, which was another
/// one: all values had been read for nothing.
#[test]
fn no_value_is_read_where_the_index_decides() {
    let store = store_of(10);
    let all =
        Compare { range_end: Bytes::from_static(b"l"), ..compare("k", CompareResult::Less, "w") };
    let (succeeded, _, bytes) = cost(&store, vec![all.clone()]);
    assert!(succeeded);
    assert!((10 * VALUE_BYTES..10 * VALUE_BYTES + 1000).contains(&bytes), "{bytes} bytes");
    let version = Compare {
        target: CompareTarget::Version as i32,
        target_union: Some(TargetUnion::Version(7)),
        ..compare("k0003", CompareResult::Equal, "")
    };
    let (succeeded, _, bytes) = cost(&store, vec![all, version]);
    assert_eq!((succeeded, bytes), (false, 0));
}
