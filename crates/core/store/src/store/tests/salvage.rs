//! Tests the keys that a salvage reports after a gap in the log.

use super::*;
use crate::salvage::{KeyLoss, Salvage};

/// The lost entry detached the key from its lease, so the key survived the revocation.
#[test]
fn revocation_after_a_lost_entry_leaves_its_keys_uncertain() {
    let mut store = Store::new();
    apply(&mut store, grant_request(7, 60)).unwrap();
    apply(&mut store, put_request(PutRequest { lease: 7, ..put("k", "leased") })).unwrap();
    let lost = Bytes::from(put_request(put("k", "permanent")).encode_to_vec());
    let revocation = Bytes::from(revoke_request(7).encode_to_vec());

    let mut salvage = Salvage::new(store);
    salvage.skip_to(3, [&lost].into_iter());
    salvage.apply(4, 1, EntryData::Normal(&revocation));

    assert_eq!(salvage.finish().report.keys, [(b"k".to_vec(), KeyLoss::Uncertain)].into());
}

/// The lost entry revoked the lease, so the member rejected the put.
#[test]
fn put_with_a_lease_after_a_lost_entry_is_uncertain() {
    let mut store = Store::new();
    apply(&mut store, grant_request(7, 60)).unwrap();
    let rejected = put_request(PutRequest { lease: 7, ..put("k", "v") }).encode_to_vec();

    let mut salvage = Salvage::new(store);
    salvage.skip_to(2, std::iter::empty());
    salvage.apply(3, 1, EntryData::Normal(&rejected.into()));

    assert_eq!(salvage.finish().report.keys, [(b"k".to_vec(), KeyLoss::Uncertain)].into());
}
