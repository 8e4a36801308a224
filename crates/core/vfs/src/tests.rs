//! Contract tests run against every file system implementation, and fault injection tests.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::{
    AnchoredFs, CrashMode, Fault, FaultFs, FileSystem, MemFs, NameStatus, OpKind, OpenMode, OsFs,
    create_locked, publish, rename_open, write_durably,
};

mod anchors;

/// A temporary directory that is removed on drop.
pub(crate) struct Scratch(pub(crate) PathBuf);

impl Scratch {
    pub(crate) fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("quoin-vfs-{}-{name}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        Self(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.0));
    }
}

fn kind<T>(result: io::Result<T>) -> io::ErrorKind {
    match result {
        Ok(_) => panic!("expected an error"),
        Err(error) => error.kind(),
    }
}

fn check_contract(fs: &dyn FileSystem, root: &Path) {
    let dir = root.join("a/b");
    fs.create_dir_all(&dir).unwrap();
    fs.create_dir_all(&dir).unwrap();
    assert_eq!(fs.list(&dir).unwrap(), [""; 0]);

    check_files(fs, &dir);
    check_names(fs, &dir);
    check_links(fs, &dir);
    check_locks(fs, &dir);
    check_name_status(fs, &dir);
    check_publishing(fs, &dir);
}

fn check_files(fs: &dyn FileSystem, dir: &Path) {
    let path = dir.join("file");
    assert_eq!(kind(fs.open(&path, OpenMode::ReadWrite)), io::ErrorKind::NotFound);
    let file = fs.create(&path).unwrap();
    assert!(file.is_empty().unwrap());
    file.write_at(b"world", 1000).unwrap();
    file.write_at(b"hello", 0).unwrap();
    file.sync_data().unwrap();
    file.sync_all().unwrap();
    assert_eq!(file.len().unwrap(), 1005);

    let reader = fs.open(&path, OpenMode::Read).unwrap();
    let mut buf = [1; 10];
    reader.read_exact_at(&mut buf, 0).unwrap();
    assert_eq!(&buf, b"hello\0\0\0\0\0");
    assert_eq!(reader.read_at(&mut buf, 1003).unwrap(), 2);
    assert_eq!(reader.read_at(&mut buf, 1005).unwrap(), 0);
    assert_eq!(reader.read_at(&mut buf, 1 << 40).unwrap(), 0);
    assert_eq!(kind(reader.read_exact_at(&mut buf, 1000)), io::ErrorKind::UnexpectedEof);
    reader.write_at(b"x", 0).unwrap_err();

    file.set_len(3).unwrap();
    file.set_len(6).unwrap();
    let mut buf = [1; 6];
    reader.read_exact_at(&mut buf, 0).unwrap();
    assert_eq!(&buf, b"hel\0\0\0");

    fs.create(&path).unwrap();
    assert_eq!(reader.len().unwrap(), 0);
}

fn check_names(fs: &dyn FileSystem, dir: &Path) {
    fs.create(&dir.join("from")).unwrap().write_at(b"1", 0).unwrap();
    fs.create(&dir.join("to")).unwrap();
    let replaced = fs.open(&dir.join("to"), OpenMode::ReadWrite).unwrap();
    fs.rename(&dir.join("from"), &dir.join("to")).unwrap();
    assert_eq!(fs.list(dir).unwrap(), ["file", "to"]);
    assert_eq!(fs.open(&dir.join("to"), OpenMode::Read).unwrap().len().unwrap(), 1);
    // The replaced file is unlinked but remains usable through open handles.
    replaced.write_at(b"22", 0).unwrap();
    assert_eq!(replaced.len().unwrap(), 2);

    fs.create_dir_all(&dir.join("old")).unwrap();
    fs.create(&dir.join("old/inside")).unwrap();
    fs.create_dir_all(&dir.join("new")).unwrap();
    fs.rename(&dir.join("old"), &dir.join("new")).unwrap();
    assert!(fs.exists(&dir.join("new/inside")).unwrap());
    assert!(!fs.exists(&dir.join("old")).unwrap());
    assert_eq!(kind(fs.remove(&dir.join("new"))), io::ErrorKind::DirectoryNotEmpty);
    fs.create_dir_all(&dir.join("other")).unwrap();
    let onto_full = fs.rename(&dir.join("other"), &dir.join("new"));
    assert_eq!(kind(onto_full), io::ErrorKind::DirectoryNotEmpty);
    assert_eq!(kind(fs.rename(&dir.join("new"), &dir.join("new/x"))), io::ErrorKind::InvalidInput);
    assert_eq!(kind(fs.rename(&dir.join("to"), &dir.join("new"))), io::ErrorKind::IsADirectory);
    assert_eq!(kind(fs.rename(&dir.join("new"), &dir.join("to"))), io::ErrorKind::NotADirectory);
    assert_eq!(kind(fs.rename(&dir.join("none"), &dir.join("x"))), io::ErrorKind::NotFound);

    fs.rename(&dir.join("to"), &dir.join("new/to")).unwrap();
    fs.sync_dir(dir).unwrap();
    assert_eq!(fs.list(&dir.join("new")).unwrap(), ["inside", "to"]);
    fs.remove(&dir.join("new/inside")).unwrap();
    fs.remove(&dir.join("new/to")).unwrap();
    fs.remove(&dir.join("new")).unwrap();
    fs.remove(&dir.join("other")).unwrap();
    assert_eq!(kind(fs.remove(&dir.join("none"))), io::ErrorKind::NotFound);
    assert_eq!(kind(fs.list(&dir.join("none"))), io::ErrorKind::NotFound);
    assert_eq!(fs.list(dir).unwrap(), ["file"]);
}

fn check_links(fs: &dyn FileSystem, dir: &Path) {
    let (from, to) = (dir.join("source"), dir.join("links/link"));
    let length = |path: &Path| fs.open(path, OpenMode::Read).unwrap().len().unwrap();
    let file = fs.create(&from).unwrap();
    assert_eq!(kind(fs.link(&from, &to)), io::ErrorKind::NotFound);
    fs.create_dir_all(&dir.join("links")).unwrap();
    assert_eq!(kind(fs.link(&dir.join("none"), &to)), io::ErrorKind::NotFound);
    fs.link(&dir.join("links"), &dir.join("directory")).unwrap_err();
    fs.link(&from, &to).unwrap();
    file.write_at(b"123", 0).unwrap();
    assert_eq!(kind(fs.link(&dir.join("file"), &to)), io::ErrorKind::AlreadyExists);
    assert_eq!(length(&to), 3, "both names refer to one file");
    fs.remove(&from).unwrap();
    fs.create(&from).unwrap();
    assert_eq!((length(&from), length(&to)), (0, 3));
    // A store syncs its links through read-only handles.
    fs.open(&to, OpenMode::Read).unwrap().sync_all().unwrap();
}

fn check_locks(fs: &dyn FileSystem, dir: &Path) {
    let path = dir.join("lock");
    assert_eq!(kind(fs.lock(&path)), io::ErrorKind::NotFound);
    let (file, lock) = create_locked(fs, &path).unwrap();
    file.write_at(b"1", 0).unwrap();
    assert_eq!(kind(fs.lock(&path)), io::ErrorKind::WouldBlock);
    assert_eq!(kind(create_locked(fs, &path)), io::ErrorKind::WouldBlock);
    assert_eq!(file.len().unwrap(), 1, "the holder's file is not truncated");
    drop(lock);
    drop(fs.lock(&path).unwrap());

    fs.remove(&path).unwrap();
    let _lock = file.lock().unwrap();
    assert!(!fs.exists(&path).unwrap(), "locking a deleted file creates no other");

    fs.create_dir_all(&dir.join("locked")).unwrap();
    let lock = fs.lock(&dir.join("locked")).unwrap();
    fs.rename(&dir.join("locked"), &dir.join("moved")).unwrap();
    assert_eq!(kind(fs.lock(&dir.join("moved"))), io::ErrorKind::WouldBlock);
    drop(lock);
    drop(fs.lock(&dir.join("moved")).unwrap());
}

fn check_name_status(fs: &dyn FileSystem, dir: &Path) {
    let (path, link) = (dir.join("named"), dir.join("named-too"));
    let (file, lock) = create_locked(fs, &path).unwrap();
    let check = |expected| {
        assert_eq!(file.name_status(&path), expected);
        assert_eq!(lock.name_status(&path), expected);
    };
    check(NameStatus::Kept);

    fs.link(&path, &link).unwrap();
    fs.remove(&path).unwrap();
    check(NameStatus::Elsewhere);
    fs.create(&path).unwrap();
    check(NameStatus::Elsewhere);
    fs.remove(&link).unwrap();
    check(NameStatus::Deleted);
}

fn check_publishing(fs: &dyn FileSystem, dir: &Path) {
    let (draft, path) = (dir.join("draft"), dir.join("published"));
    let content: Vec<u8> = (0..(1 << 20) + 5).map(|at| (at % 251) as u8).collect();
    let mut file = fs.create(&draft).unwrap();
    file.write_at(&content, 0).unwrap();

    // Another file takes the draft's name.
    fs.remove(&draft).unwrap();
    fs.create(&draft).unwrap();
    assert_eq!(kind(rename_open(fs, file.as_ref(), &draft, &path)), io::ErrorKind::NotFound);
    assert!(!fs.exists(&path).unwrap());

    publish(fs, &mut file, &draft, &path).unwrap();
    assert_eq!(file.name_status(&path), NameStatus::Kept);
    assert!(!fs.exists(&draft).unwrap());
    let mut found = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut found, 0).unwrap();
    assert!(found == content);

    // The directory may have been replaced, so a moved file is not copied.
    assert_eq!(kind(publish(fs, &mut file, &draft, &dir.join("x"))), io::ErrorKind::NotFound);
}

#[test]
fn every_file_system_satisfies_the_contract() {
    let scratch = Scratch::new("contract");
    check_contract(&OsFs, &scratch.0);
    check_contract(&MemFs::new(), Path::new("/"));
    check_contract(&FaultFs::new(Arc::new(MemFs::new())), Path::new("/"));
}

#[test]
fn contract_holds_in_an_anchored_directory_that_was_moved() {
    fn check(fs: &dyn FileSystem, other: &dyn FileSystem, root: &Path) {
        let dir = root.join("own");
        fs.create_dir_all(&dir).unwrap();
        fs.anchor(&dir).unwrap();
        other.rename(&dir, &root.join("moved")).unwrap();

        check_contract(fs, &dir);
        assert_eq!(other.list(root).unwrap(), ["moved"]);
    }

    check(&AnchoredFs::default(), &OsFs, &Scratch::new("anchored").0);
    let memory = MemFs::new();
    check(&memory.anchoring(), &memory, Path::new("/"));
}

#[test]
fn durable_write_is_atomic_and_leaves_no_draft_after_an_error() {
    let (draft, path) = (Path::new("draft"), Path::new("file"));
    let write = |fs: &dyn FileSystem, len| {
        write_durably(fs, draft, path, |file| file.write_at(&vec![1; len], 0))
    };
    let len = |fs: &MemFs| fs.open(path, OpenMode::Read).unwrap().len().unwrap();

    // The steps are create, write, sync, rename and sync of the directory.
    for failing in 1..=6 {
        let disk = MemFs::new();
        write(&disk, 1).unwrap();
        let fs = FaultFs::new(Arc::new(disk.clone()));
        fs.fail_nth(failing, Fault::Device);

        let is_written = write(&fs, 2000).is_ok();
        assert_eq!(is_written, failing == 6);
        assert_eq!(disk.list(Path::new("/")).unwrap(), ["file"]);
        assert_eq!(len(&disk.crash(CrashMode::KeepSynced)), if is_written { 2000 } else { 1 });
    }
}

#[test]
fn link_survives_a_crash_once_its_directory_is_synced() {
    let (fs, from, to) = (MemFs::new(), Path::new("/a/from"), Path::new("/b/to"));
    ["/a", "/b"].iter().for_each(|dir| fs.create_dir_all(Path::new(dir)).unwrap());
    fs.create(from).unwrap();
    ["/", "/a"].iter().for_each(|dir| fs.sync_dir(Path::new(dir)).unwrap());
    fs.link(from, to).unwrap();
    assert!(!fs.crash(CrashMode::KeepSynced).exists(to).unwrap());
    fs.sync_dir(Path::new("/b")).unwrap();
    let after = fs.crash(CrashMode::KeepSynced);
    after.open(from, OpenMode::ReadWrite).unwrap().write_at(b"1", 0).unwrap();
    assert_eq!(after.open(to, OpenMode::Read).unwrap().len().unwrap(), 1, "it is still one file");
}

/// A second name for a symbolic link would not keep the target's data alive.
#[test]
fn symbolic_link_is_neither_linked_nor_owned() {
    let scratch = Scratch::new("symlink");
    let [target, from, to] = ["target", "from", "to"].map(|name| scratch.0.join(name));
    OsFs.create(&target).unwrap();
    std::os::unix::fs::symlink(&target, &from).unwrap();
    assert_eq!(kind(OsFs.link(&from, &to)), io::ErrorKind::InvalidInput);
    assert!(OsFs.is_owned(&target).unwrap() && !OsFs.is_owned(&from).unwrap());
}

#[test]
fn files_and_directories_are_private_to_the_owner() {
    use std::os::unix::fs::PermissionsExt;
    let scratch = Scratch::new("modes");
    OsFs.create_dir_all(&scratch.0.join("x/y")).unwrap();
    OsFs.create(&scratch.0.join("x/f")).unwrap();
    create_locked(&OsFs, &scratch.0.join("x/l")).unwrap();
    let mode = |name| {
        let metadata = std::fs::metadata(scratch.0.join(name)).unwrap();
        metadata.permissions().mode() & 0o777
    };
    assert_eq!([mode("x"), mode("x/y"), mode("x/f"), mode("x/l")], [0o700, 0o700, 0o600, 0o600]);
}

#[test]
fn injected_fault_fails_one_operation_without_effect() {
    let fs = FaultFs::new(Arc::new(MemFs::new()));
    let file = fs.create(Path::new("f")).unwrap();
    assert_eq!(fs.count(), 1);

    fs.count_only(&[OpKind::Write]);
    fs.fail_nth(2, Fault::NoSpace);
    file.write_at(b"a", 0).unwrap();
    file.sync_data().unwrap();
    assert_eq!(kind(file.write_at(b"b", 0)), io::ErrorKind::StorageFull);
    file.write_at(b"c", 1).unwrap();
    let mut buf = [0; 2];
    file.read_exact_at(&mut buf, 0).unwrap();
    assert_eq!((&buf, fs.count(), fs.failed()), (b"ac", 3, 1));

    fs.count_only(&OpKind::ALL);
    fs.fail_after(1, Fault::Device);
    fs.sync_dir(Path::new("/")).unwrap();
    assert_eq!(file.sync_data().unwrap_err().raw_os_error(), Some(5));
    fs.open(Path::new("f"), OpenMode::Read).unwrap_err();
    fs.heal();
    fs.open(Path::new("f"), OpenMode::Read).unwrap();
}
