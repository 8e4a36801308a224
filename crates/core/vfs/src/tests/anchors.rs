//! Another process moves, replaces or deletes anchored directories.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Scratch, kind};
use crate::{AnchoredFs, FaultFs, FileSystem, MemFs, NameStatus, OsFs};

/// One directory tree, as the process that has anchored `outer` and `inner` sees it, and as others
/// do.
struct Tree<'a> {
    own: &'a dyn FileSystem,
    other: &'a dyn FileSystem,
    outer: PathBuf,
    inner: PathBuf,
}

fn check_each(name: &str, check: fn(&Tree<'_>)) {
    let run = |own: &dyn FileSystem, other: &dyn FileSystem, root: &Path| {
        let tree = Tree { own, other, outer: root.join("outer"), inner: root.join("outer/inner") };
        other.create_dir_all(&tree.inner).unwrap();
        own.anchor(&tree.outer).unwrap();
        own.anchor(&tree.inner).unwrap();

        assert_eq!(kind(own.anchor(&root.join("missing"))), ErrorKind::NotFound);
        assert_eq!(own.anchor_status(&tree.inner), NameStatus::Kept);
        check(&tree);
    };

    run(&AnchoredFs::default(), &OsFs, &Scratch::new(name).0);
    let memory = MemFs::new();
    run(&FaultFs::new(Arc::new(memory.anchoring())), &memory, Path::new("/"));
}

#[test]
fn directory_that_replaces_an_anchored_one_stays_untouched() {
    check_each("replaced", |Tree { own, other, outer, inner }| {
        let moved = outer.with_file_name("moved");
        own.create(&inner.join("old")).unwrap();
        other.rename(inner, &moved).unwrap();
        other.create_dir_all(inner).unwrap();
        other.create(&inner.join("old")).unwrap();

        // A second call must not adopt the replacement.
        own.anchor(inner).unwrap();
        own.remove(&inner.join("old")).unwrap();
        let file = own.create(&outer.join("new")).unwrap();
        own.link(&outer.join("new"), &inner.join("linked")).unwrap();
        own.rename(&outer.join("new"), &inner.join("new")).unwrap();
        own.remove(inner).unwrap_err();
        own.rename(inner, &outer.join("aside")).unwrap_err();

        assert_eq!(other.list(inner).unwrap(), ["old"]);
        assert_eq!(other.list(&moved).unwrap(), ["linked", "new"]);
        assert_eq!(file.name_status(&inner.join("new")), NameStatus::Kept);
        assert_eq!(own.anchor_status(inner), NameStatus::Elsewhere);
        assert_eq!(own.anchor_status(outer), NameStatus::Kept);
    });
}

#[test]
fn deleted_directory_is_not_created_again() {
    check_each("deleted", |Tree { own, other, outer, inner }| {
        let lock = own.lock(inner).unwrap();
        other.remove(inner).unwrap();
        other.remove(outer).unwrap();

        assert!(!own.exists(inner).unwrap());
        assert_eq!(kind(own.list(inner)), ErrorKind::NotFound);
        assert_eq!(kind(own.create(&inner.join("file"))), ErrorKind::NotFound);
        for dir in [outer, inner, &inner.join("a/b")] {
            assert_eq!(kind(own.create_dir_all(dir)), ErrorKind::NotFound);
        }
        assert_eq!(kind(own.recreate_dir(inner)), ErrorKind::NotFound);

        assert!(!other.exists(outer).unwrap());
        assert_eq!(own.anchor_status(inner), NameStatus::Deleted);
        assert_eq!(lock.name_status(inner), NameStatus::Deleted);
    });
}

#[test]
fn recreated_directory_never_takes_the_place_of_another() {
    check_each("recreated", |Tree { own, other, outer, inner }| {
        other.remove(inner).unwrap();
        other.create_dir_all(inner).unwrap();
        assert_eq!(kind(own.recreate_dir(inner)), ErrorKind::AlreadyExists);
        assert!(!own.exists(inner).unwrap());

        let moved = outer.with_file_name("moved");
        other.remove(inner).unwrap();
        other.rename(outer, &moved).unwrap();
        own.recreate_dir(inner).unwrap();
        own.create(&inner.join("file")).unwrap();
        assert_eq!(other.list(&moved.join("inner")).unwrap(), ["file"]);
    });
}

#[test]
fn anchor_keeps_the_target_of_a_symbolic_link() {
    let scratch = Scratch::new("retargeted");
    let [first, second, link] = ["first", "second", "link"].map(|name| scratch.0.join(name));
    let fs = AnchoredFs::default();
    fs.create_dir_all(&first).unwrap();
    fs.create_dir_all(&second).unwrap();
    std::os::unix::fs::symlink(&first, &link).unwrap();
    fs.anchor(&link).unwrap();

    std::fs::remove_file(&link).unwrap();
    std::os::unix::fs::symlink(&second, &link).unwrap();
    fs.create(&link.join("file")).unwrap();

    assert_eq!(OsFs.list(&first).unwrap(), ["file"]);
    assert_eq!(fs.volume(&link), OsFs.volume(&first));
    assert!(fs.available_bytes(&link.join("file")) < u64::MAX);
}
