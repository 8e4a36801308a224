//! Tests rebuilding a corrupted member, including a crash at every disk operation.

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoin_datadir::plan::{RebuildObstacle, RebuildSite, plan_rebuild};
use quoin_datadir::rebuild::*;
use quoin_datadir::{Bootstrap, Budget, Marker, OtherMembers, RecoverError, kept_directories};
use quoin_raft::{Index, NodeId, Term};
use quoin_vfs::{CrashMode, FileSystem, MemFs, OpenMode};
use quoin_wal::WalMetadata;

use crate::fixtures::{METADATA, OPTIONS, TERM, dir, entries, store_at, write_log};
use quoin_node::recover::{Recovered, recover_with};

const ENTRIES: u64 = 12;

/// Returns a disk that holds a member with a checkpoint and a WAL.
fn prepared() -> MemFs {
    let fs = MemFs::new();
    let shared: Arc<dyn FileSystem> = Arc::new(fs.clone());
    shared.create_dir_all(&dir().store()).unwrap();
    dir().store().ancestors().for_each(|path| shared.sync_dir(path).unwrap());
    let entries = &entries(Some("3.7.0"), 30)[..usize::try_from(ENTRIES).unwrap()];
    write_log(&shared, entries, ENTRIES);
    let conf = quoin_store::StoredConfState { voters: vec![1, 2], learners: vec![] };
    store_at(entries, 8).checkpoint(conf).write(&fs, &dir().store()).unwrap();
    fs
}

fn start(fs: &MemFs) -> Result<Recovered<()>, RecoverError> {
    start_with(fs, OtherMembers::Kept)
}

fn start_with(fs: &MemFs, others: OtherMembers) -> Result<Recovered<()>, RecoverError> {
    // The server passes empty IDs for a member that has run before.
    let metadata = WalMetadata { node: NodeId::NONE, cluster: 0 };
    start_from(fs, &Bootstrap { metadata, members: Vec::new() }, others)
}

fn start_from(
    fs: &MemFs,
    bootstrap: &Bootstrap,
    others: OtherMembers,
) -> Result<Recovered<()>, RecoverError> {
    let fs: Arc<dyn FileSystem> = Arc::new(fs.clone());
    recover_with(&fs, &dir(), &OPTIONS, crate::fixtures::options(), bootstrap, others)
}

fn marker_path() -> PathBuf {
    dir().store().with_file_name("rebuild")
}

fn quarantine_path(path: &Path) -> PathBuf {
    path.with_extension("damaged")
}

fn rebuild() -> Rebuild {
    Rebuild { metadata: METADATA, term: TERM, contacts: vec!["http://h2:1".to_owned()] }
}

/// Appends `count` entries to the empty WAL, as if replicated by a leader.
fn refill(fs: &MemFs, count: u64) {
    let entries = &entries(Some("3.7.0"), 30)[..usize::try_from(count).unwrap()];
    let Recovered { mut wal, .. } = start(fs).unwrap();
    // A leader accepts a member that lost its log only in a later term.
    let state = quoin_raft::HardState { term: Term(TERM.0 + 1), ..Default::default() };
    wal.append(Some(&state), entries).unwrap();
    wal.sync().unwrap();
}

/// Flips one bit of the byte at `offset`.
fn corrupt(fs: &MemFs, path: &Path, offset: u64) {
    let file = fs.open(path, OpenMode::ReadWrite).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_at(&[byte[0] ^ 0x10], offset).unwrap();
    file.sync_all().unwrap();
}

fn only_file(fs: &MemFs, dir: &Path, prefix: &str) -> PathBuf {
    let names = fs.list(dir).unwrap();
    dir.join(names.iter().find(|name| name.starts_with(prefix)).unwrap())
}

#[test]
fn intact_files_identify_the_member() {
    let fs = prepared();
    let whole = SurvivingState::read(&fs, &dir());
    assert_eq!((whole.metadata, whole.term), (Some(METADATA), TERM));
    let urls = |id: u64| (id, vec![format!("http://h{id}:1")]);
    assert_eq!(whole.members, BTreeMap::from([urls(1), urls(2)]));
    // Either the checkpoint or the WAL is enough to recover the membership.
    corrupt(&fs, &only_file(&fs, &dir().store(), "checkpoint"), 20);
    assert_eq!(SurvivingState::read(&fs, &dir()), whole);
    let fs = prepared();
    corrupt(&fs, &only_file(&fs, &dir().wal(), "0"), 200);
    assert_eq!(SurvivingState::read(&fs, &dir()).members, whole.members);
}

/// A WAL that is corrupt after its first entry names only this member. The member list must supply
/// the peers, or no rebuild could start.
#[test]
fn all_members_are_known_wherever_wal_is_corrupt() {
    let whole = SurvivingState::read(&prepared(), &dir());
    for offset in (0..1000).step_by(7) {
        let fs = prepared();
        let founded = store_at(&entries(Some("3.7.0"), 30), 8);
        save_member_list(&fs, &dir(), METADATA, founded.membership().members()).unwrap();
        fs.remove(&only_file(&fs, &dir().store(), "checkpoint")).unwrap();
        corrupt(&fs, &only_file(&fs, &dir().wal(), "0"), offset);
        let remains = SurvivingState::read(&fs, &dir());
        assert_eq!(remains.metadata, whole.metadata, "offset {offset}");
        assert_eq!(remains.members, whole.members, "offset {offset}");
    }
}

/// A member that joined starts its refill without `--initial-cluster-state=existing`. If it saved
/// the ID that its flags imply, its next rebuild would take its WAL for another member's.
#[test]
fn member_list_omits_ids_that_only_the_flags_imply() {
    let fs = prepared();
    rebuild().start(&fs, &dir()).unwrap();
    let peer_urls = vec!["http://h1:1".to_owned()];
    let members = vec![quoin_store::Member { id: 77, peer_urls, ..Default::default() }];
    let bootstrap = Bootstrap { metadata: WalMetadata { node: NodeId(77), cluster: 78 }, members };
    drop(start_from(&fs, &bootstrap, OtherMembers::Kept).unwrap());

    let surviving = SurvivingState::read(&fs, &dir());
    assert_eq!(surviving.metadata, Some(METADATA));
    assert_eq!(surviving.members, BTreeMap::new());
}

#[test]
fn rebuild_marker_round_trips() {
    let fs = prepared();
    assert_eq!(Rebuild::read(&fs, &dir()).unwrap(), None);
    rebuild().start(&fs, &dir()).unwrap();
    assert_eq!(Rebuild::read(&fs, &dir()).unwrap(), Some(rebuild()));
    // With a corrupt marker, the identity comes from the WAL.
    corrupt(&fs, &marker_path(), 12);
    let read = Rebuild::read(&fs, &dir()).unwrap();
    assert_eq!(read, Some(Rebuild { contacts: Vec::new(), ..rebuild() }));
}

#[test]
fn corruption_marker_fails_next_startup() {
    let fs = prepared();
    mark_corrupt(&fs, &dir(), "segment-1 is damaged at byte 7").unwrap();
    let refused = start(&fs).unwrap_err();
    assert!(refused.is_corruption());
    assert!(refused.to_string().contains("segment-1 is damaged at byte 7"), "{refused}");
    rebuild().start(&fs, &dir()).unwrap();
    assert!(start(&fs).unwrap().node.raft().is_refilling());
}

/// After a crash at any point, the next startup either finds the original files or refills an empty
/// log. A finished rebuild has kept the quarantined files.
#[test]
fn crash_leaves_original_or_empty_member() {
    for operations in 0.. {
        let fs = prepared();
        fs.stop_after(operations);
        let started = rebuild().start(&fs, &dir()).map_err(RecoverError::from);
        let started = started.and_then(|()| start(&fs).map(drop));
        let completed = !fs.stopped();
        assert!(started.is_ok() || !completed, "{started:?}");
        for seed in 0..4 {
            let fs = fs.crash(CrashMode::Subset { seed });
            let Recovered { node, metadata, rebuild, wal, .. } = start(&fs).unwrap();
            let is_empty = node.raft().last_entry().index.0 == 0;
            assert_eq!(metadata, METADATA);
            assert_eq!((rebuild.is_some(), node.raft().is_refilling()), (is_empty, is_empty));
            assert!(is_empty || !completed, "the log is still there");
            drop((node, wal));
            if is_empty {
                refill(&fs, ENTRIES);
                finish(&fs, &dir()).unwrap();
                let names = fs.list(Path::new("/d/member")).unwrap();
                assert_eq!(
                    names,
                    ["rebuilt", "snap.kept-1", "store", "store.kept-1", "wal", "wal.kept-1"]
                );
                // The pending alarm marker survives a crash.
                let fs = fs.crash(CrashMode::Subset { seed });
                assert!(Marker::Rebuilt.is_set(&fs, &dir()).unwrap());
                end_rebuild_alarm(&fs, &dir()).unwrap();
                assert!(!Marker::Rebuilt.is_set(&fs, &dir()).unwrap());
            }
        }
        if completed {
            assert!(operations > 10, "only {operations} operations");
            return;
        }
    }
}

/// Corruption during a refill restarts the rebuild. A crash at that point can leave checkpoints
/// without a WAL, which must not block startup.
#[test]
fn crash_while_restarting_rebuild_leaves_empty_member() {
    for operations in 0.. {
        let fs = prepared();
        rebuild().start(&fs, &dir()).unwrap();
        drop(start(&fs).unwrap());
        mark_corrupt(&fs, &dir(), "segment-1 is damaged at byte 7").unwrap();
        fs.stop_after(operations);
        let started = rebuild().start(&fs, &dir());
        let completed = !fs.stopped();
        assert!(started.is_ok() || !completed, "{started:?}");
        for seed in 0..4 {
            let fs = fs.crash(CrashMode::Subset { seed });
            match start(&fs) {
                Ok(recovered) => assert!(recovered.node.raft().is_refilling()),
                // Nothing was removed yet, so startup reports the corruption again.
                Err(error) => {
                    assert!(error.is_corruption(), "{error}");
                    rebuild().start(&fs, &dir()).unwrap();
                    assert!(start(&fs).unwrap().node.raft().is_refilling());
                }
            }
        }
        if completed {
            assert!(operations > 5, "only {operations} operations");
            return;
        }
    }
}

/// A rebuild restarts before the member has a new WAL. Locking the missing WAL must not leave a
/// file at its path, which would block every later startup.
#[test]
fn member_without_wal_can_be_rebuilt() {
    let fs = prepared();
    rebuild().start(&fs, &dir()).unwrap();
    assert!(!fs.exists(&dir().wal()).unwrap());
    rebuild().start(&fs, &dir()).unwrap();
    assert!(start(&fs).unwrap().node.raft().is_refilling());
}

#[test]
fn force_new_cluster_is_rejected_during_rebuild() {
    let fs = prepared();
    mark_corrupt(&fs, &dir(), "segment-1 is damaged at byte 7").unwrap();
    rebuild().start(&fs, &dir()).unwrap();
    drop(start(&fs).unwrap());
    let refused = start_with(&fs, OtherMembers::Removed).unwrap_err();
    assert!(refused.to_string().contains("store.damaged"), "{refused}");
    assert!(!refused.is_corruption());
    // Following the advice in the error message makes the forced startup succeed.
    for path in [dir().wal(), dir().store(), dir().snap()] {
        fs.rename(&path, &path.with_extension("partial")).ok();
        fs.rename(&quarantine_path(&path), &path).unwrap();
    }
    fs.remove(&marker_path()).unwrap();
    let alone = start_with(&fs, OtherMembers::Removed).unwrap();
    assert!(alone.node.raft().last_entry().index.0 >= ENTRIES);
    assert!(!alone.node.raft().is_refilling());
}

/// Returns a disk on which a rebuild has refilled the log, but is not finished.
fn refilled() -> MemFs {
    let fs = prepared();
    rebuild().start(&fs, &dir()).unwrap();
    refill(&fs, ENTRIES - 1);
    fs.crash(CrashMode::KeepAll)
}

/// Returns the names of the kept directories, including the empty ones.
fn kept_names(fs: &MemFs) -> Vec<String> {
    let mut names = fs.list(Path::new("/d/member")).unwrap();
    names.retain(|name| name.contains(".kept-"));
    names.sort();
    names
}

/// Starts the member, and checks that it has its new log and has kept all its old directories.
fn assert_finished(fs: &MemFs) {
    let recovered = start(fs).unwrap();
    assert_eq!(recovered.node.raft().last_entry().index, Index(ENTRIES - 1));
    if recovered.rebuild.is_some() {
        finish(fs, &dir()).unwrap();
    }

    let names = fs.list(Path::new("/d/member")).unwrap();
    let is_left = |name: &String| name.ends_with(".damaged") || name.starts_with("rebuild");
    assert!(!names.iter().any(is_left), "{names:?}");
    assert_eq!(kept_names(fs), ["snap.kept-1", "store.kept-1", "wal.kept-1"]);
    let kept = kept_directories(fs, &dir());
    assert_eq!(quoin_wal::summarize_corrupt_log(fs, &kept[0]).last, Index(ENTRIES));
}

/// If two members restart empty and outvote the third, the third must not delete the only copy of
/// the data. The member may have cleared its alarm by then.
#[test]
fn files_are_kept_wherever_the_end_of_a_rebuild_crashes() {
    for is_alarm_cleared in [false, true] {
        let is_finished = (0..100).any(|operations| {
            let fs = refilled();
            if is_alarm_cleared {
                end_rebuild_alarm(&fs, &dir()).unwrap();
            }
            fs.stop_after(operations);
            let is_finished = finish(&fs, &dir()).is_ok();
            (0..4).for_each(|seed| assert_finished(&fs.crash(CrashMode::Subset { seed })));
            is_finished
        });
        assert!(is_finished);
    }
}

/// The last release renames the marker at the end of a rebuild, and may stop at any later point.
#[test]
fn rebuild_that_an_earlier_release_has_finished_is_cleaned_up() {
    for marker in [Marker::RebuildDone, Marker::RebuildKeep] {
        for renamed in 0..=3 {
            let fs = refilled();
            fs.rename(&marker_path(), &marker.path(&dir())).unwrap();
            for path in &[dir().wal(), dir().store(), dir().snap()][..renamed] {
                fs.rename(&quarantine_path(path), &path.with_extension("kept-1")).unwrap();
            }
            assert!(start(&fs).unwrap().rebuild.is_none());
            assert_finished(&fs);
        }
    }
}

/// The last release deletes the quarantined files after `rebuild.done`, the log first.
#[test]
fn deletion_that_an_earlier_release_has_begun_keeps_the_rest() {
    let fs = refilled();
    fs.rename(&marker_path(), &Marker::RebuildDone.path(&dir())).unwrap();
    let wal = quarantine_path(&dir().wal());
    fs.list(&wal).unwrap().iter().for_each(|name| fs.remove(&wal.join(name)).unwrap());
    fs.remove(&wal).unwrap();

    assert!(start(&fs).unwrap().rebuild.is_none());
    assert!(!Marker::RebuildDone.is_set(&fs, &dir()).unwrap());
    assert_eq!(kept_names(&fs), ["snap.kept-1", "store.kept-1"]);
}

#[test]
fn repeated_rebuilds_stop_with_half_of_the_disk_free_and_name_the_kept_files() {
    const CAPACITY: u64 = 256 << 10;
    let fs = prepared();
    fs.set_capacity(CAPACITY);
    let budget = Budget::new(&(Arc::new(fs.clone()) as Arc<dyn FileSystem>), &dir(), &OPTIONS);
    let remains = SurvivingState::read(&fs, &dir());

    let obstacle = (0..500).find_map(|_| {
        let site = RebuildSite {
            shortfall_bytes: budget.rebuild_shortfall(),
            kept_bytes: budget.kept_bytes(),
            ..RebuildSite::default()
        };
        let planned = plan_rebuild(&remains, site).map(|rebuild| {
            rebuild.start(&fs, &dir()).unwrap();
            refill(&fs, ENTRIES);
            finish(&fs, &dir()).unwrap();
        });
        planned.err()
    });
    assert_matches!(obstacle, Some(RebuildObstacle::KeptFiles { .. }));
    assert!(kept_directories(&fs, &dir()).len() > 3);
    assert!(budget.kept_bytes() <= fs.available_bytes(&dir().store()));

    budget.poll();
    assert_eq!(budget.gauge().kept_bytes(), budget.kept_bytes());
}

/// A missing marker must not make startup delete the quarantined files and vote with a partial log.
#[test]
fn rebuild_continues_if_marker_is_deleted() {
    let fs = prepared();
    rebuild().start(&fs, &dir()).unwrap();
    refill(&fs, 3);
    fs.remove(&marker_path()).unwrap();
    assert!(start(&fs).unwrap().node.raft().is_refilling());
    assert_eq!(
        quoin_wal::summarize_corrupt_log(&fs, &quarantine_path(&dir().wal())).last,
        Index(ENTRIES)
    );
}

/// A rebuild that starts over deletes its partial files, but not the operator's among them.
#[test]
fn operator_files_survive_a_rebuild_that_starts_over() {
    let fs = refilled();
    fs.create_dir_all(&dir().store().join("old/copy")).unwrap();
    fs.create(&dir().store().join("notes")).unwrap();
    rebuild().start(&fs, &dir()).unwrap();
    assert!(start(&fs).unwrap().node.raft().is_refilling());

    let kept = kept_directories(&fs, &dir());
    assert_eq!(kept, [Path::new("/d/member/store.kept-1")]);
    assert_eq!(fs.list(&kept[0]).unwrap(), ["notes", "old"]);
}

/// The directories hold only what the leader has sent so far.
#[test]
fn partial_files_of_a_rebuild_are_not_exported() {
    let fs = prepared();
    rebuild().start(&fs, &dir()).unwrap();
    refill(&fs, 3);
    let refused = quoin_datadir::newest_state(&(Arc::new(fs) as Arc<dyn FileSystem>), &dir());
    assert_matches!(refused, Err(RecoverError::RebuildInProgress { .. }));
}

#[test]
fn operator_directory_with_quarantine_name_is_kept() {
    let fs = prepared();
    fs.create_dir_all(&quarantine_path(&dir().snap())).unwrap();
    assert!(start(&fs).unwrap().rebuild.is_none());
    assert!(fs.exists(&quarantine_path(&dir().snap())).unwrap());
}

#[test]
fn old_wal_does_not_complete_rebuild() {
    let fs = prepared();
    rebuild().start(&fs, &dir()).unwrap();
    write_log(&(Arc::new(fs.clone()) as Arc<dyn FileSystem>), &entries(None, 3), 3);
    assert!(start(&fs).unwrap_err().is_corruption());
    rebuild().start(&fs, &dir()).unwrap();
    assert!(start(&fs).unwrap().node.raft().is_refilling());
}
