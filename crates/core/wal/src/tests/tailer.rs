//! Tests tailing a log while it is written.

use quoin_raft::EntryId;

use super::*;
use crate::Tailer;

fn write(wal: &mut Wal, commit: u64, entries: &[Entry]) {
    wal.append(Some(&state(9, 0, commit)), entries).unwrap();
    wal.sync().unwrap();
}

fn drain(fs: &MemFs, tailer: &mut Tailer, committed: EntryId) -> Vec<Entry> {
    std::iter::from_fn(|| tailer.next(fs, committed).unwrap()).map(|it| it.entry).collect()
}

#[track_caller]
fn assert_lost(fs: &MemFs, tailer: &mut Tailer, reason: &str) {
    let error = tailer.next(fs, EntryId::default()).unwrap_err().to_string();
    assert!(error.contains(reason), "{error}");
}

#[test]
fn exactly_the_committed_entries_are_returned() {
    for seed in 0..cases(20) {
        let (fs, mut rng) = (new_fs(), fastrand::Rng::with_seed(seed));
        let mut wal = create(&fs);
        let mut tailer = Tailer::open(&fs, dir(), Index::ZERO).unwrap();
        let (mut log, mut read, mut commit) = (Vec::new(), Vec::new(), 0);
        for term in 1..60 {
            // Each new leader overwrites some uncommitted entries.
            let kept = rng.usize(commit..=log.len());
            log.truncate(kept);
            for _ in 0..rng.usize(1..6) {
                log.push(entry(log.len() as u64 + 1, term, rng.usize(..900)));
            }
            commit = rng.usize(commit..=log.len());
            write(&mut wal, commit as u64, &log[kept..]);
            if rng.u8(..5) == 0 {
                tailer = Tailer::open(&fs, dir(), Index(read.len() as u64)).unwrap();
            }
            if rng.bool() {
                read.extend(drain(&fs, &mut tailer, EntryId::default()));
                assert_eq!(read, log[..commit], "seed {seed}");
            }
        }
    }
}

#[test]
fn commit_hint_applies_only_with_a_matching_term() {
    let fs = new_fs();
    let mut wal = create(&fs);
    let entries = [entry(1, 1, 5), entry(2, 1, 5), entry(3, 1, 5)];
    write(&mut wal, 0, &entries);
    let mut tailer = Tailer::open(&fs, dir(), Index::ZERO).unwrap();
    assert_eq!(tailer.metadata(), Some(METADATA));
    assert_eq!(drain(&fs, &mut tailer, entry(2, 2, 0).id()), []);
    assert_eq!(drain(&fs, &mut tailer, entries[1].id()), entries[..2]);
    write(&mut wal, 2, &[entry(2, 2, 5)]);
    assert_lost(&fs, &mut tailer, "overwritten");
}

#[test]
fn snapshot_does_not_commit_the_entries_that_it_replaces() {
    let fs = new_fs();
    let mut wal = create(&fs);
    write(&mut wal, 1, &[entry(1, 1, 5), entry(2, 1, 5), entry(3, 1, 5)]);
    wal.append_snapshot(&snapshot(3, 2)).unwrap();
    write(&mut wal, 4, &[entry(4, 2, 5)]);
    let mut tailer = Tailer::open(&fs, dir(), Index::ZERO).unwrap();
    assert!(tailer.next(&fs, EntryId::default()).unwrap().is_some());
    assert_lost(&fs, &mut tailer, "after entry 1: a snapshot");
    let mut tailer = Tailer::open(&fs, dir(), Index(3)).unwrap();
    assert_eq!(drain(&fs, &mut tailer, EntryId::default()), [entry(4, 2, 5)]);
}

#[test]
fn kept_segments_can_be_read_and_removed_ones_are_reported() {
    let fs = new_fs();
    let mut wal = create(&fs);
    let mut tailer = Tailer::open(&fs, dir(), Index::ZERO).unwrap();
    wal.keep_segments(3);
    (1..=6).for_each(|index| write(&mut wal, index, &[entry(index, 1, 7_000)]));
    wal.release_to(Index(6)).unwrap();
    assert_lost(&fs, &mut tailer, "removed");
    Tailer::open(&fs, dir(), Index(3)).unwrap_err();
    let mut tailer = Tailer::open(&fs, dir(), Index(4)).unwrap();
    assert_eq!(drain(&fs, &mut tailer, EntryId::default()).len(), 2);
}

#[test]
fn pin_is_bounded_and_does_not_release_kept_segments() {
    let fs = new_fs();
    let mut wal = create(&fs);
    wal.keep_segments(3);
    let mut last = 0;
    // Each write starts a new segment.
    for (written, pinned, left) in
        [(6, 5, 7), (2, 5, 7), (0, 0, 3), (12, 5, 10), (0, 0, 3), (0, 5, 3), (4, 5, 5)]
    {
        for _ in 0..written {
            last += 1;
            write(&mut wal, last, &[entry(last, 1, 7_000)]);
        }
        wal.pin_segments(pinned);
        wal.release_to(Index(last)).unwrap();
        assert_eq!(wal.segments.len(), left, "after entry {last}");
    }
}

#[test]
fn replaced_log_is_detected() {
    let (fs, other) = (new_fs(), new_fs());
    write(&mut create(&fs), 1, &[entry(1, 1, 5)]);
    write(&mut create(&other), 2, &[entry(1, 1, 6), entry(2, 1, 5)]);
    let mut tailer = Tailer::open(&fs, dir(), Index(1)).unwrap();
    assert_lost(&other, &mut tailer, "replaced by another log");
}
