//! Tests the cost of transaction comparisons, in keys scanned and bytes read.

use quoin_api::etcdserverpb::Compare;
use quoin_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};

use super::*;

const VALUE_BYTES: usize = 1 << 20;

/// Creates a store with `keys` keys, each with a 1 MiB value.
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

/// Evaluates the comparisons and returns (succeeded, keys scanned, record bytes read).
fn cost(store: &Store, compare: Vec<Compare>) -> (bool, usize, usize) {
    let request = TxnRequest { compare, ..TxnRequest::default() };
    let mut bound = ReadBudget::UNLIMITED;
    let (response, _) = store.view().txn_within(&request, &mut bound).unwrap().unwrap();
    (response.succeeded, usize::MAX - bound.keys, usize::MAX - bound.bytes)
}

/// 128 comparisons against a 1 MiB value must not read the record when the lengths decide, because
/// comparisons run on the consensus thread.
#[test]
fn value_is_not_read_if_its_length_decides() {
    let store = store_of(2);
    for (result, holds) in [(CompareResult::Equal, false), (CompareResult::NotEqual, true)] {
        let same = || compare("k0000", result, "short");
        let (succeeded, _, bytes) = cost(&store, vec![same(); 128]);
        assert_eq!((succeeded, bytes), (holds, 0), "{result:?}");
    }
    // Every non-empty value is greater than the empty value.
    let compares = vec![compare("k0000", CompareResult::Greater, ""); 128];
    assert_eq!(cost(&store, compares), (true, 1, 0), "one key lookup serves all comparisons");
}

/// Uses 128 comparisons that do need the stored value.
#[test]
fn value_is_read_once_for_all_its_comparisons() {
    let store = store_of(2);
    let keys = (0..128).map(|n| if n % 2 == 0 { "k0000" } else { "k0001" });
    let compares: Vec<Compare> =
        keys.map(|key| compare(key, CompareResult::Greater, "short")).collect();
    let (succeeded, _, bytes) = cost(&store, compares);
    assert!(succeeded);
    assert!(bytes < 2 * VALUE_BYTES + 100, "{bytes} bytes were read");
}

/// A transaction compares the values of a range and then the version of one key. The version
/// comparison fails, so no value may be read.
#[test]
fn values_are_not_read_if_an_index_comparison_fails() {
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
