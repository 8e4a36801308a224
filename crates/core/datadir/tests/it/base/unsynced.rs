//! Starts a member on a copy that is still in the page cache, and then cuts the power.

use std::collections::BTreeMap;
use std::path::PathBuf;

use quoin_datadir::etcd_db;
use quoin_vfs::{Fault, FaultFs, OpKind};

use super::*;

/// Returns a disk with a checkpoint, a log after it, a database and a marker.
fn quoin_member() -> MemFs {
    let fs = MemFs::new();
    let view = serve(&fs, "old", 2 * CHECKPOINT_ENTRIES + 3);
    etcd_db::write_new(&fs, &dir(), &view, 0).unwrap();
    quoin_datadir::choice::request_discard(&fs, &dir(), &[]).unwrap();
    fs
}

fn etcd_member() -> MemFs {
    let fs = MemFs::new();
    serve(&fs, "old", 1);
    serve_as_etcd(&fs, "etcd", 3);
    remove(&fs, &dir().store(), "");
    remove(&fs, &dir().wal(), "synced");
    fs
}

/// Returns the content of each file below `path`.
fn files(fs: &MemFs, path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    if let Ok(names) = fs.list(path) {
        return names.iter().flat_map(|name| files(fs, &path.join(name))).collect();
    }

    let file = fs.open(path, OpenMode::Read).unwrap();
    let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
    file.read_exact_at(&mut bytes, 0).unwrap();
    [(path.to_owned(), bytes)].into()
}

/// Copies a disk as `cp -a` does, without a sync.
fn unsynced_copy(source: &MemFs) -> MemFs {
    let copy = MemFs::new();
    for (path, bytes) in files(source, Path::new("/")) {
        copy.create_dir_all(path.parent().unwrap()).unwrap();
        copy.create(&path).unwrap().write_at(&bytes, 0).unwrap();
    }
    copy
}

fn open(fs: &Arc<dyn FileSystem>) -> Result<(), RecoverError> {
    let bootstrap = Bootstrap { metadata: METADATA, members: vec![member(1)] };
    quoin_datadir::open(fs, &dir(), &OPTIONS, &bootstrap, OtherMembers::Kept, 0).map(drop)
}

/// Returns the files that a power cut would lose or change. The synced mark is only a hint.
fn at_risk(fs: &MemFs) -> Vec<PathBuf> {
    let durable = files(&fs.crash(CrashMode::KeepSynced), Path::new("/"));
    let mut current = files(fs, Path::new("/"));
    current.retain(|path, bytes| durable.get(path) != Some(bytes) && !path.ends_with("synced"));
    current.into_keys().collect()
}

#[test]
fn copied_directory_survives_a_power_cut() {
    for source in [quoin_member(), etcd_member()] {
        let copy = unsynced_copy(&source);
        open(&shared(&copy)).unwrap();
        assert_eq!(at_risk(&copy), [] as [PathBuf; 0]);

        let expected = serve(&copy, "new", 1);
        let recovered = start(&copy.crash(CrashMode::KeepSynced)).unwrap();
        check_same(&recovered.node.store().view(), &expected);
    }
}

/// Plants the bug that a start omits one sync, as a full disk makes it do. The check above must
/// notice that for each kind of file.
#[test]
fn omitted_sync_is_detected() {
    let source = quoin_member();
    let mut endangered = Vec::new();
    for omitted in 1..=files(&source, Path::new("/")).len() as u64 {
        let copy = unsynced_copy(&source);
        let faulty = FaultFs::new(shared(&copy));
        faulty.count_only(&[OpKind::Sync]);
        faulty.fail_nth(omitted, Fault::NoSpace);

        open(&(Arc::new(faulty) as Arc<dyn FileSystem>)).unwrap();
        endangered.extend(at_risk(&copy));
    }

    for kind in ["checkpoint-", "segment-", "lineage-", "members", "snap/db", "chosen"] {
        let is_found = endangered.iter().any(|path| path.to_string_lossy().contains(kind));
        assert!(is_found, "no {kind} in {endangered:?}");
    }
}
