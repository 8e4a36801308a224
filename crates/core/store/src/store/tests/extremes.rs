//! Tests counters at their limits, where a restore or an imported file can put them.

use std::path::Path;
use std::sync::Arc;

use quoin_api::etcdserverpb::AuthRoleAddRequest;
use quoin_vfs::{FileSystem, MemFs};

use super::*;
use crate::auth::Auth;
use crate::revision::{MAX_REVISION, MAX_VERSION};
use crate::salvage::Salvage;
use crate::{Checkpoint, CheckpointError};

/// Saves the store as a checkpoint and loads it again.
fn reload(store: &mut Store) -> Result<Store, CheckpointError> {
    let fs = MemFs::new();
    let dir = Path::new("d");
    fs.create_dir_all(dir).unwrap();

    let conf = store.view().conf();
    store.checkpoint(conf).write(&fs, dir).unwrap();
    Ok(Checkpoint::load_newest(&fs, dir)?.unwrap().store)
}

#[test]
fn writes_stop_at_the_last_revision() {
    let mut store = Store::new();
    store.skip_revisions(MAX_REVISION - 2).unwrap();
    apply(&mut store, grant_request(1, 60)).unwrap();
    let leased = PutRequest { lease: 1, ..put("k", "v") };
    assert_eq!(revision_of(apply(&mut store, put_request(leased))), MAX_REVISION);

    let mut store = reload(&mut store).unwrap();
    let writes = [
        put_request(put("k", "w")),
        delete_request("k"),
        txn_request(vec![Operation::RequestPut(put("k", "w"))]),
        revoke_request(1),
    ];
    for write in writes {
        assert_eq!(apply(&mut store, write).err(), Some(Error::NoSpace));
    }

    let range = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    let read = txn_request(vec![Operation::RequestRange(range)]);
    assert_eq!(revision_of(apply(&mut store, read)), MAX_REVISION);
    assert_eq!(store.lease(1).unwrap().key_count(), 1);
}

#[test]
fn revision_above_the_limit_is_neither_restored_nor_loaded() {
    let mut store = Store::new();
    assert_eq!(store.skip_revisions(i64::MAX - 1), Err(Error::FutureRevision));

    store.kv.revision = i64::MAX;
    let error = reload(&mut store).err().unwrap().to_string();
    assert!(error.contains("an invalid current or compact revision"), "{error}");
}

#[test]
fn version_saturates_and_its_record_stays_valid() {
    let mut store = Store::new();
    apply(&mut store, put_request(put("k", "v"))).unwrap();
    store.kv.index.upsert(b"k", |state| state.latest.version = MAX_VERSION - 1);
    for _ in 0..3 {
        apply(&mut store, put_request(put("k", "v"))).unwrap();
    }

    let mut store = reload(&mut store).unwrap();
    let request = put_request(PutRequest { prev_kv: true, ..put("k", "w") });
    let Ok(EntryReply::Put(response)) = apply(&mut store, request) else {
        panic!("the put succeeds");
    };
    assert_eq!(response.prev_kv.unwrap().version, MAX_VERSION);
}

#[test]
fn auth_revision_saturates() {
    let mut store = Store::new();
    store.auth = Arc::new(Auth::restored(false, u64::MAX, Vec::new(), Vec::new()).unwrap());

    let auth_role_add = Some(AuthRoleAddRequest { name: "r".to_owned() });
    let request = InternalRaftRequest { auth_role_add, ..InternalRaftRequest::default() };
    apply(&mut store, request).unwrap();
    assert_eq!(store.auth.revision(), u64::MAX);
}

#[test]
fn salvage_skips_to_the_last_index() {
    let mut salvage = Salvage::new(Store::new());
    salvage.skip_to(u64::MAX, std::iter::empty());
    salvage.skip_to(u64::MAX, std::iter::empty());

    let salvaged = salvage.finish();
    assert_eq!(salvaged.report.losses.len(), 1);
    assert_eq!(salvaged.store.revision(), MAX_REVISION);
}
