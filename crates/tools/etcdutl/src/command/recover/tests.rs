use std::path::Path;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest, RequestHeader};
use quoin_datadir::rebuild;
use quoin_node::recover::recover;
use quoin_raft::{Entry, EntryKind, HardState, Index, NodeId, Term};
use quoin_store::{Member, MemberChange};
use quoin_vfs::{CrashMode, MemFs};

use super::*;

fn dir() -> DataDir {
    DataDir::new(Path::new("/data")).with_wal(Path::new("/disk/wal"))
}

fn metadata(id: u64) -> WalMetadata {
    WalMetadata { node: NodeId(id), cluster: 9 }
}

fn member(id: u64) -> Member {
    Member { id, peer_urls: vec![format!("http://m{id}:2380")], ..Member::default() }
}

/// Returns the files of member `id`. Its log has the voters 1 to 3, the learner 4, and one write
/// that is not known to be committed.
fn stopped(id: u64) -> MemFs {
    let (disk, options) = (MemFs::new(), idle_options(metadata(id)));
    let fs: Arc<dyn FileSystem> = Arc::new(disk.clone());
    let bootstrap = Bootstrap { metadata: metadata(id), members: Vec::new() };
    let started = recover::<()>(&fs, &dir(), &WalOptions::default(), options, &bootstrap);
    let mut wal = started.expect("the member starts").wal;
    let change = |id| MemberChange::Add(Member { is_learner: id == 4, ..member(id) }).encode(0);
    let request = InternalRaftRequest {
        header: Some(RequestHeader { id: 1, ..RequestHeader::default() }),
        put: Some(PutRequest { key: Bytes::from("key"), ..PutRequest::default() }),
        ..InternalRaftRequest::default()
    };
    let entry = |index, kind, data| Entry { kind, term: Term(1), index: Index(index), data };
    let mut log: Vec<_> = (1..=4).map(|id| entry(id, EntryKind::ConfChange, change(id))).collect();
    log.push(entry(5, EntryKind::Normal, request.encode_to_vec().into()));
    let state = HardState { term: Term(1), commit: Index(4), ..HardState::default() };
    wal.append(Some(&state), &log).and_then(|()| wal.sync()).expect("the log is written");
    disk
}

fn shared(disk: &MemFs) -> Arc<dyn FileSystem> {
    Arc::new(disk.clone())
}

fn preview(disk: &MemFs) -> RecoveryPreview {
    RecoveryPreview::read(&shared(disk), &dir()).expect("the member is readable")
}

#[test]
fn a_learner_becomes_the_only_voter_and_keeps_its_whole_log() {
    let disk = stopped(4);
    let before = preview(&disk);
    assert_eq!((before.is_needed(), before.revision, before.uncommitted), (true, 2, 1));
    let text = before.to_string();
    assert!(text.contains("Promote:") && text.matches("Remove:").count() == 3, "{text}");
    force(&shared(&disk), &dir(), metadata(4)).unwrap();
    let after = preview(&disk);
    assert_eq!((after.is_needed(), after.revision, after.uncommitted), (false, 2, 0));
}

#[test]
fn a_second_run_completes_an_interrupted_one() {
    let complete = stopped(1);
    let start = complete.ops();
    force(&shared(&complete), &dir(), metadata(1)).unwrap();
    let mut repeated = 0;
    for operations in 0..complete.ops() - start {
        for seed in 0..4 {
            let disk = stopped(1);
            disk.stop_after(disk.ops() + operations);
            force(&shared(&disk), &dir(), metadata(1)).ok();
            let disk = disk.crash(CrashMode::Subset { seed });
            if preview(&disk).is_needed() {
                repeated += 1;
                force(&shared(&disk), &dir(), metadata(1)).unwrap();
            }
            let after = preview(&disk);
            assert_eq!((after.is_needed(), after.revision), (false, 2), "after {operations}");
        }
    }
    assert!(repeated > 0);
}

#[test]
fn the_marker_of_an_earlier_forced_start_is_no_obstacle() {
    let disk = stopped(1);
    disk.create(&Marker::Forced.path(&dir())).unwrap();
    force(&shared(&disk), &dir(), metadata(1)).unwrap();
    assert_eq!(preview(&disk).membership.members().count(), 1);
}

#[test]
fn a_corruption_marker_is_reported_and_cleared() {
    let disk = stopped(1);
    force(&shared(&disk), &dir(), metadata(1)).unwrap();
    rebuild::mark_corrupt(&disk, &dir(), "a checksum is wrong").unwrap();
    let marked = preview(&disk);
    assert!(marked.is_needed() && marked.to_string().contains("has found corruption"));
    force(&shared(&disk), &dir(), metadata(1)).unwrap();
    assert!(!preview(&disk).is_needed());
}

#[test]
fn a_removed_or_rebuilding_member_is_rejected() {
    let error = |disk: &MemFs| RecoveryPreview::read(&shared(disk), &dir()).err().unwrap();
    let disk = stopped(1);
    quoin_datadir::autopilot::record_removal(&disk, &dir()).unwrap();
    assert!(error(&disk).contains("was removed from its cluster"));
    let disk = stopped(1);
    let rebuild = rebuild::Rebuild { metadata: metadata(1), term: Term(1), contacts: Vec::new() };
    rebuild.start(&disk, &dir()).unwrap();
    assert!(error(&disk).contains("is being rebuilt"));
}
