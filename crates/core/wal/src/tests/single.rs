//! Tests of individual WAL scenarios.

use std::assert_matches;
use std::sync::Arc;

use quoin_raft::Index;
use quoin_vfs::{CrashMode, Fault, FaultFs, FileSystem, OpKind, OpenMode};

use super::{METADATA, create, dir, entry, handle, new_fs, open, options, snapshot, state};
use crate::segment::{self, SegmentName};
use crate::{Wal, WalError, WalOptions};

fn names(fs: &dyn FileSystem) -> Vec<String> {
    segment::list(fs, dir()).unwrap().iter().map(SegmentName::to_string).collect()
}

#[test]
fn new_log_is_empty_and_cannot_be_created_twice() {
    let fs = new_fs();
    assert!(!Wal::exists(&fs, dir()).unwrap());
    let missing = open(&fs, None).unwrap_err();
    assert_matches!(missing, WalError::NoSegment { .. }, "{missing}");
    drop(create(&fs));
    assert!(Wal::exists(&fs, dir()).unwrap());
    let again = Wal::create(handle(&fs), dir(), &METADATA, &options()).unwrap_err();
    assert_matches!(again, WalError::Exists { .. }, "{again}");
    let (_, replay) = open(&fs, None).unwrap();
    assert_eq!((replay.metadata, replay.entries.len(), replay.repaired), (METADATA, 0, None));
    assert_eq!(names(&fs), ["0000000000000000-0000000000000000.wal"]);
}

#[test]
fn open_log_is_locked() {
    let fs = new_fs();
    let mut wal = create(&fs);
    let locked = open(&fs, None).unwrap_err();
    assert_matches!(locked, WalError::Locked { .. }, "{locked}");
    // An unfinished job may still write to the directory.
    let job = wal.spare_job().unwrap();
    drop(wal);
    let locked = open(&fs, None).unwrap_err();
    assert_matches!(locked, WalError::Locked { .. }, "{locked}");
    drop(job);
    open(&fs, None).unwrap();
}

#[test]
fn segments_rotate_when_full_and_can_be_released() {
    let fs = new_fs();
    let mut wal = create(&fs);
    for index in 1..=30 {
        wal.append(Some(&state(1, 3, index)), &[entry(index, 1, 900)]).unwrap();
        wal.sync().unwrap();
    }
    let all = names(&fs);
    assert_eq!(all[1], "0000000000000001-0000000000000008.wal");
    assert!(all.len() > 4);
    assert!(wal.release_to(Index(7)).unwrap().is_empty());
    assert_eq!(names(&fs), all);
    // The file is unlinked immediately, but its space is freed only when `released` is dropped.
    let released = wal.release_to(Index(8)).unwrap();
    assert!(!released.is_empty());
    assert_eq!(names(&fs), all[1..]);
    wal.release_to(Index(1_000)).unwrap();
    assert_eq!(names(&fs), all[all.len() - 1..]);
    drop(wal);

    let gone = open(&fs, Some(&snapshot(8, 1))).unwrap_err();
    assert_matches!(gone, WalError::NoSegment { .. }, "{gone}");
    let (wal, replay) = open(&fs, Some(&snapshot(29, 1))).unwrap();
    assert_eq!((replay.entries.len(), wal.last_index()), (1, Index(30)));
}

#[test]
fn spare_segment_is_used_and_requested_again() {
    let fs = new_fs();
    let mut wal = create(&fs);
    let job = wal.spare_job().unwrap();
    assert!(wal.spare_job().is_none(), "only one job runs at a time");
    wal.install_spare(job.run(&|_| true).unwrap());
    assert!(wal.spare_job().is_none(), "a spare is already installed");
    let big: Vec<_> = (1..=8).map(|index| entry(index, 1, 900)).collect();
    wal.append(None, &big).unwrap();
    wal.sync().unwrap();
    let path = dir().join("0000000000000001-0000000000000009.wal");
    assert_eq!(fs.open(&path, OpenMode::Read).unwrap().len().unwrap(), options().segment_bytes);
    assert!(!fs.exists(&dir().join("spare.tmp")).unwrap());

    assert!(wal.spare_job().is_none(), "large batches need no spare");
    wal.growth.batch_bytes = 0;
    // A failed job is not reissued until more has been written.
    drop(wal.spare_job().unwrap());
    assert!(wal.spare_job().is_none());
    wal.append(None, &[entry(9, 1, 900)]).unwrap();
    wal.sync().unwrap();
    assert!(wal.spare_job().is_some());
}

#[test]
fn restart_writes_the_spare_again_only_if_it_is_not_a_segment_of_zeros() {
    let segment = options().segment_bytes;
    for (len, last_byte, is_reused) in [(segment, 0, true), (segment, 1, false), (900, 0, false)] {
        let fs = new_fs();
        drop(create(&fs).spare_job().unwrap().run(&|_| true).unwrap());
        let spare = fs.open(&dir().join("spare.tmp"), OpenMode::ReadWrite).unwrap();
        spare.set_len(len).unwrap();
        spare.write_at(&[last_byte], len - 1).unwrap();

        let counted = FaultFs::new(handle(&fs));
        let (mut wal, _) = Wal::open(Arc::new(counted.clone()), dir(), None, &options()).unwrap();
        counted.count_only(&[OpKind::Write]);
        let before = counted.count();
        let spare = wal.spare_job().unwrap().run(&|_| true).unwrap();
        assert_eq!(counted.count() == before, is_reused);

        let mut bytes = vec![1; segment as usize];
        spare.file.read_exact_at(&mut bytes, 0).unwrap();
        assert!(bytes.iter().all(|byte| *byte == 0));
    }
}

/// After `cp -al`, the original directory has made the shared spare its segment.
#[test]
fn new_spare_does_not_change_another_link_of_the_old_one() {
    let fs = new_fs();
    let mut wal = create(&fs);
    let other = dir().join("other");
    fs.create(&other).unwrap().write_at(b"records", 0).unwrap();
    fs.link(&other, &dir().join("spare.tmp")).unwrap();

    drop(wal.spare_job().unwrap().run(&|_| true).unwrap());
    let mut bytes = [0; 7];
    fs.open(&other, OpenMode::Read).unwrap().read_exact_at(&mut bytes, 0).unwrap();
    assert_eq!(&bytes, b"records");
}

#[test]
fn preallocation_asks_before_it_takes_space() {
    let segment = options().segment_bytes;
    for (room, fits) in [(0, false), (segment - 1, false), (segment, true)] {
        let fs = new_fs();
        let small = FaultFs::new(handle(&fs));
        let mut wal = Wal::create(Arc::new(small.clone()), dir(), &METADATA, &options()).unwrap();
        small.count_only(&[OpKind::Write]);
        assert_eq!(wal.spare_job().unwrap().run(&|bytes| bytes <= room).is_ok(), fits);
        assert_eq!(small.count() > 0, fits, "only a spare that fits is written");
        assert_eq!(fs.exists(&dir().join("spare.tmp")).unwrap(), fits);
    }
}

/// Otherwise the unfinished file would keep the disk full, and the tail could not grow.
#[test]
fn failed_preallocation_removes_its_file() {
    let fs = new_fs();
    let full = FaultFs::new(handle(&fs));
    let mut wal = Wal::create(Arc::new(full.clone()), dir(), &METADATA, &options()).unwrap();
    full.count_only(&[OpKind::Write]);
    full.fail_after(0, Fault::NoSpace);
    wal.spare_job().unwrap().run(&|_| true).unwrap_err();
    assert!(!fs.exists(&dir().join("spare.tmp")).unwrap());
}

#[test]
fn tail_size_is_independent_of_restarts() {
    let fs = new_fs();
    let options = WalOptions { segment_bytes: 64 << 10, fill_bytes: 4 << 10 };
    let mut wal = Wal::create(handle(&fs), dir(), &METADATA, &options).unwrap();
    for (index, is_small) in [(1, true), (2, false)] {
        wal.append(None, &[entry(index, 1, 9000)]).unwrap();
        wal.sync().unwrap();
        drop(wal);
        (wal, _) = Wal::open(handle(&fs), dir(), None, &options).unwrap();
        assert_eq!(wal.is_tail_small(), is_small);
    }
}

#[test]
fn records_are_written_over_synced_zeros() {
    let fs = new_fs();
    let counting = FaultFs::new(handle(&fs));
    let options = WalOptions { segment_bytes: 50_000, fill_bytes: 20_000 };
    let mut wal = Wal::create(Arc::new(counting.clone()), dir(), &METADATA, &options).unwrap();
    counting.count_only(&[OpKind::Write, OpKind::Sync, OpKind::SetLen]);
    let mut most = 0;
    for index in 1..=300 {
        let before = counting.count();
        wal.append(None, &[entry(index, 1, 300)]).unwrap();
        wal.flush().unwrap();
        let synced = fs.crash(CrashMode::KeepSynced);
        let file = synced.open(&wal.tail.path, OpenMode::Read).unwrap();
        assert!(file.len().unwrap() >= wal.tail.end, "entry {index}");
        wal.sync().unwrap();
        // Most appends take three operations: write, sync and mark. Only a few extend the file.
        most += u64::from(counting.count() - before == 3);
    }
    assert!(most > 290, "{most}");
}

/// In etcd, the write that fills a segment may extend the file, so a crash can truncate a record.
#[test]
fn record_past_the_end_of_the_file_is_torn() {
    let fs = new_fs();
    let mut wal = create(&fs);
    wal.append(None, &[entry(1, 1, 10), entry(2, 1, 900)]).unwrap();
    wal.flush().unwrap();
    let (path, end) = (wal.tail.path.clone(), wal.tail.end);
    drop(wal);
    fs.open(&path, OpenMode::ReadWrite).unwrap().set_len(end - 100).unwrap();
    let (_, replay) = open(&fs, None).unwrap();
    assert_eq!(replay.entries, [entry(1, 1, 10)]);
    assert!(replay.repaired.is_some());
}

/// A sync that succeeds after a failed one does not write the lost pages, so retrying would
/// acknowledge data that is not on disk.
#[test]
fn failed_write_or_sync_poisons_the_log() {
    for kind in [OpKind::Write, OpKind::Sync, OpKind::Rename, OpKind::SyncDir] {
        let fs = new_fs();
        let faulty = FaultFs::new(handle(&fs));
        let mut wal = Wal::create(Arc::new(faulty.clone()), dir(), &METADATA, &options()).unwrap();
        wal.append(Some(&state(1, 3, 1)), &[entry(1, 1, 10)]).unwrap();
        wal.sync().unwrap();
        faulty.count_only(&[kind]);
        faulty.fail_nth(1, Fault::Device);
        let big: Vec<_> = (2..=8).map(|index| entry(index, 1, 900)).collect();
        wal.append(None, &big).unwrap();
        let error = wal.sync().unwrap_err();
        assert_matches!(error, WalError::Io { .. }, "{kind:?}: {error}");
        assert_eq!(faulty.failed(), 1);
        faulty.heal();
        let results = [
            wal.sync(),
            wal.flush(),
            wal.append(None, &[]),
            wal.append_snapshot(&snapshot(1, 1)),
            wal.release_to(Index(1)).map(drop),
        ];
        for result in results {
            assert_matches!(result, Err(WalError::Failed), "{kind:?}");
        }
        assert!(wal.spare_job().is_none());
        drop(wal);
        let (_, replay) = open(&fs.crash(CrashMode::KeepSynced), None).unwrap();
        assert_eq!(replay.entries[0], entry(1, 1, 10));
    }
}

#[test]
fn every_failing_operation_is_reported() {
    let run = |faulty: &FaultFs| -> Result<(), WalError> {
        let mut wal = Wal::create(Arc::new(faulty.clone()), dir(), &METADATA, &options())?;
        for index in 1..=9 {
            wal.append(Some(&state(1, 3, index)), &[entry(index, 1, 900)])?;
            wal.sync()?;
        }
        wal.release_to(Index(9))?;
        drop(wal);
        let from = snapshot(9, 1);
        Wal::open(Arc::new(faulty.clone()), dir(), Some(&from), &options()).map(drop)
    };
    let healthy = FaultFs::new(handle(&new_fs()));
    run(&healthy).unwrap();
    let mut swallowed = 0;
    for n in 1..=healthy.count() {
        let faulty = FaultFs::new(handle(&new_fs()));
        faulty.fail_nth(n, Fault::Device);
        swallowed += usize::from(run(&faulty).is_ok());
        assert_eq!(faulty.failed(), 1);
    }
    assert_eq!(swallowed, 1, "only the error from opening a released segment may be ignored");
}

/// A member with a full disk must be able to start, so that it can free space.
#[test]
fn log_opens_on_a_full_disk() {
    let fs = new_fs();
    let mut wal = create(&fs);
    wal.append(None, &[entry(1, 1, 10)]).unwrap();
    wal.sync().unwrap();
    drop(wal);
    fs.remove(&dir().join("synced")).unwrap();
    let full = FaultFs::new(handle(&fs));
    full.count_only(&[OpKind::Create, OpKind::SetLen]);
    full.fail_after(0, Fault::NoSpace);
    let (mut wal, replay) = Wal::open(Arc::new(full.clone()), dir(), None, &options()).unwrap();
    assert_eq!((replay.entries.len(), full.failed()), (1, 1));
    wal.append(None, &[entry(2, 1, 10)]).unwrap();
    wal.sync().unwrap();
    wal.spare_job().unwrap().run(&|_| true).unwrap_err();
    wal.append(None, &[entry(3, 1, 10)]).unwrap();
    wal.sync().unwrap();
}

#[test]
fn commit_index_beyond_the_log_is_an_error() {
    let fs = new_fs();
    let mut wal = create(&fs);
    wal.append(Some(&state(1, 3, 3)), &[entry(1, 1, 10), entry(2, 1, 10)]).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let error = open(&fs, None).unwrap_err();
    assert_eq!(error.to_string(), "index 3 is committed, but the log ends at 2: entries were lost");
}

/// The scenario of etcd issue 22442: replay starts at the snapshot at index 3, and entry 3 of term
/// 2 has overwritten entries 3 to 5 of term 1. Entries 4 and 5 must not reappear.
#[test]
fn overwrite_at_the_snapshot_index_drops_later_entries() {
    let fs = new_fs();
    let mut wal = create(&fs);
    let old: Vec<_> = (1..=5).map(|index| entry(index, 1, 10)).collect();
    wal.append(Some(&state(1, 3, 2)), &old).unwrap();
    wal.append(Some(&state(2, 3, 3)), &[entry(3, 2, 10)]).unwrap();
    wal.append_snapshot(&snapshot(3, 2)).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let (wal, replay) = open(&fs, Some(&snapshot(3, 2))).unwrap();
    assert_eq!((replay.entries, wal.last_index()), (vec![], Index(3)));
}

/// A follower has entries from a failed leader and installs a snapshot that replaces them. If it
/// crashes before appending another entry, the old entries must not reappear after the snapshot.
#[test]
fn installed_snapshot_replaces_a_conflicting_log() {
    let fs = new_fs();
    let mut wal = create(&fs);
    let old: Vec<_> = (1..=9).map(|index| entry(index, 5, 10)).collect();
    wal.append(Some(&state(5, 3, 0)), &old).unwrap();
    wal.append_snapshot(&snapshot(6, 4)).unwrap();
    wal.append(Some(&state(7, 0, 6)), &[]).unwrap();
    wal.sync().unwrap();
    drop(wal);
    assert_eq!(crate::snapshots(&fs, dir()).unwrap().last(), Some(&snapshot(6, 4)));
    let stale = open(&fs, None).unwrap_err();
    assert_matches!(stale, WalError::StaleSnapshot { needed: Index(6), .. }, "{stale}");
    let (mut wal, replay) = open(&fs, Some(&snapshot(6, 4))).unwrap();
    assert_eq!((replay.entries, replay.hard_state), (vec![], state(7, 0, 6)));
    wal.append(None, &[entry(7, 7, 10)]).unwrap();
    wal.sync().unwrap();
    drop(wal);
    assert_eq!(open(&fs, Some(&snapshot(6, 4))).unwrap().1.entries, [entry(7, 7, 10)]);
}

/// A snapshot that Raft rejected, such as one from a non-member, may remain next to the log.
/// Starting from it would discard the member's own data.
#[test]
fn snapshot_unknown_to_the_log_is_rejected() {
    let fs = new_fs();
    let mut wal = create(&fs);
    wal.append(Some(&state(1, 3, 2)), &[entry(1, 1, 10), entry(2, 1, 10), entry(3, 1, 9)]).unwrap();
    wal.sync().unwrap();
    for foreign in [snapshot(50, 3), snapshot(50, 1), snapshot(4, 1)] {
        drop(wal);
        let error = open(&fs, Some(&foreign)).unwrap_err();
        assert_matches!(error, WalError::SnapshotMissing { .. }, "{error}");
        wal = open(&fs, None).unwrap().0;
    }
    // A snapshot record without a hard state that commits it is an incomplete install.
    wal.append_snapshot(&snapshot(50, 3)).unwrap();
    wal.sync().unwrap();
    assert_eq!(crate::snapshots(&fs, dir()).unwrap().len(), 1);
    wal.append(Some(&state(3, 0, 50)), &[]).unwrap();
    wal.sync().unwrap();
    drop(wal);
    assert_eq!(crate::snapshots(&fs, dir()).unwrap().last(), Some(&snapshot(50, 3)));
    let (wal, replay) = open(&fs, Some(&snapshot(50, 3))).unwrap();
    assert_eq!((replay.entries, wal.last_index()), (vec![], Index(50)));
}

#[test]
fn snapshot_needs_no_record_if_the_log_has_its_entry() {
    let fs = new_fs();
    let mut wal = create(&fs);
    let entries: Vec<_> = (1..=4).map(|index| entry(index, 1, 10)).collect();
    wal.append(Some(&state(1, 3, 4)), &entries).unwrap();
    wal.sync().unwrap();
    drop(wal);
    assert_eq!(open(&fs, Some(&snapshot(2, 1))).unwrap().1.entries, entries[2..]);
    let error = open(&fs, Some(&snapshot(2, 2))).unwrap_err();
    assert_matches!(error, WalError::SnapshotMismatch { .. }, "{error}");
}

#[test]
fn torn_tail_is_reported_and_zeroed() {
    let fs = new_fs();
    let mut wal = create(&fs);
    wal.append(None, &[entry(1, 1, 10)]).unwrap();
    wal.sync().unwrap();
    let end = wal.tail.end;
    let entries: Vec<_> = (2..=4).map(|index| entry(index, 1, 900)).collect();
    wal.append(None, &entries).unwrap();
    wal.flush().unwrap();
    drop(wal);
    // Only the first sector of the write is lost.
    let path = dir().join("0000000000000000-0000000000000000.wal");
    let file = fs.open(&path, OpenMode::ReadWrite).unwrap();
    let lost = vec![0; (512 - end % 512) as usize];
    file.write_at(&lost, end).unwrap();

    let (mut wal, replay) = open(&fs, None).unwrap();
    let repair = replay.repaired.unwrap();
    assert_eq!((repair.file, repair.offset), (path, end));
    assert!(repair.dropped_bytes > 2_000);
    assert_eq!(replay.entries, [entry(1, 1, 10)]);
    // Unless the tail was zeroed, a new record that abuts an old one would resurrect the old
    // records.
    wal.append(None, &[entry(2, 2, 908)]).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let (_, replay) = open(&fs, None).unwrap();
    assert_eq!((replay.entries.len(), replay.repaired), (2, None));
}

#[test]
fn large_entries_are_written_and_oversized_ones_rejected() {
    let fs = new_fs();
    let mut wal = create(&fs);
    let large = entry(1, 1, 9 * 1024 * 1024);
    wal.append(None, std::slice::from_ref(&large)).unwrap();
    assert!(
        wal.encoder.buffer.capacity() < 6 * 1024 * 1024,
        "the buffer shrinks after a large entry"
    );
    wal.sync().unwrap();
    let mut huge = entry(2, 1, 0);
    huge.data = vec![0; 512 * 1024 * 1024].into();
    let error = wal.append(None, &[huge]).unwrap_err();
    assert_matches!(error, WalError::TooLarge { index: Index(2), .. }, "{error}");
    wal.append(None, &[entry(2, 1, 1)]).unwrap();
    wal.sync().unwrap();
    drop(wal);
    assert_eq!(open(&fs, None).unwrap().1.entries, [large, entry(2, 1, 1)]);
}

#[test]
#[should_panic(expected = "entry 3 cannot follow 1")]
fn appending_with_a_gap_panics() {
    let mut wal = create(&new_fs());
    wal.append(None, &[entry(1, 1, 1), entry(3, 1, 1)]).unwrap();
}

/// A mount point cannot be replaced, so the log is created inside it.
#[test]
fn creation_in_an_existing_directory_is_atomic() {
    let mounted = || {
        let fs = new_fs();
        fs.create_dir_all(&dir().join("lost+found")).unwrap();
        [dir(), dir().parent().unwrap()].iter().for_each(|dir| fs.sync_dir(dir).unwrap());
        fs
    };
    let run = |faulty: &FaultFs| {
        Wal::create(Arc::new(faulty.clone()), dir(), &METADATA, &options()).is_ok()
    };
    let healthy = FaultFs::new(handle(&mounted()));
    assert!(run(&healthy));
    for operations in 0..=healthy.count() {
        let fs = mounted();
        let faulty = FaultFs::new(handle(&fs));
        faulty.fail_after(operations, Fault::Device);
        let is_created = run(&faulty);
        for after in [fs.crash(CrashMode::KeepSynced), fs] {
            if !Wal::exists(&after, dir()).unwrap() {
                assert!(!is_created, "{operations}");
                drop(create(&after));
            }
            assert_eq!(open(&after, None).unwrap().1.metadata, METADATA, "{operations}");
            assert!(after.exists(&dir().join("lost+found")).unwrap());
        }
    }
}
