//! Tests that a long log is checked and read in bounded memory.

use std::assert_matches;

use quoin_vfs::OpenMode;

use super::*;
use crate::logged::BATCH_BYTES;
use crate::{LoggedEntries, segment};

const LONG: WalOptions = WalOptions { segment_bytes: 1 << 20, fill_bytes: 64 << 10 };

/// Writes a log with one sync for each of `writes`.
fn write(fs: &MemFs, dir: &Path, writes: &[&[Entry]]) {
    let mut wal = Wal::create(handle(fs), dir, &METADATA, &LONG).unwrap();
    for entries in writes {
        wal.append(Some(&state(9, 1, 0)), entries).unwrap();
        wal.sync().unwrap();
    }
}

fn entries(indexes: std::ops::RangeInclusive<u64>, term: u64, size: usize) -> Vec<Entry> {
    indexes.map(|index| entry(index, term, size)).collect()
}

/// Returns the entries as the strict and the tolerant scan find them.
fn scans(fs: &MemFs) -> [LoggedEntries; 2] {
    [crate::read(fs, dir(), None).unwrap().entries, crate::salvage(fs, dir()).unwrap().entries]
}

#[test]
fn scan_holds_no_entries_and_a_batch_is_bounded() {
    for (count, size) in [(40_000, 20), (400, 10_000), (10, 400_000)] {
        let fs = new_fs();
        let written = entries(1..=count, 2, size);
        write(&fs, dir(), &written.chunks(written.len() / 10).collect::<Vec<_>>());
        let entry_bytes = size_of::<Entry>() + size;

        for mut logged in scans(&fs) {
            let held = logged.memory_bytes();
            assert!(held * 500 < written.len() * entry_bytes, "{held} bytes for {count} entries");

            let mut found = Vec::new();
            while !logged.is_empty() {
                let batch = logged.take_batch(&fs).unwrap();
                assert!(
                    (batch.len() - 1) * entry_bytes < BATCH_BYTES.value(),
                    "{} entries",
                    batch.len()
                );
                found.extend(batch);
            }
            assert!(found == written, "{count} entries of {size} bytes");
        }
    }
}

/// etcd's `--force-new-cluster` overwrites entries without a new term.
#[test]
fn overwritten_entries_are_not_read() {
    let fs = new_fs();
    let old = entries(1..=9, 2, 10);
    let new = entries(5..=7, 2, 11);
    write(&fs, dir(), &[&old, &new]);

    let expected = [&old[..4], &new[..]].concat();
    for logged in scans(&fs) {
        for index in 0..=expected.len() {
            let mut earlier = logged.clone();
            let later = earlier.split_off(Index(index as u64));
            assert_eq!(earlier.load(&fs).unwrap(), expected[..index]);
            assert_eq!(later.load(&fs).unwrap(), expected[index..]);
        }
    }
}

#[test]
fn change_after_the_scan_is_reported() {
    let fs = new_fs();
    write(&fs, dir(), &[&entries(1..=9, 2, 100)]);
    let scans = scans(&fs);

    let path = segment::list(&fs, dir()).unwrap()[0].path(dir());
    fs.open(&path, OpenMode::ReadWrite).unwrap().write_at(&[0; 8], 512).unwrap();
    for logged in scans {
        assert_matches!(logged.load(&fs), Err(WalError::Corrupt { .. }));
    }
}
