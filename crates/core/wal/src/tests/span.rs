//! Tests reading entries back from an open log.

use super::*;
use crate::EntrySpan;

fn entries(indexes: std::ops::RangeInclusive<u64>, term: u64) -> Vec<Entry> {
    indexes.map(|index| entry(index, term, 1000)).collect()
}

/// Appends and syncs the entries one at a time, so that segments rotate between them.
fn write(wal: &mut Wal, entries: &[Entry], commit: u64) {
    for entry in entries {
        let state = state(entry.term.0, 1, commit.min(entry.index.0));
        wal.append(Some(&state), std::slice::from_ref(entry)).unwrap();
        wal.sync().unwrap();
    }
}

fn span(first: u64, last: u64, term: u64) -> EntrySpan {
    EntrySpan { first: Index(first), last: entry(last, term, 0).id(), max_bytes: usize::MAX }
}

#[test]
fn every_span_returns_the_committed_entries() {
    let fs = new_fs();
    let mut wal = create(&fs);
    write(&mut wal, &entries(1..=20, 1), 8);
    write(&mut wal, &entries(9..=25, 2), 25);
    let log = [entries(1..=8, 1), entries(9..=25, 2)].concat();
    for first in 1..=25 {
        for last in first..=25 {
            let wanted = &log[first - 1..last];
            let span = span(first as u64, last as u64, log[last - 1].term.0);
            assert_eq!(span.read(&fs, dir()).as_deref(), Some(wanted), "{span:?}");
        }
    }
    assert_eq!(span(3, 12, 1).read(&fs, dir()), None, "the last entry was overwritten");
}

#[test]
fn released_uncommitted_or_oversized_spans_return_none() {
    let fs = new_fs();
    let mut wal = create(&fs);
    write(&mut wal, &entries(1..=30, 1), 25);
    wal.release_to(Index(15)).unwrap();
    assert!(span(15, 25, 1).read(&fs, dir()).is_some());
    for span in
        [span(2, 25, 1), span(15, 26, 1), EntrySpan { max_bytes: 10_000, ..span(15, 25, 1) }]
    {
        assert_eq!(span.read(&fs, dir()), None, "{span:?}");
    }
}

#[test]
fn span_cannot_cross_an_installed_snapshot() {
    // Put the snapshot within, at the end of, and beyond the entries that it replaces.
    for index in [8, 10, 14] {
        let fs = new_fs();
        let mut wal = create(&fs);
        write(&mut wal, &entries(1..=10, 1), 4);
        wal.append_snapshot(&snapshot(index, 2)).unwrap();
        let after = entries(index + 1..=20, 2);
        write(&mut wal, &after, 20);
        assert_eq!(span(3, 20, 2).read(&fs, dir()), None, "snapshot at {index}");
        assert_eq!(span(index + 1, 20, 2).read(&fs, dir()), Some(after));
    }
}
