//! A killed process leaves a prefix of its last write in the page cache.

use std::assert_matches;
use std::path::PathBuf;

use quoin_raft::{Entry, EntryId, Index};
use quoin_vfs::{CrashMode, File, FileSystem, MemFs, OpenMode};

use crate::tests::{METADATA, create, dir, entry, handle, new_fs, open, read, state};
use crate::{LogReader, Tailer, Wal, WalError, WalOptions, segment};

/// A log with one synced entry, and three more that are written but not synced.
struct UnsyncedLog {
    fs: MemFs,
    wal: Wal,
    entries: Vec<Entry>,
    /// The offset after each entry.
    ends: Vec<u64>,
}

impl UnsyncedLog {
    fn new() -> Self {
        let fs = new_fs();
        let mut wal = create(&fs);
        let entries = vec![entry(1, 1, 100), entry(2, 1, 30), entry(3, 1, 1_201), entry(4, 1, 90)];
        wal.append(None, &entries[..1]).unwrap();
        wal.append(Some(&state(1, 1, 1)), &[]).unwrap();
        wal.sync().unwrap();

        let mut ends = vec![wal.position().offset];
        for entry in entries[1..].chunks(1) {
            wal.append(None, entry).unwrap();
            ends.push(wal.position().offset);
        }
        wal.flush().unwrap();
        Self { fs, wal, entries, ends }
    }

    /// Returns a copy of the files in which the write stopped at `offset`.
    fn cut_at(&self, offset: u64) -> MemFs {
        let fs = self.fs.crash(CrashMode::KeepAll);
        segment::write_zeros(&*tail(&fs), offset, self.ends[3]).unwrap();
        fs
    }
}

fn tail_path(fs: &MemFs) -> PathBuf {
    segment::list(fs, dir()).unwrap().pop().unwrap().path(dir())
}

fn tail(fs: &MemFs) -> Box<dyn File> {
    fs.open(&tail_path(fs), OpenMode::ReadWrite).unwrap()
}

#[track_caller]
fn assert_corrupt_at(fs: &MemFs, expected: u64) {
    let error = read(fs, None).unwrap_err();
    assert_matches!(error, WalError::Corrupt { offset, .. } if offset == expected, "{error}");
    assert!(!error.is_shorter_than_mark(), "a member may start on a short log");
}

/// Without the mark, the reader follows etcd's rules. The record is a little longer than 256 KiB.
#[test]
fn kill_at_any_page_of_a_large_batch_leaves_a_log_that_etcd_accepts() {
    let options = WalOptions { segment_bytes: 1 << 20, fill_bytes: 300 << 10 };
    let entries = [entry(1, 1, 10), entry(2, 1, 262_140)];
    let is_complete = |operations: &u64| {
        let fs = new_fs();
        let mut wal = Wal::create(handle(&fs), dir(), &METADATA, &options).unwrap();
        wal.append(None, &entries[..1]).and_then(|()| wal.sync()).unwrap();

        fs.split_writes(4096);
        fs.stop_after(fs.ops() + operations);
        let synced = wal.append(None, &entries[1..]).and_then(|()| wal.sync());

        let after = fs.kill();
        let replay = LogReader::new(&after, dir()).without_mark().read(None);
        let replay = replay.unwrap_or_else(|error| panic!("operation {operations}: {error}"));
        let found = replay.entries.load(&after).unwrap();
        assert!(!found.is_empty() && entries.starts_with(&found), "operation {operations}");
        synced.is_ok()
    };

    let operations = (0..100).find(is_complete);
    assert!(operations > Some(64), "each page is an operation: {operations:?}");
}

/// Some releases write a batch in several calls, and a kill between two leaves such a log.
#[test]
fn unsynced_write_that_stops_at_any_word_is_torn() {
    let log = UnsyncedLog::new();
    for cut in (log.ends[0]..log.ends[3]).step_by(8) {
        let fs = log.cut_at(cut);
        let whole = &log.entries[..log.ends.partition_point(|end| *end <= cut)];

        let replay = read(&fs, None).unwrap_or_else(|error| panic!("{cut}: {error}"));
        assert_eq!(replay.entries, whole, "{cut}");
        assert_eq!(replay.repaired.is_some(), !log.ends.contains(&cut), "{cut}");
        assert_eq!(crate::snapshots(&fs, dir()).unwrap().len(), 1, "{cut}");
        assert_eq!(crate::salvage(&fs, dir()).unwrap().entries.load(&fs).unwrap(), whole, "{cut}");

        let mut tailer = Tailer::open(&fs, dir(), Index::ZERO).unwrap();
        let mut tail_to = |last: EntryId| -> Vec<Entry> {
            std::iter::from_fn(|| tailer.next(&fs, last).unwrap()).map(|it| it.entry).collect()
        };
        assert_eq!(tail_to(whole[whole.len() - 1].id()), whole, "{cut}");

        // The next entry is shorter than the torn one, whose rest must not remain.
        let (mut wal, _) = open(&fs, None).unwrap();
        let next = [entry(wal.last_index().0 + 1, 2, 1)];
        wal.append(None, &next).and_then(|()| wal.sync()).unwrap();
        let replay = read(&fs.crash(CrashMode::KeepSynced), None).unwrap();
        assert_eq!(replay.entries, [whole, &next].concat(), "{cut}");
        assert_eq!(replay.repaired, None, "{cut}");
        assert_eq!(tail_to(next[0].id()), next, "{cut}");
    }
}

#[test]
fn record_that_ends_in_zeros_is_corrupt_if_it_may_be_synced() {
    let mut log = UnsyncedLog::new();
    let cut = log.ends[3] - 16;

    let without_mark = log.cut_at(cut);
    Wal::forget_synced_mark(&without_mark, dir()).unwrap();
    assert_corrupt_at(&without_mark, log.ends[2]);

    log.wal.sync().unwrap();
    assert_corrupt_at(&log.cut_at(cut), log.ends[2]);
}

#[test]
fn unsynced_record_is_corrupt_unless_the_write_stopped_in_it() {
    let log = UnsyncedLog::new();

    let with_later_record = log.cut_at(log.ends[3]);
    tail(&with_later_record).write_at(&[0; 16], log.ends[2] - 16).unwrap();
    assert_corrupt_at(&with_later_record, log.ends[1]);

    let with_last_word = log.cut_at(log.ends[3]);
    tail(&with_last_word).write_at(&[0; 8], log.ends[3] - 16).unwrap();
    assert_corrupt_at(&with_last_word, log.ends[2]);
}
