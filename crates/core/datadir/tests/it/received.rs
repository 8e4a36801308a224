//! Tests receiving a snapshot, with a crash at every disk operation.

use std::sync::Arc;

use bytes::Bytes;
use quoin_datadir::Bootstrap;
use quoin_raft::SnapshotMeta;
use quoin_raft::{Body, ConfState, Index, Message, NodeId, RaftSnapshot, Term};
use quoin_store::{ReceivedDatabase, ReceivedId, Store};
use quoin_vfs::{CrashMode, FileSystem, MemFs};

use crate::fixtures::{METADATA, OPTIONS, TERM, check_same, dir, entries, store_at, write_log};
use quoin_node::recover::{Recovered, recover};

/// Index of the member's last entry.
const OWN: u64 = 12;
/// Index of the snapshot that the member receives.
const SENT: u64 = 22;

/// Returns a disk with a checkpoint and later WAL entries, and the store that they produce.
fn prepared() -> (MemFs, Store) {
    let fs = MemFs::new();
    let shared: Arc<dyn FileSystem> = Arc::new(fs.clone());
    shared.create_dir_all(&dir().store()).unwrap();
    dir().store().ancestors().for_each(|path| shared.sync_dir(path).unwrap());
    let own = &entries(Some("3.7.0"), 30)[..usize::try_from(OWN).unwrap()];
    write_log(&shared, own, OWN);
    let conf = quoin_store::StoredConfState { voters: vec![1, 2], learners: vec![] };
    store_at(own, 8).checkpoint(conf).write(&fs, &dir().store()).unwrap();
    (fs, store_at(own, OWN))
}

/// Returns a peer's snapshot in `term`: the store, its database bytes and the Raft message.
fn sent(term: Term) -> (Store, Vec<u8>, Message) {
    let mut entries = entries(Some("3.7.0"), 30);
    entries.iter_mut().for_each(|entry| entry.term = term);
    let mut store = store_at(&entries, SENT);
    let conf = quoin_store::StoredConfState { voters: vec![1, 2], learners: vec![] };
    let export = store.checkpoint(conf).export().unwrap();
    let bytes = export.map(Result::unwrap).collect::<Vec<_>>().concat();
    let voters = vec![NodeId(1), NodeId(2)];
    let conf = ConfState { voters, learners: vec![] };
    let meta = SnapshotMeta { index: Index(SENT), term, conf };
    let body = Body::Snapshot(RaftSnapshot { meta, data: Bytes::new() });
    (store, bytes, Message { from: NodeId(2), to: NodeId(1), term, body })
}

fn start(fs: &MemFs) -> Result<Recovered<()>, String> {
    let bootstrap = Bootstrap { metadata: METADATA, members: Vec::new() };
    let fs: Arc<dyn FileSystem> = Arc::new(fs.clone());
    let recovered = recover(&fs, &dir(), &OPTIONS, crate::fixtures::options(), &bootstrap);
    let mut recovered = recovered.map_err(|error| error.to_string())?;
    while !recovered.node.turn().idle {}
    Ok(recovered)
}

/// Starts the member, delivers a snapshot, and executes the resulting log work.
fn receive(fs: &MemFs, bytes: &[u8], message: Message) -> Result<(), String> {
    let Recovered { mut node, mut wal, .. } = start(fs)?;
    let text = |error: &dyn ToString| error.to_string();
    let shared: Arc<dyn FileSystem> = Arc::new(fs.clone());
    let received = ReceivedDatabase::begin(shared, &dir().store());
    let mut received = received.map_err(|error| text(&error))?;
    received.push(bytes).map_err(|error| text(&error))?;
    let Body::Snapshot(snapshot) = &message.body else { panic!("expected a snapshot message") };
    let announced = quoin_node::wire::announced(snapshot);
    let loaded = received.finish(&announced).map_err(|error| text(&error))?;
    // A rejected message is not fatal.
    node.step_snapshot(message, loaded.store).ok();
    loop {
        let turn = node.turn();
        turn.log.append_to(&mut wal).map_err(|error| text(&error))?;
        wal.sync().map_err(|error| text(&error))?;
        turn.log.resolve_snapshots(fs, &dir().store()).map_err(|error| text(&error))?;
        if let Some(ready) = turn.log.ready {
            node.persisted(ready);
        }
        if turn.idle {
            return Ok(());
        }
    }
}

fn modes(seed: u64) -> [CrashMode; 4] {
    let subset = |add| CrashMode::Subset { seed: 2 * seed + add };
    [CrashMode::KeepSynced, CrashMode::KeepAll, subset(0), subset(1)]
}

/// A snapshot with a stale term is written to disk before Raft rejects it. It must never replace
/// the member's own checkpoint, even after a restart.
#[test]
fn rejected_snapshot_is_never_used_at_startup() {
    let (_, bytes, stale) = sent(Term(TERM.0 - 1));
    // The same holds for a snapshot with a malformed message.
    let (_, malformed_bytes, malformed) = sent(TERM);
    check_rejected(&malformed_bytes, &Message { term: stale.term, ..malformed });
    check_rejected(&bytes, &stale);
}

fn check_rejected(bytes: &[u8], message: &Message) {
    for stop in 0.. {
        let (fs, own) = prepared();
        fs.stop_after(fs.ops() + stop);
        let outcome = receive(&fs, bytes, message.clone());
        assert!(outcome.is_ok() || fs.stopped(), "{outcome:?}");
        let done = outcome.is_ok();
        for mode in modes(stop) {
            let after = fs.crash(mode);
            let found = start(&after).unwrap_or_else(|error| panic!("{stop} {mode:?}: {error}"));
            check_same(&found.node.store().view(), &own.view());
            assert_eq!(found.received.adopted, None);
            assert_eq!(found.node.raft().last_entry().index, Index(OWN), "{stop} {mode:?}");
            let left = ReceivedId::list(&after, &dir().store()).unwrap();
            assert_eq!(left, [], "{stop} {mode:?}: the rejected snapshot was not deleted");
            // An interrupted transfer leaves a file as large as the leader's database. Startup must
            // delete it, because another transfer may never come.
            let left = after.exists(&dir().store().join("database-received.tmp")).unwrap();
            assert!(!left, "{stop} {mode:?}: the partial transfer was not deleted");
        }
        if done {
            assert!(stop > 20, "only {stop} operations");
            return;
        }
    }
}

/// After any crash, an accepted snapshot is either fully installed or absent, and the WAL matches.
#[test]
fn accepted_snapshot_is_installed_atomically() {
    let (expected, bytes, message) = sent(TERM);
    let (mut finished, mut removed) = (0, 0);
    for stop in 0.. {
        let (fs, own) = prepared();
        fs.stop_after(fs.ops() + stop);
        let outcome = receive(&fs, &bytes, message.clone());
        assert!(outcome.is_ok() || fs.stopped(), "{outcome:?}");
        let done = outcome.is_ok();
        for mode in modes(stop) {
            let what = format!("{stop} {mode:?}");
            let after = fs.crash(mode);
            let exported = quoin_datadir::newest_state(
                &(Arc::new(after.clone()) as Arc<dyn FileSystem>),
                &dir(),
            );
            let found = start(&after).unwrap_or_else(|error| panic!("{what}: {error}"));
            let is_new = found.node.store().applied().index == SENT;
            assert!(is_new || !done, "{what}");
            let expected = if is_new { expected.view() } else { own.view() };
            check_same(&found.node.store().view(), &expected);
            let last = if is_new { SENT } else { OWN };
            assert_eq!(found.node.raft().last_entry().index, Index(last), "{what}");
            finished += u32::from(found.received.adopted.is_some());
            removed += found.received.discarded.len();
            // A read-only load of the directory finds the same state.
            let (state, _) = exported.unwrap().expect("there is a checkpoint");
            assert_eq!(state.applied().index == SENT, is_new, "{what}");
        }
        if done {
            assert!(stop > 20 && finished > 0 && removed > 0, "{stop} {finished} {removed}");
            return;
        }
    }
}

/// The WAL has a snapshot record for the member's own checkpoint. That record must not validate a
/// foreign snapshot with the same index and term.
#[test]
fn own_checkpoint_is_not_replaced_by_snapshot_at_same_index() {
    let (fs, own) = prepared();
    {
        let Recovered { node, mut wal, .. } = start(&fs).unwrap();
        let conf = quoin_store::StoredConfState { voters: vec![1, 2], learners: vec![] };
        let mut store = store_at(&entries(Some("3.7.0"), 30), OWN);
        store.checkpoint(conf).write(&fs, &dir().store()).unwrap();
        let conf = node.raft().conf().clone();
        let meta = SnapshotMeta { index: Index(OWN), term: TERM, conf };
        wal.append_snapshot(&meta).unwrap();
        wal.sync().unwrap();
    }
    // Leave a foreign snapshot at that index on disk, as a crash before its rejection would.
    let mut foreign = Store::new();
    for entry in entries(None, 30).iter().take(usize::try_from(OWN).unwrap()) {
        let data = quoin_datadir::data_of(entry).unwrap();
        foreign.apply(entry.index.0, entry.term.0, data).unwrap();
    }
    let conf = quoin_store::StoredConfState::default();
    let bytes = foreign.checkpoint(conf).export().unwrap();
    let bytes = bytes.map(Result::unwrap).collect::<Vec<_>>().concat();
    let shared: Arc<dyn FileSystem> = Arc::new(fs.clone());
    let mut received = ReceivedDatabase::begin(shared, &dir().store()).unwrap();
    received.push(&bytes).unwrap();
    let announced =
        quoin_store::AnnouncedSnapshot { index: OWN, term: TERM.0, ..Default::default() };
    received.finish(&announced).unwrap();
    let found = start(&fs).unwrap();
    assert_eq!(found.received.discarded.len(), 1);
    check_same(&found.node.store().view(), &own.view());
}
