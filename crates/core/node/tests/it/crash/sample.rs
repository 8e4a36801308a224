//! Writes a small data directory with every kind of store file, for `tests/data/compat`. A server
//! would need 64 MB for a value file and 65,536 records for a key file.
//!
//! `SAMPLE_DIR=<path>` keeps the directory.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest, RequestHeader};
use quoin_vfs::OpenMode;

use super::*;

fn put(subject: &mut Subject<'_>, key: String, value: Bytes) {
    let id = 1_000_000 + subject.node().status().applied.0;
    let header = Some(RequestHeader { id, ..RequestHeader::default() });
    let put = Some(PutRequest { key: key.into(), value, ..PutRequest::default() });
    let data = InternalRaftRequest { header, put, ..Default::default() }.encode_to_vec();
    subject.machine.node.propose(id, data.into(), Urgency::Normal, ());
    subject.settle();
}

/// Writes the checkpoint that is due, if any.
fn checkpoint(subject: &mut Subject<'_>, segment_bytes: u64) {
    for _ in 0..10 {
        subject.machine.node.tick();
        subject.settle();
    }
    let Some((meta, checkpoint)) = subject.job.taken.take() else { return };
    let dir = DataDir::new(Path::new(ROOT));
    let options = WriteOptions::new(segment_bytes);
    let position = subject.machine.wal.durable_position().get();
    let written =
        write_checkpoint(&*subject.fs, &dir, &checkpoint, position, &options, &mut |_| ());
    subject.machine.node.checkpointed(Some((meta, written.expect("in-memory writes succeed"))));
    subject.settle();
}

fn read_files(disk: &MemFs, dir: &Path) -> Vec<(String, Vec<u8>)> {
    let read = |name: String| {
        let file = disk.open(&dir.join(&name), OpenMode::Read).expect("the file exists");
        let mut bytes = vec![0; file.len().expect("the file is readable") as usize];
        file.read_exact_at(&mut bytes, 0).expect("the file is readable");
        (name, bytes)
    };
    disk.list(dir).expect("the directory exists").into_iter().map(read).collect()
}

#[test]
fn member_restarts_with_every_kind_of_store_file() {
    let disk = MemFs::new();
    let mut subject = Subject::start(Arc::new(disk.clone()), None);
    subject.lead();
    let mut random = fastrand::Rng::with_seed(1);
    let shared: String = (0..100).map(|_| random.lowercase()).collect();
    let shared = shared.repeat(20);
    let pod = |number: usize| Bytes::from(format!("{number}{shared}{}", number * 7919));
    (0..650).for_each(|number| put(&mut subject, format!("/pods/{}", number % 90), pod(number)));
    // The first checkpoint was taken early. The second has enough samples for a dictionary.
    for _ in 0..2 {
        checkpoint(&mut subject, 256 << 10);
    }
    for number in 0..100 {
        let value = match number {
            ..25 => (0..3000).map(|_| random.u8(..)).collect(),
            _ => Bytes::from_static(b"small"),
        };
        put(&mut subject, format!("/secrets/{}", number % 60), value);
        checkpoint(&mut subject, 16 << 10);
    }
    let (expected, dir) = (seen(&subject.node().store().view()), DataDir::new(Path::new(ROOT)));
    drop(subject);
    let files = read_files(&disk, &dir.store());
    let names: Vec<_> = files.iter().map(|(name, bytes)| (name, bytes.len())).collect();
    assert!(count_files(&disk, "values-") > 0 && count_files(&disk, "keys-") > 1, "{names:?}");
    // A dictionary is a record with revision 0 and packing kind 3.
    let is_dictionary = |at: &[u8]| at[0] == 0x40 && at[5..17] == [0; 12] && at[17] == 3;
    let mut segments = files.iter().filter(|(name, _)| name.starts_with("segment-"));
    assert!(segments.any(|(_, bytes)| bytes.windows(18).any(is_dictionary)), "{names:?}");
    let mut again = Subject::start(Arc::new(disk.crash(CrashMode::KeepSynced)), None);
    again.lead();
    assert_eq!(seen(&again.node().store().view()), expected);
    let Some(target) = std::env::var_os("SAMPLE_DIR") else { return };
    let target = DataDir::new(Path::new(&target));
    for (from, to) in [(dir.wal(), target.wal()), (dir.store(), target.store())] {
        std::fs::create_dir_all(&to).expect("the sample directory can be created");
        for (name, bytes) in read_files(&disk, &from) {
            std::fs::write(to.join(name), bytes).expect("the sample can be written");
        }
    }
}
