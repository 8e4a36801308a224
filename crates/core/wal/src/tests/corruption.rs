//! Corruption tests: every bit flip in a synced record is detected.

use std::path::Path;

use fastrand::Rng;
use quoin_vfs::{FileSystem, MemFs, OpenMode};

use super::{LoadedReplay, cases, create, dir, entry, handle, new_fs, open, read, snapshot, state};
use crate::segment::{self, SegmentName};
use crate::{WalError, reader};

/// Builds a fully synced log with several segments, and returns it with its contents.
fn build() -> (MemFs, LoadedReplay) {
    let fs = new_fs();
    let mut wal = create(&fs);
    let mut index = 0;
    for round in 0..40 {
        let entries: Vec<_> = (0..3)
            .map(|_| {
                index += 1;
                // Some entries contain all-zero sectors, so that they resemble torn records.
                let mut entry = entry(index, 1 + round / 10, 120);
                if index % 7 == 0 {
                    entry.data = vec![0; 1_100].into();
                }
                entry
            })
            .collect();
        wal.append(Some(&state(1 + round / 10, 3, index - 1)), &entries).unwrap();
        if round % 10 == 9 {
            wal.append_snapshot(&snapshot(index - 1, 1 + round / 10)).unwrap();
        }
        wal.sync().unwrap();
    }
    drop(wal);
    let replay = read(&fs, None).unwrap();
    assert_eq!(replay.entries.len() as u64, index);
    assert!(segments(&fs).len() > 2);
    (fs, replay)
}

fn segments(fs: &MemFs) -> Vec<SegmentName> {
    segment::list(fs, dir()).unwrap()
}

fn flip(fs: &MemFs, path: &Path, offset: u64, bit: u32) {
    let file = fs.open(path, OpenMode::ReadWrite).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    byte[0] ^= 1 << bit;
    file.write_at(&byte, offset).unwrap();
}

/// Returns the offset after the last record of a segment, including its padding.
fn end_of_records(fs: &MemFs, path: &Path) -> u64 {
    let file = fs.open(path, OpenMode::Read).unwrap();
    let end = reader::end_of_nonzero_bytes(&*file, path, 0, file.len().unwrap()).unwrap();
    end.unwrap().next_multiple_of(8)
}

/// Checks that the error for a flipped bit names its record or an earlier one.
fn assert_flip_is_reported(fs: &MemFs, path: &Path, offset: u64, bit: u32) {
    let read = crate::read(fs, dir(), None);
    let is_named = match &read {
        Err(WalError::Corrupt { path: named, offset: at, .. }) => named == path && *at <= offset,
        _ => false,
    };
    assert!(is_named, "{} {offset} {bit}: {read:?}", path.display());
}

#[test]
fn bit_flip_in_a_synced_record_is_always_reported() {
    let (fs, _) = build();
    let mut random = Rng::with_seed(1);
    for name in segments(&fs) {
        let path = name.path(dir());
        let end = end_of_records(&fs, &path);
        for _ in 0..cases(300) {
            let (offset, bit) = (random.u64(..end), random.u32(..8));
            flip(&fs, &path, offset, bit);
            assert_flip_is_reported(&fs, &path, offset, bit);
            flip(&fs, &path, offset, bit);
        }
    }
}

/// No checksum covers the kind of a record. In terms 1 and 2, a hard state looks like a membership
/// change that replaces the committed entry, and a leader's empty entry always looks like a hard
/// state. So does the metadata, with the member ID as its term.
#[test]
fn every_bit_flip_in_a_short_log_is_reported() {
    for term in 1..=3 {
        let fs = new_fs();
        let mut wal = create(&fs);
        let entries = [entry(1, term, 4), entry(2, term, 4), entry(3, term, 0)];
        wal.append(Some(&state(term, 7, 1)), &entries[..2]).unwrap();
        wal.append_snapshot(&snapshot(1, term)).unwrap();
        wal.append(Some(&state(term, 7, 2)), &entries[2..]).unwrap();
        wal.sync().unwrap();
        drop(wal);

        let path = segments(&fs)[0].path(dir());
        for offset in 0..end_of_records(&fs, &path) {
            for bit in 0..8 {
                flip(&fs, &path, offset, bit);
                assert_flip_is_reported(&fs, &path, offset, bit);
                assert!(crate::snapshots(&fs, dir()).is_err(), "the scrub missed {offset} {bit}");

                // A rebuilt member announces this term to its peers.
                let summary = crate::summarize_corrupt_log(&fs, dir());
                assert!(summary.term.0 <= term, "{offset} {bit}: {summary:?}");
                assert!(summary.last.0 <= 3 && !summary.is_mixed, "{offset} {bit}: {summary:?}");

                let salvaged = crate::salvage(&fs, dir()).unwrap();
                let is_written = |entry: &_| entries.contains(entry);
                let found = salvaged.entries.load(&fs).unwrap();
                assert!(found.iter().all(is_written), "{offset} {bit}: {salvaged:?}");
                assert!(salvaged.commit.0 <= 2, "{offset} {bit}: {salvaged:?}");
                assert!(salvaged.snapshots.iter().all(|it| it.index.0 <= 1), "{offset} {bit}");
                flip(&fs, &path, offset, bit);
            }
        }
    }
}

#[test]
fn without_the_mark_corruption_is_reported_or_truncated() {
    let (fs, intact) = build();
    fs.remove(&dir().join("synced")).unwrap();
    let last = *segments(&fs).last().unwrap();
    let path = last.path(dir());
    let mut random = Rng::with_seed(2);
    let mut ended = 0;
    for _ in 0..1_000 {
        let offset = random.u64(..6_000);
        let bit = random.u32(..8);
        flip(&fs, &path, offset, bit);
        match read(&fs, None) {
            Ok(replay) => {
                ended += u64::from(replay.entries.len() < intact.entries.len());
                assert!(intact.entries.starts_with(&replay.entries), "offset {offset} bit {bit}");
            }
            Err(WalError::Corrupt { .. } | WalError::CommitBeyondLog { .. }) => {}
            Err(error) => panic!("offset {offset} bit {bit}: {error}"),
        }
        flip(&fs, &path, offset, bit);
    }
    assert!(ended > 0, "some corruption looks like a torn write");
}

#[test]
fn opening_a_corrupt_log_modifies_nothing() {
    let (fs, intact) = build();
    let path = segments(&fs)[1].path(dir());
    flip(&fs, &path, 1_000, 3);
    let ops = fs.ops();
    let error = open(&fs, None).unwrap_err();
    assert!(error.to_string().contains("0000000000000001"), "{error}");
    assert_eq!(fs.ops(), ops);
    flip(&fs, &path, 1_000, 3);
    assert_eq!(open(&fs, None).unwrap().1, intact);
}

#[test]
fn missing_segment_is_reported() {
    let (fs, _) = build();
    let names = segments(&fs);
    for (position, name) in names.iter().enumerate() {
        let path = name.path(dir());
        let aside = Path::new("/aside");
        fs.rename(&path, aside).unwrap();
        match read(&fs, None) {
            Err(WalError::NoSegment { index, .. }) => assert_eq!((position, index.0), (0, 0)),
            Err(WalError::MissingSegment { sequence, .. }) => assert_eq!(sequence, name.sequence),
            other => panic!("{name}: {other:?}"),
        }
        fs.rename(aside, &path).unwrap();
    }
}

/// A zero length word terminates a log and hides any later records. etcd then erases them, which
/// silently loses acknowledged entries.
#[test]
fn zeroed_length_word_before_the_mark_is_corruption() {
    let (fs, _) = build();
    let last = *segments(&fs).last().unwrap();
    let path = last.path(dir());
    let file = fs.open(&path, OpenMode::ReadWrite).unwrap();
    // The metadata frame follows the checksum frame, and its length locates the next record.
    let mut word = [0; 8];
    file.read_exact_at(&mut word, 16).unwrap();
    let record = u64::from(word[0]).next_multiple_of(8) + 24;
    file.write_at(&[0; 8], record).unwrap();
    let error = open(&fs, None).unwrap_err();
    let WalError::Corrupt { offset, reason, .. } = error else { panic!("{error}") };
    assert_eq!((offset, reason), (record, "a synced record is missing"));
}

#[test]
fn garbage_is_rejected_without_large_allocations() {
    let words = [u64::MAX, 1 << 40, 0x8000_0000_0000_0001, 1 << 63, 0x00ff_ffff_ffff_fff8, 8];
    for word in words {
        for offset in [0, 16] {
            let fs = new_fs();
            drop(create(&fs));
            let path = segments(&fs)[0].path(dir());
            let file = fs.open(&path, OpenMode::ReadWrite).unwrap();
            file.write_at(&word.to_le_bytes(), offset).unwrap();
            assert!(open(&fs, None).is_err(), "{word:x} at {offset}");
        }
    }
    let fs = new_fs();
    drop(create(&fs));
    let mut random = Rng::with_seed(3);
    for _ in 0..200 {
        let path = segments(&fs)[0].path(dir());
        let file = fs.create(&path).unwrap();
        let garbage: Vec<_> = (0..random.u64(..4_000)).map(|_| random.u8(..)).collect();
        file.write_at(&garbage, 0).unwrap();
        assert!(crate::read(&*handle(&fs), dir(), None).is_err());
    }
}
