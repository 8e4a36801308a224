use std::path::Path;

use quoin_vfs::{FileSystem, MemFs};

use super::*;
use crate::history::segment::SegmentWriter;

/// Creates `count` empty segments for test locations to reference.
pub(crate) fn segments(count: u64) -> Vec<Arc<Segment>> {
    let fs = MemFs::new();
    fs.create_dir_all(Path::new("/store")).unwrap();
    let begin = |number| SegmentWriter::create(&fs, Path::new("/store"), number).unwrap();
    let finish = |writer: SegmentWriter| writer.finish(&mut |_| ()).unwrap().segment;
    (0..count).map(begin).map(finish).collect()
}

/// Rows of this length are packed.
const PACKED_LENGTH: u32 = 5000;

/// (main, sub, segment index, offset, length, tombstone)
type Row = (i64, u32, usize, u32, u32, bool);

fn location<'a>(segments: &'a [Arc<Segment>], row: &Row) -> SegmentLocation<'a> {
    let &(main, sub, segment, offset, length, tombstone) = row;
    let revision = Revision { main, sub };
    let packing = if length == PACKED_LENGTH { Packing(offset) } else { Packing::PLAIN };
    SegmentLocation { segment: &segments[segment], offset, revision, tombstone, length, packing }
}

/// Asserts that `rows` round-trip through `Locations`. Returns the size of the columns in bytes.
fn check(segments: &[Arc<Segment>], rows: &[Row]) -> usize {
    let mut builder = LocationsBuilder::default();
    rows.iter().for_each(|row| builder.push(&location(segments, row)));
    let locations = builder.finish().unwrap();
    assert_eq!(locations.len(), rows.len());
    assert_eq!(locations.bytes(), rows.iter().map(|row| row.4 as usize).sum::<usize>());
    let fields = |location: &SegmentLocation<'_>| {
        let SegmentLocation { segment, offset, revision, tombstone, length, packing } = *location;
        (segment.number(), offset, revision, tombstone, length, packing)
    };
    let expected: Vec<_> = rows.iter().map(|row| fields(&location(segments, row))).collect();
    assert_eq!(locations.iter().map(|location| fields(&location)).collect::<Vec<_>>(), expected);
    for (slot, row) in rows.iter().enumerate() {
        assert_eq!(locations.revision(slot), Revision { main: row.0, sub: row.1 });
        assert_eq!(locations.length(slot), row.4 as usize);
    }
    assert!(
        locations.segments().iter().all(|segment| expected.iter().any(|e| e.0 == segment.number()))
    );
    let mains = match &locations.mains {
        MainRevisions::Dense(_) => 0,
        MainRevisions::Near { deltas: above, .. } => size_of_val(&**above),
        MainRevisions::Far(mains) => size_of_val(&**mains),
    };
    let Columns { subs, offsets, lengths, packings, segment_indexes: owners, segments: _ } =
        &locations.columns;
    let words = subs.capacity() + offsets.capacity() + lengths.capacity() + packings.capacity();
    mains + words * size_of::<u32>() + owners.capacity() * size_of::<u16>()
}

#[test]
fn single_puts_take_eight_bytes() {
    let rows: Vec<Row> =
        (0..1000).map(|n: u32| (5 + i64::from(n), 0, 0, 24 + n, n, false)).collect();
    assert_eq!(check(&segments(1), &rows), 8 * rows.len());
}

#[test]
fn packing_adds_four_bytes_up_to_the_last_packed_record() {
    let length = |n: u32| if n % 100 == 7 && n < 500 { PACKED_LENGTH } else { 9 };
    let rows: Vec<Row> =
        (0..1000).map(|n: u32| (5 + i64::from(n), 0, 0, 24 + n, length(n), false)).collect();
    assert_eq!(check(&segments(1), &rows), 8 * rows.len() + 4 * 408);
}

#[test]
fn revision_gaps_add_four_bytes() {
    let rows: Vec<Row> =
        (0..1000).map(|n: u32| (5 + 3 * i64::from(n), 0, 0, n, n, false)).collect();
    assert_eq!(check(&segments(1), &rows), 12 * rows.len());
}

#[test]
fn multi_key_requests_store_sub_revisions() {
    let rows: Vec<Row> =
        (0..900).map(|n: u32| (2 + i64::from(n / 3), n % 3, 0, n, 7, n % 2 == 1)).collect();
    assert_eq!(check(&segments(1), &rows), 16 * rows.len());
    // The sub revision column omits trailing zeros, but not leading ones.
    check(&segments(1), &[(2, 0, 0, 1, 1, false), (3, 0, 0, 2, 2, false), (3, 1, 0, 3, 3, true)]);
    check(&segments(1), &[(2, 1, 0, 1, 1, false), (3, 0, 0, 2, 2, false), (4, 0, 0, 3, 3, true)]);
}

/// A chunk's first record may have a nonzero sub revision, which must not act as a base for the
/// other records.
#[test]
fn chunk_can_start_within_a_request() {
    check(
        &segments(1),
        &[(7, 4, 0, 30, 1, false), (7, 5, 0, 60, 1, false), (8, 0, 0, 90, 1, true)],
    );
}

#[test]
fn chunk_can_span_several_segments() {
    let rows: Vec<Row> =
        (0..998).map(|n: u32| (1 + i64::from(n), 0, (n % 3) as usize, n, n, false)).collect();
    assert_eq!(check(&segments(3), &rows), 10 * rows.len());
    let mut rows = rows;
    rows.iter_mut().take(500).for_each(|row| row.2 = 2);
    check(&segments(4), &rows);
    // The maximum: a different segment for every slot.
    let rows: Vec<Row> =
        (0..1024).map(|n: u32| (1 + i64::from(n), 0, n as usize, n, n, true)).collect();
    check(&segments(1024), &rows);
}

#[test]
fn extreme_column_values_round_trip() {
    let last = TOMBSTONE - 1;
    let near = i64::from(u32::MAX);
    let segments = segments(2);
    let rows = [(1, 0, 0, u32::MAX, last, true), (1 + near, u32::MAX, 1, 0, 0, true)];
    assert_eq!(check(&segments, &rows), 2 * 12 + 2 * 4 + 2 * 2);
    // The delta exceeds 32 bits, so the main revisions are stored in full.
    let rows = [(1, 0, 0, 0, last, false), (2 + near, 0, 0, u32::MAX, 0, false)];
    assert_eq!(check(&segments, &rows), 2 * 16);
    check(&segments, &[(i64::MIN, 0, 0, 0, 0, false), (i64::MAX, 0, 0, 0, 0, false)]);
    check(&segments, &[(i64::MAX, 0, 1, 0, 0, true)]);
    assert!(LocationsBuilder::default().finish().is_none());
}

#[test]
fn fixed_overhead_is_small() {
    assert!(size_of::<Locations>() <= 200, "{} bytes", size_of::<Locations>());
}
