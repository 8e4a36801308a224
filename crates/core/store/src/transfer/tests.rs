use std::assert_matches;
use std::path::Path;

use bytes::Bytes;
use prost::Message;
use quoin_api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, InternalRaftRequest, PutRequest,
};
use quoin_vfs::{CrashMode, Fault, FaultFs, FileSystem, MemFs, OpKind};

use super::frame::{FrameDecoder, FrameEncoder, FrameKind};
use super::*;
use crate::checkpoint::tests::{check_same, full_store};
use crate::{
    AnnouncedSnapshot, AppliedEntry, Checkpoint, EntryData, LoadedStore, ReceiveError, ReceivedId,
    Store, StoredConfState,
};

const ORIGIN: TransferOrigin = TransferOrigin { process: 7, term: 2 };
const BATCH_BYTES: usize = 100;
const SEGMENT_BYTES: u64 = 1000;

fn dir() -> &'static Path {
    Path::new("/store")
}

fn conf() -> StoredConfState {
    StoredConfState { voters: vec![1, 3], learners: vec![4] }
}

fn apply(store: &mut Store, request: &InternalRaftRequest) {
    let entry = Bytes::from(request.encode_to_vec());
    store.apply(store.applied().index + 1, 2, EntryData::Normal(&entry)).unwrap();
}

fn put(store: &mut Store, key: u64, value: Vec<u8>) {
    let (key, value) = (format!("key{key}").into(), value.into());
    let put = Some(PutRequest { key, value, ..PutRequest::default() });
    apply(store, &InternalRaftRequest { put, ..Default::default() });
}

fn delete(store: &mut Store, key: u64) {
    let key = format!("key{key}").into();
    let delete_range = Some(DeleteRangeRequest { key, ..DeleteRangeRequest::default() });
    apply(store, &InternalRaftRequest { delete_range, ..Default::default() });
}

fn compact(store: &mut Store, revision: i64) {
    let compaction = Some(CompactionRequest { revision, physical: false });
    apply(store, &InternalRaftRequest { compaction, ..Default::default() });
}

fn noise(rng: &mut fastrand::Rng, bytes: usize) -> Vec<u8> {
    (0..bytes).map(|_| rng.u8(..)).collect()
}

/// Applies `count` random puts and deletes of a few keys.
fn churn(store: &mut Store, rng: &mut fastrand::Rng, count: usize) {
    for _ in 0..count {
        match rng.u8(..4) {
            0 => delete(store, rng.u64(..12)),
            1 => put(store, rng.u64(..12), vec![b'v'; 90]),
            _ => put(store, rng.u64(..12), noise(rng, 60)),
        }
    }
}

fn store_of(count: usize) -> Store {
    let mut store = Store::new();
    churn(&mut store, &mut fastrand::Rng::with_seed(1), count);
    store
}

/// Returns the disk of a member with a checkpoint of `store`.
fn disk_with(store: &mut Store) -> MemFs {
    let fs = MemFs::new();
    fs.create_dir_all(dir()).unwrap();
    fs.sync_dir(Path::new("/")).unwrap();
    let written = store.checkpoint(conf()).write(&fs, dir()).unwrap();
    store.install_checkpoint(written);
    while store.is_installing_checkpoint() {
        store.continue_install(usize::MAX);
    }
    fs
}

fn receiver() -> TransferReceiver {
    TransferReceiver::new(dir(), SEGMENT_BYTES)
}

/// Returns the stream for `offer`, and whether it resumes.
fn stream(store: &mut Store, offer: TransferOffer) -> (Vec<u8>, bool) {
    let offer = TransferOffer::decode(&offer.encode()).unwrap();
    let checkpoint = store.checkpoint(conf());
    let stream = checkpoint.transfer(ORIGIN, offer, BATCH_BYTES);
    let resumes = stream.resumed_after().is_some();
    (stream.flat_map(Result::unwrap).collect(), resumes)
}

fn whole(store: &mut Store) -> Vec<u8> {
    stream(store, TransferOffer::default()).0
}

fn announce(store: &Store) -> AnnouncedSnapshot {
    let AppliedEntry { index, term } = store.applied();
    AnnouncedSnapshot { index, term, conf: conf(), v2_store: Bytes::new(), local_v2: None }
}

fn interrupt(receiver: &mut TransferReceiver, fs: &MemFs, bytes: &[u8]) {
    receiver.begin(fs).unwrap();
    receiver.push(fs, bytes).unwrap();
}

fn receive(
    receiver: &mut TransferReceiver,
    fs: &dyn FileSystem,
    bytes: &[u8],
    source: &Store,
) -> Result<LoadedStore, ReceiveError> {
    receiver.begin(fs)?;
    bytes.chunks(777).try_for_each(|chunk| receiver.push(fs, chunk))?;
    receiver.finish(fs, &announce(source))
}

#[test]
fn received_state_equals_the_source() {
    let mut mixed = full_store();
    churn(&mut mixed, &mut fastrand::Rng::with_seed(2), 3000);
    let _flushed = disk_with(&mut mixed);
    compact(&mut mixed, 1500);
    churn(&mut mixed, &mut fastrand::Rng::with_seed(3), 50);
    for mut source in [mixed, full_store(), store_of(1)] {
        let fs = disk_with(&mut store_of(5));
        let loaded = receive(&mut receiver(), &fs, &whole(&mut source), &source).unwrap();
        check_same(&loaded.store.view(), &source.view());
        assert_eq!(loaded.store.view().v2().to_json(), source.view().v2().to_json());
        assert_eq!(loaded.conf, conf());
        assert!(!fs.exists(&incoming::directory(dir())).unwrap());
        // The staged state survives a power loss.
        let after = fs.crash(CrashMode::KeepSynced);
        let [id] = ReceivedId::list(&after, dir()).unwrap()[..] else { panic!("not staged") };
        check_same(&id.load(&after, dir()).unwrap().store.view(), &source.view());
    }
}

/// The head is a whole-state checkpoint. A member that offers this version must be able to read it.
#[test]
fn version_fixes_the_format_of_the_head() {
    let block = crate::checkpoint::HeadBlocks::new(Store::new().checkpoint(conf())).next().unwrap();
    assert_eq!((VERSION, &block[16..20]), (2, &13_u32.to_le_bytes()[..]));
    assert_eq!(TransferOffer::decode(&3_u32.to_le_bytes()), None);
    assert_eq!(TransferOffer::decode(b"<html>"), None);
}

#[test]
fn corruption_or_truncation_at_any_byte_is_rejected() {
    let (mut source, fs) = (store_of(12), disk_with(&mut store_of(5)));
    let (bytes, names) = (whole(&mut source), fs.list(dir()).unwrap());
    let extended = [&bytes[..], &[0]].concat();
    assert!(receive(&mut receiver(), &fs, &extended, &source).is_err());
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1 << (at % 8);
        for bad in [&flipped[..], &bytes[..at]] {
            assert!(receive(&mut receiver(), &fs, bad, &source).is_err(), "byte {at}");
            assert_eq!(fs.list(dir()).unwrap(), names, "byte {at}");
        }
    }
}

/// Returns `bytes` with valid checksums, but without the frame at position `omitted`.
fn without_frame(bytes: &[u8], omitted: usize) -> Vec<u8> {
    let (mut decoder, mut encoder) = (FrameDecoder::default(), FrameEncoder::default());
    decoder.push(bytes);
    let frames = std::iter::from_fn(|| decoder.next_frame().unwrap()).enumerate();
    let kept = frames.filter(|(at, _)| *at != omitted).flat_map(|(_, frame)| {
        encoder.finish(frame.kind, [&FrameEncoder::buffer(0)[..], &frame.payload].concat())
    });
    kept.collect()
}

#[test]
fn state_with_another_hash_or_index_is_rejected() {
    let (mut source, fs) = (Store::new(), disk_with(&mut store_of(5)));
    (0..5).for_each(|key| put(&mut source, key, vec![1; BATCH_BYTES]));
    let bytes = whole(&mut source);
    assert!(receive(&mut receiver(), &fs, &without_frame(&bytes, usize::MAX), &source).is_ok());
    let error = receive(&mut receiver(), &fs, &without_frame(&bytes, 2), &source).err().unwrap();
    assert!(error.to_string().contains("state hash differs"), "{error}");
    let error = receive(&mut receiver(), &fs, &bytes, &store_of(6)).err().unwrap();
    assert_matches!(error, ReceiveError::MetadataMismatch { .. }, "{error}");
    assert_eq!(ReceivedId::list(&fs, dir()).unwrap(), []);
}

#[test]
fn only_compressible_frames_are_compressed() {
    let (mut encoder, mut rng) = (FrameEncoder::default(), fastrand::Rng::with_seed(4));
    let mut size = |payload: Vec<u8>| {
        encoder.finish(FrameKind::Records, [FrameEncoder::buffer(0), payload].concat()).len()
    };
    assert!(size(vec![7; 4000]) < 100);
    assert!((0..300).all(|_| size(noise(&mut rng, 4000)) == 4013));
    // Compression starts again after a bounded number of frames.
    assert!((0..=64).any(|_| size(vec![7; 4000]) < 100));
}

/// The leader keeps writing and compacting between attempts, and the receiver writes checkpoints.
#[test]
fn interrupted_transfers_resume() {
    let mut resumed_across_compaction = 0;
    for seed in 0..300 {
        let (mut rng, mut own) = (fastrand::Rng::with_seed(seed), store_of(5));
        let (mut source, mut receiver, fs) = (store_of(40), receiver(), disk_with(&mut own));
        for _ in 0..rng.u8(1..4) {
            let (bytes, _) = stream(&mut source, receiver.offer());
            interrupt(&mut receiver, &fs, &bytes[..rng.usize(..bytes.len())]);
            churn(&mut source, &mut rng, 10);
            let view = source.view();
            if rng.bool() {
                compact(&mut source, rng.i64(view.compact_revision().max(0)..view.revision()) + 1);
            }
            churn(&mut own, &mut rng, 2);
            own.checkpoint(conf()).write(&fs, dir()).unwrap();
        }
        let (offer, compacted) = (receiver.offer(), source.view().compact_revision());
        let (bytes, resumes) = stream(&mut source, offer);
        let is_newer = offer.resume.is_some_and(|point| point.compacted < compacted);
        resumed_across_compaction += u32::from(resumes && is_newer);
        let loaded = receive(&mut receiver, &fs, &bytes, &source).unwrap();
        check_same(&loaded.store.view(), &source.view());
        assert!(!fs.exists(&incoming::directory(dir())).unwrap(), "seed {seed}");
    }
    assert!(resumed_across_compaction > 20, "{resumed_across_compaction}");
}

/// The receiver has a put, and the leader has since deleted the key and compacted the tombstone.
#[test]
fn transfer_does_not_resume_if_that_could_revive_a_key() {
    let (mut source, mut receiver, fs) = (store_of(20), receiver(), disk_with(&mut store_of(5)));
    put(&mut source, 99, vec![1]);
    let bytes = whole(&mut source);
    interrupt(&mut receiver, &fs, &bytes[..bytes.len() - 1]);
    let point = receiver.offer().resume.unwrap();
    let resumes = |source: &mut Store, point| stream(source, TransferOffer { resume: Some(point) });
    assert!(resumes(&mut source, point).1);
    for origin in [TransferOrigin { process: 8, ..ORIGIN }, TransferOrigin { term: 3, ..ORIGIN }] {
        assert!(!resumes(&mut source, ResumePoint { origin, ..point }).1);
    }
    delete(&mut source, 99);
    put(&mut source, 1, vec![1]);
    let compacted = source.revision();
    compact(&mut source, compacted);
    assert!(!resumes(&mut source, point).1);
    // The receiver does not rely on the sender's check.
    let (bytes, _) = resumes(&mut source, ResumePoint { compacted, ..point });
    let error = receive(&mut receiver, &fs, &bytes, &source).err().unwrap();
    assert!(error.to_string().contains("does not continue"), "{error}");
    assert_eq!(receiver.offer(), TransferOffer::default());
}

#[test]
fn abandoned_attempts_do_not_pile_up() {
    let (bytes, fs) = (whole(&mut store_of(200)), disk_with(&mut store_of(5)));
    let files = (0..5).map(|_| {
        interrupt(&mut receiver(), &fs, &bytes[..bytes.len() / 2]);
        fs.list(&incoming::directory(dir())).unwrap().len()
    });
    let files: Vec<usize> = files.collect();
    assert!(files[0] > 3 && files.iter().all(|count| *count == files[0]), "{files:?}");
}

#[test]
fn long_transfer_is_renewed_only_if_that_makes_progress() {
    let renewals = |writes: u64, compacts: bool| {
        let mut source = Store::new();
        (0..100).for_each(|key| put(&mut source, key, vec![1; 100]));
        let checkpoint = source.checkpoint(conf());
        (0..writes).for_each(|key| put(&mut source, key, vec![2; 100]));
        if compacts {
            compact(&mut source, 110);
        }
        let mut stream = checkpoint.transfer(ORIGIN, TransferOffer::default(), BATCH_BYTES);
        let (current, mut renewals) = (source.view(), 0);
        while stream.next().is_some() {
            renewals += u32::from(stream.needs_renewal(|| &current, 2000));
        }
        renewals
    };
    let cases = [renewals(5, false), renewals(30, false), renewals(30, true), renewals(120, false)];
    assert_eq!(cases, [0, 1, 0, 0]);
}

/// After a crash at any point, the member starts from its old state and can receive and adopt the
/// snapshot again. Startup and the next checkpoint remove all leftovers.
#[test]
fn crash_at_any_operation_keeps_the_old_state() {
    let (mut source, mut old) = (store_of(50), store_of(5));
    let (bytes, prepared) = (whole(&mut source), disk_with(&mut old));
    for cut in 1.. {
        let fs = prepared.crash(CrashMode::KeepAll);
        fs.stop_after(cut);
        let done = receive(&mut receiver(), &fs, &bytes, &source).is_ok();
        for mode in [CrashMode::KeepSynced, CrashMode::KeepAll, CrashMode::Subset { seed: cut }] {
            let after = fs.crash(mode);
            TransferReceiver::remove_unfinished(&after, dir());
            assert!(!after.exists(&incoming::directory(dir())).unwrap(), "cut at {cut}");
            let restarted = Checkpoint::load_newest(&after, dir()).unwrap().unwrap();
            check_same(&restarted.store.view(), &old.view());
            let staged = ReceivedId::list(&after, dir()).unwrap();
            assert!(!done || staged.len() == 1, "cut at {cut}, {mode:?}");
            for id in staged {
                check_same(&id.load(&after, dir()).unwrap().store.view(), &source.view());
            }
            let mut again = receive(&mut receiver(), &after, &bytes, &source).unwrap();
            ReceivedId { index: again.index, term: again.term }.adopt(&after, dir()).unwrap();
            again.store.checkpoint(conf()).write(&after, dir()).unwrap();
            let newest = Checkpoint::load_newest(&after, dir()).unwrap().unwrap().store;
            check_same(&newest.view(), &source.view());
            let names = after.list(dir()).unwrap();
            assert_eq!(names.len(), 1 + newest.segments().files, "cut at {cut}: {names:?}");
        }
        if done && !fs.stopped() {
            return assert!(cut > 20, "the transfer takes {cut} operations");
        }
    }
}

#[test]
fn failed_transfer_leaves_no_files() {
    let (mut source, prepared) = (store_of(50), disk_with(&mut store_of(5)));
    let (bytes, names) = (whole(&mut source), prepared.list(dir()).unwrap());
    for nth in 1.. {
        let inner = prepared.crash(CrashMode::KeepAll);
        let fs = FaultFs::new(std::sync::Arc::new(inner.clone()));
        fs.count_only(&[OpKind::Read, OpKind::Write, OpKind::Sync]);
        fs.fail_nth(nth, Fault::NoSpace);
        match receive(&mut receiver(), &fs, &bytes, &source) {
            Ok(_) if fs.failed() == 0 => return assert!(nth > 20, "{nth} operations"),
            // Only the cleanup failed.
            Ok(loaded) => check_same(&loaded.store.view(), &source.view()),
            Err(_) => assert_eq!(inner.list(dir()).unwrap(), names, "fault {nth}"),
        }
    }
}
