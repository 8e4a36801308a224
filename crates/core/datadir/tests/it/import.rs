//! Tests importing etcd data directories, which are built from a WAL and a store exported as a
//! database.

use std::assert_matches;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::raftpb;
use quoin_datadir::{Bootstrap, Imported, OtherMembers, RecoverError, TakeoverError};
use quoin_node::log_work::PinRequest;
use quoin_node::recover::{Recovered, recover, recover_with};
use quoin_raft::{Body, ConfState, Entry, EntryKind, Index, Message, NodeId, SnapshotMeta};
use quoin_store::{
    AppliedEntry, Checkpoint, EntryData, Member, MemberChange, SnapFile, Store, StoredConfState,
};
use quoin_vfs::{CrashMode, FileSystem, MemFs, OpenMode};
use quoin_wal::Wal;

use crate::fixtures::*;

/// Opens the directory, and returns what that imported.
fn import(
    fs: &Arc<dyn FileSystem>,
    dir: &quoin_datadir::DataDir,
) -> Result<Option<Imported>, RecoverError> {
    let bootstrap = Bootstrap { metadata: METADATA, members: Vec::new() };
    Ok(quoin_datadir::open(fs, dir, &OPTIONS, &bootstrap, OtherMembers::Kept, 0)?.imported)
}

fn add_snapshot_record(fs: &Arc<dyn FileSystem>, index: u64) {
    let (mut wal, _) = Wal::open(Arc::clone(fs), &dir().wal(), None, &OPTIONS).unwrap();
    let conf = ConfState { voters: vec![NodeId(1), NodeId(2)], learners: vec![] };
    wal.append_snapshot(&SnapshotMeta { index: Index(index), term: TERM, conf }).unwrap();
    wal.sync().unwrap();
}

/// Imports the database, checks the resulting checkpoint against `expected`, and returns its
/// voters.
#[track_caller]
fn check_imported(fs: &Arc<dyn FileSystem>, expected: &Store) -> Vec<u64> {
    let imported = import(fs, &dir()).unwrap().expect("there is a database");
    assert_eq!(imported.index, expected.applied().index);
    assert_eq!(imported.revision, expected.view().revision());
    let loaded = Checkpoint::load_newest(fs.as_ref(), &dir().store()).unwrap().unwrap();
    assert_eq!(AppliedEntry { index: loaded.index, term: loaded.term }, expected.applied());
    check_same(&loaded.store.view(), &expected.view());
    assert_eq!(import(fs, &dir()).unwrap(), None, "the database is not used again");
    loaded.conf.voters
}

#[test]
fn imports_database_with_membership() {
    let (fs, entries) = (fs(), entries(Some("3.7.0"), 20));
    write_log(&fs, &entries, 20);
    write_database(fs.as_ref(), &database(), &store_at(&entries, 15));
    assert_eq!(check_imported(&fs, &store_at(&entries, 15)), [1, 2]);
}

/// etcd writes its commit index later than its database, so a kill can leave the commit index below
/// the applied index.
#[test]
fn imports_database_ahead_of_commit_index() {
    let (fs, entries) = (fs(), entries(Some("3.7.0"), 20));
    write_log(&fs, &entries, 12);
    write_database(fs.as_ref(), &database(), &store_at(&entries, 15));
    check_imported(&fs, &store_at(&entries, 15));
}

/// etcd before 3.6 keeps its membership in the WAL and in `.snap` files.
#[test]
fn membership_comes_from_wal_or_snap_file() {
    for with_snap_file in [false, true] {
        let (fs, entries) = (fs(), entries(None, 20));
        write_log(&fs, &entries, 20);
        let expected = store_at(&entries, 15);
        write_database(fs.as_ref(), &database(), &expected);
        add_snapshot_record(&fs, 9);
        if with_snap_file {
            let conf = StoredConfState::default();
            let file = store_at(&entries, 9).checkpoint(conf).snap_file();
            let path = dir().snap().join(SnapFile::name(9, TERM.0));
            write(fs.as_ref(), &path, &file.encode());
        }
        assert_eq!(check_imported(&fs, &expected), [1, 2]);
    }
}

/// The member rows of a 3.4 database can be ahead of its applied index. If the import kept a member
/// that a later entry adds, apply would reject that entry and the member would never become a
/// voter.
#[test]
fn imported_membership_is_not_ahead_of_applied_index() {
    let (fs, mut entries) = (fs(), entries(None, 3));
    let data = addition(&member(3));
    let index = Index(entries.len() as u64 + 1);
    entries.push(Entry { kind: EntryKind::ConfChange, term: TERM, index, data });
    write_log(&fs, &entries, index.0);
    let expected = store_at(&entries, index.0 - 1);
    let mut ahead = Store::new();
    let mut last = 0;
    // Skip one entry, so that the database has the added member but not its index.
    for entry in entries.iter().filter(|entry| entry.index.0 != 2) {
        last += 1;
        let data = match entry.kind {
            EntryKind::Normal => EntryData::Normal(&entry.data),
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => EntryData::ConfChange(&entry.data),
        };
        ahead.apply(last, TERM.0, data).unwrap();
    }
    assert_eq!(ahead.applied().index, expected.applied().index);
    write_database(fs.as_ref(), &database(), &ahead);
    assert_eq!(check_imported(&fs, &expected), [1, 2]);
}

/// A cluster adds learners under `--max-learners=3` and restarts without the flag. Replaying under
/// the default limit would drop two voters and allow a second leader.
#[test]
fn replay_keeps_every_promoted_learner() {
    // etcd and older releases write the first form.
    for add in [MemberChange::Add, MemberChange::AddCheckedLearner] {
        let adds = (2..=4).map(|id| add(learner(id)));
        assert_eq!(voters_after(adds.chain((2..=4).map(MemberChange::Promote))), [1, 2, 3, 4]);
    }
}

/// etcd accepted two learners, and rejected a voter at the URL of the second.
#[test]
fn replay_drops_voter_whose_url_belongs_to_deferred_learner() {
    let rival = Member { id: 4, name: String::new(), ..member(3) };
    let adds = [learner(2), learner(3), rival].map(MemberChange::Add);
    for (last, voters) in [(MemberChange::Remove(3), &[1][..]), (MemberChange::Promote(3), &[1, 3])]
    {
        assert_eq!(voters_after(adds.clone().into_iter().chain([last])), voters);
    }
}

fn learner(id: u64) -> Member {
    Member { is_learner: true, name: String::new(), ..member(id) }
}

/// Replays a log with these changes, and returns the voters on which the store and Raft agree.
fn voters_after(changes: impl Iterator<Item = MemberChange>) -> Vec<u64> {
    let fs = fs();
    let entry = |(index, data)| Entry {
        kind: EntryKind::ConfChange,
        term: TERM,
        index: Index(index),
        data,
    };
    let changes = std::iter::once(addition(&member(1))).chain(changes.map(|it| it.encode(0)));
    let entries: Vec<Entry> = (1..).zip(changes).map(entry).collect();
    write_log(&fs, &entries, entries.len() as u64);
    let bootstrap = Bootstrap { metadata: METADATA, members: Vec::new() };
    let recovered = recover::<()>(&fs, &dir(), &OPTIONS, options(), &bootstrap);
    let mut node = recovered.unwrap().node;
    while !node.turn().idle {}
    let voters = node.store().view().conf().voters;
    assert_eq!(node.raft().conf().voters, voters.iter().copied().map(NodeId).collect::<Vec<_>>());
    voters
}

/// After losing quorum, a forced startup keeps all entries, including those not known to be
/// committed.
#[test]
fn force_new_cluster_removes_other_members() {
    let (fs, entries) = (fs(), entries(Some("3.7.0"), 5));
    write_log(&fs, &entries, 4);
    let bootstrap = Bootstrap { metadata: METADATA, members: Vec::new() };
    for others in [OtherMembers::Removed, OtherMembers::Removed, OtherMembers::Kept] {
        let recovered = recover_with::<()>(&fs, &dir(), &OPTIONS, options(), &bootstrap, others);
        let mut node = recovered.unwrap().node;
        while !node.turn().idle {}
        let view = node.store().view();
        assert_eq!(view.membership().members().map(|it| it.id).collect::<Vec<_>>(), [1]);
        assert_eq!(view.membership().member(1), Some(&member(1)));
        assert!(view.membership().is_removed(2));
        let expected = store_at(&entries, entries.len() as u64).view();
        assert_eq!(view.hash_kv(0).unwrap(), expected.hash_kv(0).unwrap());
    }
}

/// The remaining member must become a voter, even if it was a learner.
#[test]
fn force_new_cluster_promotes_learner() {
    let fs = fs();
    let context = Member { is_learner: true, ..member(1) }.to_json(Some(false));
    let r#type = raftpb::ConfChangeType::ConfChangeAddLearnerNode.into();
    let change = raftpb::ConfChange { r#type, node_id: 1, context: context.into(), id: 0 };
    let changes = [addition(&member(2)), Bytes::from(change.encode_to_vec())];
    let kind = EntryKind::ConfChange;
    let entry = |(index, data)| Entry { kind, term: TERM, index: Index(index), data };
    write_log(&fs, &(1..).zip(changes).map(entry).collect::<Vec<_>>(), 2);
    let bootstrap = Bootstrap { metadata: METADATA, members: Vec::new() };
    let recovered =
        recover_with::<()>(&fs, &dir(), &OPTIONS, options(), &bootstrap, OtherMembers::Removed);
    let mut node = recovered.unwrap().node;
    while !node.turn().idle {}
    let members: Vec<Member> = node.store().membership().members().cloned().collect();
    assert_eq!(members, [member(1)]);
}

/// etcd was killed after receiving the leader's database but before installing it.
#[test]
fn imports_received_snapshot_database() {
    let (fs, entries) = (fs(), entries(Some("3.7.0"), 20));
    write_log(&fs, &entries, 20);
    write_database(fs.as_ref(), &database(), &store_at(&entries, 5));
    add_snapshot_record(&fs, 15);
    let refused = import(&fs, &dir()).unwrap_err();
    assert!(
        matches!(
            refused,
            RecoverError::Takeover(TakeoverError::Behind { index: 5, needed: 15, .. })
        ),
        "{refused}"
    );
    let received = dir().snap().join("000000000000000f.snap.db");
    write_database(fs.as_ref(), &received, &store_at(&entries, 15));
    check_imported(&fs, &store_at(&entries, 15));
}

#[test]
fn empty_database_is_not_imported() {
    for has_log in [false, true] {
        let fs = fs();
        write_database(fs.as_ref(), &database(), &Store::new());
        if has_log {
            write_log(&fs, &entries(None, 3), 3);
        }
        assert_eq!(import(&fs, &dir()).unwrap(), None);
    }
}

#[test]
fn inconsistent_files_are_rejected() {
    let (fs, entries) = (fs(), entries(Some("3.7.0"), 20));
    write_database(fs.as_ref(), &database(), &store_at(&entries, 15));
    let refused = import(&fs, &dir()).unwrap_err();
    assert_matches!(refused, RecoverError::Takeover(TakeoverError::NoLog { .. }), "{refused}");
    write_log(&fs, &entries[..10], 10);
    let refused = import(&fs, &dir()).unwrap_err();
    assert!(
        matches!(refused, RecoverError::Takeover(TakeoverError::OutsideLog { index: 15, .. })),
        "{refused}"
    );
    write(fs.as_ref(), &database(), b"not a database");
    let refused = import(&fs, &dir()).unwrap_err();
    assert!(refused.to_string().contains("\"/d/member/snap/db\" is not a bbolt file"), "{refused}");
    assert!(fs.list(&dir().store()).unwrap().is_empty(), "nothing was written");
}

/// A corrupt page can follow many valid ones. bbolt has no checksums for values, so corruption in
/// overflow pages goes undetected.
#[test]
fn corrupt_database_leaves_no_checkpoint() {
    const PAGE: usize = 4096;
    let entries = entries_of(Some("3.7.0"), 20, 5000);
    let expected = store_at(&entries, 15);
    let prepared = prepared(&entries, &expected);
    let file = prepared.open(&database(), OpenMode::Read).unwrap();
    let mut right = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
    file.read_exact_at(&mut right, 0).unwrap();
    let mut refused = 0;
    for page in 2..right.len() / PAGE {
        let mut flipped = right.clone();
        flipped[page * PAGE] ^= 1;
        for (wrong, what) in
            [(&flipped[..], "is corrupt at page"), (&right[..page * PAGE], "is truncated")]
        {
            let fs: Arc<dyn FileSystem> = Arc::new(prepared.crash(CrashMode::KeepAll));
            write(fs.as_ref(), &database(), wrong);
            let Err(error) = import(&fs, &dir()) else { continue };
            let expected_text = format!("\"/d/member/snap/db\" {what}");
            assert!(error.to_string().starts_with(&expected_text), "{error}");
            assert!(
                fs.list(&dir().store()).unwrap().is_empty(),
                "page {page}: the failed import left files behind"
            );
            write(fs.as_ref(), &database(), &right);
            check_imported(&fs, &expected);
            refused += 1;
        }
    }
    assert!(refused > right.len() / PAGE, "only {refused} files were rejected");
}

/// After a crash at any point of the import, the next startup finds either the database or the
/// checkpoint.
#[test]
fn interrupted_import_is_repeated() {
    check_interrupted_import(0, 5);
}

/// The values are large enough that copying them takes many writes.
#[test]
fn interrupted_import_of_large_values_is_repeated() {
    check_interrupted_import(60_000, 12);
}

/// Returns a disk with a fully synced WAL and database.
fn prepared(entries: &[Entry], database_of: &Store) -> MemFs {
    let fs = MemFs::new();
    let shared: Arc<dyn FileSystem> = Arc::new(fs.clone());
    for path in [dir().snap(), dir().store()] {
        shared.create_dir_all(&path).unwrap();
        path.ancestors().for_each(|path| shared.sync_dir(path).unwrap());
    }
    write_log(&shared, entries, 20);
    write_database(shared.as_ref(), &database(), database_of);
    fs
}

fn check_interrupted_import(value_bytes: usize, cuts_min: u64) {
    let entries = entries_of(Some("3.7.0"), 20, value_bytes);
    let expected = store_at(&entries, 15);
    let prepared = prepared(&entries, &expected);
    for cut in 1.. {
        let fs = prepared.crash(CrashMode::KeepAll);
        fs.stop_after(cut);
        let shared: Arc<dyn FileSystem> = Arc::new(fs.clone());
        let done = import(&shared, &dir()).is_ok();
        for mode in [CrashMode::KeepSynced, CrashMode::KeepAll, CrashMode::Subset { seed: cut }] {
            let after: Arc<dyn FileSystem> = Arc::new(fs.crash(mode));
            let again = import(&after, &dir()).unwrap_or_else(|error| panic!("{cut}: {error}"));
            assert!(again.is_some() || !after.list(&dir().store()).unwrap().is_empty());
            let loaded = Checkpoint::load_newest(after.as_ref(), &dir().store()).unwrap().unwrap();
            check_same(&loaded.store.view(), &expected.view());
            let mut names = after.list(&dir().store()).unwrap();
            names.retain(|name| name.starts_with("checkpoint-") || name.starts_with("segment-"));
            assert_eq!(
                names.len(),
                1 + loaded.store.segments().files,
                "crash at operation {cut}: {names:?}"
            );
        }
        if done {
            assert!(cut >= cuts_min, "the import took only {cut} operations");
            return;
        }
    }
}

/// The member stopped between writing a checkpoint and recording it in the WAL.
#[test]
fn unrecorded_checkpoint_is_recorded_after_a_restart() {
    let (fs, entries) = (fs(), entries(Some("3.6.0"), 5));
    write_log(&fs, &entries, 8);
    let mut store = store_at(&entries, 6);
    let checkpoint = store.checkpoint(store.view().conf());
    let write = quoin_store::WriteOptions::default();
    let position = quoin_wal::synced_position(fs.as_ref(), &dir().wal()).unwrap().unwrap();
    quoin_datadir::write_checkpoint(
        fs.as_ref(),
        &dir(),
        &checkpoint,
        position,
        &write,
        &mut |_| (),
    )
    .unwrap();
    let bootstrap = Bootstrap { metadata: METADATA, members: Vec::new() };
    for expected in [Some(Index(6)), None] {
        let recovered = recover::<()>(&fs, &dir(), &OPTIONS, options(), &bootstrap);
        let Recovered { mut node, mut wal, .. } = recovered.unwrap();
        assert!(fs.exists(&dir().snap().join(SnapFile::name(6, TERM.0))).unwrap());
        assert_eq!(node.prepare_stop(), expected.is_none());
        let work = node.turn().log;
        assert_eq!(work.snapshot.as_ref().map(|meta| meta.index), expected);
        work.append_to(&mut wal).unwrap();
        wal.sync().unwrap();
    }
}

/// The WAL may have the only intact copy of a corrupt value.
#[test]
fn repair_is_recorded_and_pins_the_log() {
    let fs = fs();
    write_log(&fs, &entries(Some("3.6.0"), 5), 8);
    let bootstrap = Bootstrap { metadata: METADATA, members: Vec::new() };
    let recovered = recover::<()>(&fs, &dir(), &OPTIONS, options(), &bootstrap);
    let mut node = recovered.unwrap().node;
    node.turn();
    node.pin_log(true);
    node.repair_checkpoint();
    let Some(quoin_node::NodeEvent::Checkpoint(meta, checkpoint)) = node.turn().events.pop() else {
        panic!("no checkpoint starts");
    };
    node.checkpointed(Some((meta, checkpoint.write(fs.as_ref(), &dir().store()).unwrap())));
    let work = node.turn().log;
    assert_eq!(work.snapshot.map(|meta| meta.index), Some(Index(8)));
    assert_eq!(work.pin_request, Some(PinRequest::Start));
}

/// The log has seven segments when the pin starts, and thirteen at the first release.
#[test]
fn pin_keeps_its_initial_size_until_canceled() {
    let fs = fs();
    write_log(&fs, &entries(Some("3.6.0"), 5), 8);
    let bootstrap = Bootstrap { metadata: METADATA, members: Vec::new() };
    let Recovered { mut node, mut wal, .. } =
        recover::<()>(&fs, &dir(), &OPTIONS, options(), &bootstrap).unwrap();
    let add_six_segments = |wal: &mut Wal| {
        for _ in 0..6 {
            let data = Bytes::from(vec![1; OPTIONS.segment_bytes as usize]);
            let index = wal.last_index().next();
            wal.append(None, &[Entry { index, term: TERM, data, ..Entry::default() }]).unwrap();
            wal.sync().unwrap();
        }
    };
    node.turn();
    add_six_segments(&mut wal);

    for (request, retained) in [(Some(true), 7), (None, 7), (Some(true), 7), (Some(false), 1)] {
        if let Some(pins) = request {
            node.pin_log(pins);
        }
        assert!(node.turn().log.is_empty());

        // A new term produces a batch without a release.
        let term = node.raft().term().next();
        let body = Body::Heartbeat {
            commit: Index::ZERO,
            context: Bytes::new(),
            full_voter: NodeId::NONE,
        };
        node.step(Message { from: NodeId(2), to: METADATA.node, term, body }).unwrap();
        node.turn().log.append_to(&mut wal).unwrap();

        add_six_segments(&mut wal);
        wal.release_to(wal.last_index().next()).unwrap();
        let names = fs.list(&dir().wal()).unwrap();
        assert_eq!(names.iter().filter(|name| name.ends_with(".wal")).count(), retained);
    }
}
