use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::history::CHUNK_SLOTS;
use crate::history::locations::tests::segments;
use crate::history::segment::Packing;

/// Builds chunks from records with these revisions, and asserts that the result is sorted and
/// complete.
fn check(revisions: &[(i64, u32)]) -> Vec<Chunk> {
    let segments = segments(3);
    let location = |(nth, &(main, sub)): (usize, &(i64, u32))| {
        let (segment, offset) = (&segments[nth % 3], u32::try_from(nth).unwrap());
        let (length, tombstone) = (offset % 7, nth.is_multiple_of(5));
        let (revision, packing) = (Revision { main, sub }, Packing(offset % 11 / 8 * offset));
        SegmentLocation { segment, offset, revision, tombstone, length, packing }
    };
    let mut gathered = ChunkSorter::default();
    revisions.iter().enumerate().for_each(|row| gathered.push(&location(row)));
    let chunks = gathered.finish().expect("the revisions are unique");
    let mut expected: Vec<_> = revisions.iter().enumerate().map(location).collect();
    expected.sort_by_key(|location| location.revision);
    let found = chunks.iter().flat_map(|chunk| chunk.locations().unwrap().iter());
    let fields = |location: &SegmentLocation<'_>| {
        let SegmentLocation { segment, offset, revision, tombstone, length, packing } = *location;
        (segment.number(), offset, revision, tombstone, length, packing)
    };
    assert!(found.map(|location| fields(&location)).eq(expected.iter().map(fields)));
    for chunk in &chunks {
        let locations = chunk.locations().unwrap();
        assert_eq!((chunk.first, chunk.len), (locations.revision(0), locations.len()));
        assert!((1..=CHUNK_SLOTS).contains(&chunk.len));
    }
    chunks
}

#[test]
fn ascending_input_fills_chunks() {
    let revisions: Vec<_> = (1..=5000).map(|main| (main, 0)).collect();
    let lengths: Vec<_> = check(&revisions).iter().map(|chunk| chunk.len).collect();
    assert_eq!(lengths, [1024, 1024, 1024, 1024, 904]);
    assert!(check(&[]).is_empty());
}

#[test]
fn unordered_input_leaves_chunks_at_least_half_full() {
    let (count, stride) = (20_000_i64, 7919);
    let scattered: Vec<_> = (0..count).map(|n| (1 + n * stride % count, 0)).collect();
    let backward: Vec<_> = (1..=count).rev().map(|main| (main, 0)).collect();
    for revisions in [scattered, backward] {
        let chunks = check(&revisions);
        assert!(chunks.len() <= 2 * revisions.len() / CHUNK_SLOTS + 1, "{} chunks", chunks.len());
    }
}

/// Covers duplicates at the split point of a chunk, and input that consists only of duplicates.
#[test]
fn duplicate_revision_is_detected() {
    let segments = segments(1);
    let location = |main, sub| {
        let revision = Revision { main, sub };
        let (segment, packing) = (&segments[0], Packing::PLAIN);
        SegmentLocation { segment, offset: 24, revision, tombstone: false, length: 1, packing }
    };
    for duplicate in [1, 511, 512, 513, 1023, 1024, 1025, 3000] {
        for then in [0, 1, 5000] {
            let mut gathered = ChunkSorter::default();
            (1..=then).for_each(|sub| gathered.push(&location(duplicate, sub)));
            (1..=3000).rev().for_each(|main| gathered.push(&location(main, 0)));
            gathered.push(&location(duplicate, 0));
            assert!(gathered.finish().is_none(), "{duplicate}, {then}");
        }
    }
    let mut gathered = ChunkSorter::default();
    (0..5000).for_each(|_| gathered.push(&location(7, 7)));
    (0..5000).for_each(|main| gathered.push(&location(8 + main, 7)));
    assert!(gathered.finish().is_none());
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(16)
    })]

    #[test]
    fn input_in_any_order_is_sorted(
        runs in vec((1_i64..1_000_000, 1_i64..5, 1_i64..2000, any::<bool>()), 1..8),
        far in proptest::option::of(1_i64 << 40..i64::MAX - 10_000),
    ) {
        let mut revisions = Vec::new();
        for &(from, step, count, backward) in &runs {
            let run = (0..count).map(|n| (from + n * step, u32::from(n % 4 == 0)));
            let mut run: Vec<_> = run.collect();
            if backward {
                run.reverse();
            }
            revisions.extend(run);
        }
        revisions.extend(far.map(|far| (far, u32::MAX)));
        let mut seen = std::collections::BTreeSet::new();
        revisions.retain(|revision| seen.insert(*revision));
        check(&revisions);
    }
}
