//! Tests starts from file backups, and starts that are interrupted.

use quoin_datadir::plan::{Outcome, Purpose, Remedy, StartFlags, plan};
use quoin_datadir::rebuild::save_member_list;
use quoin_datadir::short_log::{ShortLog, VoterSurvey};
use quoin_datadir::{etcd_db, scan};
use quoin_store::{AppliedEntry, View};

use super::*;

/// More operations than any start in these tests has.
const OPERATIONS_MAX: u64 = 2000;

/// Copies each directory from the disk that it is paired with.
fn copy_of(parts: &[(&MemFs, &Path)]) -> MemFs {
    let copy = MemFs::new();
    for (from, part) in parts {
        unpack(from, &copy, part);
        for parent in part.ancestors().skip(1) {
            copy.sync_dir(parent).unwrap();
        }
    }
    copy
}

/// Returns the disk of a member whose `member/snap/db` lacks the last writes, and its state.
fn with_stale_database() -> (MemFs, View) {
    let fs = MemFs::new();
    let early = serve(&fs, "early", 2 * CHECKPOINT_ENTRIES);
    etcd_db::write_new(&fs, &dir(), &early, 0).unwrap();
    let view = serve(&fs, "late", 2 * CHECKPOINT_ENTRIES);
    (fs, view)
}

/// Returns a copy whose log was read before its store, and the state of that store.
fn with_older_log() -> (MemFs, View) {
    let (fs, older) = with_older_copy();
    let copy = copy_of(&[(&older, &dir().wal()), (&fs, &dir().store())]);
    let (store, _) = newest_state(&shared(&fs), &dir()).unwrap().unwrap();
    (copy, store.view())
}

fn remedy(fs: &MemFs) -> Option<Remedy> {
    let inventory = scan(fs, &dir()).unwrap().inventory;
    match plan(&inventory, &Purpose::Start(StartFlags::default())).outcome {
        Outcome::Refuse(refusal) => Some(refusal.remedy),
        Outcome::Rescan | Outcome::Use(_) => None,
    }
}

/// Cuts the power at every operation of a start. The start after that must find `expected`.
fn check_interruptions(disk: &MemFs, others: OtherMembers, expected: &View) {
    let bootstrap = Bootstrap { metadata: METADATA, members: vec![member(1)] };
    for operations in 0..OPERATIONS_MAX {
        let fs = disk.crash(CrashMode::KeepAll);
        fs.stop_after(operations);
        drop(quoin_datadir::open(&shared(&fs), &dir(), &OPTIONS, &bootstrap, others, 0));

        let random = CrashMode::Subset { seed: operations };
        for mode in [CrashMode::KeepSynced, CrashMode::KeepAll, random] {
            let recovered = start_with(&fs.crash(mode), others);
            let recovered = recovered.unwrap_or_else(|it| panic!("{operations}, {mode:?}: {it}"));
            check_same(&recovered.node.store().view(), expected);
        }
        if !fs.stopped() {
            return;
        }
    }
    panic!("the start does not end");
}

#[test]
fn copy_of_snap_and_wal_starts_with_every_write() {
    let (fs, expected) = with_stale_database();
    let copy = copy_of(&[(&fs, &dir().snap()), (&fs, &dir().wal())]);
    assert_eq!(remedy(&copy), None);
    check_interruptions(&copy, OtherMembers::Kept, &expected);
}

#[test]
fn checkpoint_beyond_a_whole_log_starts_only_when_forced() {
    let (copy, expected) = with_older_log();
    assert!(start(&copy.crash(CrashMode::KeepAll)).is_err());
    assert_eq!(remedy(&copy), Some(Remedy::ForceNewCluster));
    assert_eq!(ShortLog::read(&copy, &dir()), None, "an unpacked archive looks the same");

    let forced = start_with(&copy.crash(CrashMode::KeepAll), OtherMembers::Removed).unwrap();
    assert_eq!(forced.torn.map(|torn| torn.kept.0), Some(expected.applied().index));
    check_interruptions(&copy, OtherMembers::Removed, &expected);
}

/// Returns a disk whose WAL segments lack the last `lost` writes, and the state that survives.
/// `member/snap/db` has all writes if it `has_database`.
fn with_short_log(lost: u64, has_database: bool) -> (MemFs, View) {
    let fs = MemFs::new();
    let mut expected = serve(&fs, "kept", CHECKPOINT_ENTRIES + 1);
    let older = fs.crash(CrashMode::KeepAll);
    let latest = serve(&fs, "lost", lost);

    let (checkpoint, _) = newest_state(&shared(&fs), &dir()).unwrap().unwrap();
    if has_database {
        etcd_db::write_new(&fs, &dir(), &latest, 0).unwrap();
        expected = latest;
    } else if checkpoint.applied() > expected.applied() {
        expected = checkpoint.view();
    }

    lose_log_end(&fs, &older);
    (fs, expected)
}

/// Replaces the WAL segments with those of `older`, and keeps the synced mark.
fn lose_log_end(fs: &MemFs, older: &MemFs) {
    remove(older, &dir().wal(), "synced");
    remove(fs, &dir().wal(), "0");
    unpack(older, fs, &dir().wal());
}

/// Starts the member, and applies a membership change.
fn change_members(fs: &MemFs, change: &MemberChange) {
    let mut recovered = start(fs).unwrap();
    recovered.node.campaign();
    settle(fs, &mut recovered);

    let count = recovered.node.store().membership().members().count();
    recovered.node.change_members(1, change.encode(1), None, ());
    settle(fs, &mut recovered);
    assert_ne!(recovered.node.store().membership().members().count(), count, "{change:?}");
}

/// The log, the checkpoint and the database each reach furthest once.
#[test]
fn sole_voter_starts_on_a_short_log_with_all_that_its_files_hold() {
    for (lost, has_database) in [(2, false), (2 * CHECKPOINT_ENTRIES, false), (2, true)] {
        let (fs, expected) = with_short_log(lost, has_database);
        assert!(start(&fs.crash(CrashMode::KeepAll)).is_err());
        let log = ShortLog::read(&fs, &dir()).unwrap();
        let last = AppliedEntry { index: log.last.index.0, term: log.last.term.0 };
        assert_eq!(last, expected.applied());
        assert_eq!(log.start_delay(&VoterSurvey::default()), Some(std::time::Duration::ZERO));
        // Only the synced mark proves the loss before a checkpoint, and the start removes it.
        let is_repeatable = lost < CHECKPOINT_ENTRIES;
        let others = if is_repeatable { OtherMembers::MayBeAhead } else { OtherMembers::Removed };
        check_interruptions(&fs, others, &expected);

        let opened = quoin_datadir::open(
            &shared(&fs),
            &dir(),
            &OPTIONS,
            &Bootstrap { metadata: METADATA, members: Vec::new() },
            OtherMembers::MayBeAhead,
            0,
        );
        let quoin_datadir::Opened { base, replay, torn, .. } = opened.unwrap();
        assert_eq!(replay.entries.last().unwrap_or(base.id()), log.last, "peers compare this ID");
        assert_eq!(torn.map(|torn| torn.kept), Some(log.last.index));
        assert!(replay.hard_state.term.0 >= log.last.term.0 + 100, "{:?}", replay.hard_state);
    }
}

/// The saved member list has the removed member 2, and member 3, which no other file knows. If 2
/// counted as a silent voter, a quorum would seem to need the short log too early.
#[test]
fn short_log_does_not_count_a_removed_member_as_a_voter() {
    for (source, lost) in [("log", 1), ("checkpoint", 2 * CHECKPOINT_ENTRIES), ("database", 1)] {
        // A learner lets member 1 commit alone. The member list does not record roles.
        let fs = MemFs::new();
        change_members(&fs, &MemberChange::Add(Member { is_learner: true, ..member(2) }));
        let before_removal = fs.crash(CrashMode::KeepAll);
        change_members(&fs, &MemberChange::Remove(2));
        let older = if source == "log" { fs.crash(CrashMode::KeepAll) } else { before_removal };

        let latest = serve(&fs, "lost", lost);
        if source == "database" {
            etcd_db::write_new(&fs, &dir(), &latest, 0).unwrap();
        }
        lose_log_end(&fs, &older);
        save_member_list(&fs, &dir(), METADATA, [1, 2, 3].map(member).iter()).unwrap();

        let log = ShortLog::read(&fs, &dir()).expect(source);
        let voters: Vec<NodeId> = log.other_voters.into_keys().collect();
        assert_eq!(voters, [NodeId(3)], "the {source} has the removal");
    }
}

#[test]
fn log_that_was_accepted_is_not_short_again() {
    let (fs, _) = with_short_log(2 * CHECKPOINT_ENTRIES, false);
    drop(start_with(&fs, OtherMembers::MayBeAhead).unwrap());
    let expected = serve(&fs, "new", 1);

    assert_eq!(ShortLog::read(&fs, &dir()), None);
    check_same(&start(&fs).unwrap().node.store().view(), &expected);
}

#[test]
fn lost_segment_of_the_store_is_not_a_short_log() {
    let (fs, _) = with_stale_database();
    remove(&fs, &dir().store(), "segment-");
    remove(&fs, &dir().snap(), "db");
    assert_eq!(ShortLog::read(&fs, &dir()), None);
    assert!(start_with(&fs, OtherMembers::MayBeAhead).is_err());
}

#[test]
fn log_of_another_history_is_not_a_torn_copy() {
    let (fs, other) = with_older_copy();
    serve(&other, "other", 3 * CHECKPOINT_ENTRIES);
    unpack(&other, &fs, &dir().wal());
    assert_eq!(remedy(&fs), Some(Remedy::Salvage));
    assert_eq!(ShortLog::read(&fs, &dir()), None);
    assert!(start_with(&fs, OtherMembers::Removed).is_err());
}

#[test]
fn interrupted_imports_leave_no_segments() {
    let (fs, expected) = with_stale_database();
    let copy = copy_of(&[(&fs, &dir().snap()), (&fs, &dir().wal())]);
    copy.create_dir_all(&dir().store()).unwrap();
    let leftover = dir().store().join("segment-0000000000000007");
    crate::fixtures::write(&copy, &leftover, &vec![1; 1 << 20]);
    copy.set_capacity(copy.used_bytes());

    check_same(&start(&copy).unwrap().node.store().view(), &expected);
    assert!(!copy.exists(&leftover).unwrap());
}

/// `etcdctl backup` gives the log a new member ID, and the database still has the old one.
#[test]
fn forced_member_replaces_one_that_has_the_placeholder_url() {
    let fs = MemFs::new();
    let old = Member { peer_urls: vec!["http://localhost:2380".to_owned()], ..member(2) };
    let members = [old];
    restored::write_store(&fs, &dir(), &mut Store::new().into_new_cluster(members.to_vec()))
        .unwrap();
    restored::write_log(&shared(&fs), &dir(), &OPTIONS, METADATA, &members).unwrap();

    let forced = start_with(&fs, OtherMembers::Removed).unwrap();
    let ids: Vec<u64> = forced.node.store().membership().members().map(|it| it.id).collect();
    assert_eq!(ids, [METADATA.node.0]);
}
