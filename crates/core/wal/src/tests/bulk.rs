//! Tests for large batches: growth without zero-filling, and reading sealed segments.

use quoin_vfs::{CrashMode, FaultFs, OpKind, OpenMode};

use super::*;
use crate::{sealed_segments, visit_payloads};

const BULK: WalOptions = WalOptions { segment_bytes: 128 << 10, fill_bytes: 16 << 10 };
const ENTRY_BYTES: usize = 20_000;

fn append(wal: &mut Wal, bytes: usize) -> Result<(), WalError> {
    let index = wal.last_index().0 + 1;
    wal.append(Some(&state(1, 1, 0)), &[entry(index, 1, bytes)])?;
    wal.sync()
}

#[test]
fn zeros_are_written_only_while_batches_are_small() {
    let fs = FaultFs::new(handle(&new_fs()));
    let mut wal = Wal::create(Arc::new(fs.clone()), dir(), &METADATA, &BULK).unwrap();
    let writes = |wal: &mut Wal, bytes: usize| {
        fs.count_only(&[OpKind::Write]);
        let sealed = wal.sealed_index();
        append(wal, bytes).unwrap();
        (wal.sealed_index() == sealed).then(|| fs.count())
    };
    append(&mut wal, ENTRY_BYTES).unwrap();
    // Each batch writes its records and the synced mark.
    assert!((0..20).filter_map(|_| writes(&mut wal, ENTRY_BYTES)).all(|count| count == 2));
    assert!(wal.spare_job().is_none());
    let small: Vec<_> = (0..300).filter_map(|_| writes(&mut wal, 300)).collect();
    assert!(small.contains(&3), "{small:?}");
    assert!(wal.spare_job().is_some());
}

/// The file's new length is not synced before the records are written, so a crash can keep any
/// combination of the two.
#[test]
fn bulk_growth_survives_a_crash_at_every_operation() {
    const ENTRIES: usize = 16;
    for stop in 0..1000 {
        let fs = new_fs();
        let mut wal = Wal::create(handle(&fs), dir(), &METADATA, &BULK).unwrap();
        fs.stop_after(fs.ops() + stop);
        let synced = (0..ENTRIES).take_while(|_| append(&mut wal, ENTRY_BYTES).is_ok()).count();
        let subsets = (0..cases(4)).map(|seed| CrashMode::Subset { seed: stop * 1000 + seed });
        for mode in [CrashMode::KeepSynced, CrashMode::KeepAll].into_iter().chain(subsets) {
            let after = fs.crash(mode);
            let (mut wal, replay) = Wal::open(handle(&after), dir(), None, &BULK).unwrap();
            assert!(replay.entries.len() >= synced, "stop {stop} {mode:?}");
            let entries = replay.entries.load(&after).unwrap();
            assert!(entries.iter().all(|it| *it == entry(it.index.0, 1, ENTRY_BYTES)));
            append(&mut wal, 10).unwrap();
            let (_, again) = open(&after.crash(CrashMode::KeepSynced), None).unwrap();
            assert_eq!(again.entries.len(), replay.entries.len() + 1, "stop {stop} {mode:?}");
        }
        if synced == ENTRIES {
            return assert!(wal.growth.is_bulk() && wal.sealed_index() > Index(10));
        }
    }
    panic!("the script has more operations than the test covers");
}

#[test]
fn payloads_of_sealed_segments_are_at_the_reported_offsets() {
    let fs = new_fs();
    let mut wal = create(&fs);
    assert!(sealed_segments(&fs, dir(), Index(99)).unwrap().is_empty(), "the tail is not sealed");
    let size = |index: u64| [0, 1, 127, 128, 2001, 17_000][index as usize % 6];
    (1..=20).for_each(|index| append(&mut wal, size(index)).unwrap());
    let (sealed, mut found) = (sealed_segments(&fs, dir(), Index(99)).unwrap(), Vec::new());
    for path in &sealed {
        let file = fs.open(path, OpenMode::Read).unwrap();
        let visit = &mut |offset, payload: &Bytes| {
            let mut stored = vec![0; payload.len()];
            file.read_exact_at(&mut stored, offset).unwrap();
            assert_eq!(stored, *payload);
            found.push(payload.clone());
        };
        visit_payloads(&fs, path, visit).unwrap();
    }
    assert_eq!((sealed.len(), wal.sealed_index()), (3, Index(17)));
    let expected = (1..=17).map(|index| entry(index, 1, size(index)).data);
    assert_eq!(found, expected.filter(|data| !data.is_empty()).collect::<Vec<_>>());
    assert_eq!(sealed_segments(&fs, dir(), Index(5)).unwrap(), sealed[..1]);
    assert_eq!(sealed_segments(&fs, dir(), Index(6)).unwrap(), sealed[..2]);
}
