//! Tests for key files and incremental checkpoints.

use super::logged::{LoggedStore, assert_corrupt, edited, newest, scrub};
use super::*;
use crate::salvage::Salvage;

/// Returns a store whose checkpoint has one key file with `keys` keys.
fn filled(keys: usize) -> LoggedStore {
    let mut member = LoggedStore::new(8 << 10);
    (0..keys).for_each(|n| member.put(&format!("key{n:05}"), b"v"));
    member.checkpoint();
    assert_eq!(member.files("keys-").len(), 1);
    member
}

#[test]
fn incremental_checkpoint_writes_in_proportion_to_the_changes() {
    let written_bytes = |keys: usize, changes: usize| {
        let mut member = LoggedStore::new(256 << 10);
        (0..keys).for_each(|n| member.put(&format!("key{n:05}"), b"v"));
        member.checkpoint();
        (0..changes).for_each(|n| member.put(&format!("key{:05}", n * 7), b"w"));
        let written = member.checkpoint();
        assert_eq!(member.files("keys-").len(), 2);
        member.check();
        written
    };
    let (small, large, busy) =
        (written_bytes(1000, 10), written_bytes(10_000, 10), written_bytes(10_000, 100));
    assert!(small < 1500 && large < small + 200, "{small} and {large} bytes");
    assert!((90 * 40..90 * 80).contains(&(busy - large)), "{large} and {busy} bytes");
}

/// Small segments are merged meanwhile, so later files move the records of earlier ones.
#[test]
fn key_files_are_merged_before_they_pile_up() {
    let (mut member, mut counts) = (filled(400), Vec::new());
    for n in 0..60 {
        member.put(&format!("key{:05}", n % 5), b"w");
        member.delete(&format!("key{:05}", n % 7));
        member.checkpoint();
        member.check();
        counts.push(member.files("keys-").len());
    }
    assert!(counts.contains(&1) && (12..30).contains(counts.iter().max().unwrap()), "{counts:?}");
}

/// The key's put is in the first key file, and compaction drops its tombstone. The bits of
/// `variant` select which checkpoints are installed or loaded, and when garbage is collected.
#[test]
fn deleted_key_is_not_revived() {
    for variant in 0..64 {
        let is_set = |bit: u32| variant >> bit & 1 == 1;
        let mut member = filled(200);
        let checkpoint = |member: &mut LoggedStore, is_installed: bool| {
            member.put("later", b"");
            match is_installed {
                true => drop(member.checkpoint()),
                false => drop(member.write_to(&member.fs.clone()).unwrap()),
            }
            member.check();
        };
        // Enough dead records that their segment is rewritten once they are collected.
        (0..100).for_each(|n| member.delete(&format!("key{n:05}")));
        if is_set(0) {
            checkpoint(&mut member, is_set(1));
        }
        member.put("later", b"");
        member.compact();
        member.store.collect(if is_set(2) { 50 } else { 0 });
        checkpoint(&mut member, is_set(3));
        if is_set(4) {
            member.store = load_newest(&member.fs).unwrap().unwrap().store;
        }
        checkpoint(&mut member, is_set(5));
        member.collect();
        checkpoint(&mut member, true);
        checkpoint(&mut member, true);
        assert_eq!(load_newest(&member.fs).unwrap().unwrap().store.view().keys(), 101);
    }
}

#[test]
fn key_file_moves_a_key_between_leases() {
    let mut member = filled(200);
    for id in [1, 2, 0] {
        let lease_grant = Some(LeaseGrantRequest { id: id + 1, ttl: 60 });
        member.apply(&InternalRaftRequest { lease_grant, ..Default::default() });
        let lease = if id == 0 { 0 } else { id + 1 };
        let put = Some(PutRequest { key: "key00007".into(), lease, ..Default::default() });
        member.apply(&InternalRaftRequest { put, ..Default::default() });
        member.checkpoint();
        member.check();
    }
    assert_eq!(member.files("keys-").len(), 4);
}

#[test]
fn removed_key_file_is_replaced_by_the_next_checkpoint() {
    let mut member = filled(200);
    member.fs.remove(&member.files("keys-")[0]).unwrap();
    member.put("later", b"");
    member.checkpoint();
    member.check();
}

#[test]
fn corrupt_key_file_is_replaced_on_request() {
    let mut member = filled(200);
    replace(&member.fs, &member.files("keys-")[0], b"corrupt");
    let mut checkpoint = member.store.checkpoint(conf());
    checkpoint.discard_key_files();
    checkpoint.write(&member.fs, Path::new(DIR)).unwrap();
    member.check();
}

/// Returns a store with two key files. The second one deletes key number `deleted`.
fn with_deletion(deleted: usize) -> LoggedStore {
    let mut member = filled(20);
    member.delete(&format!("key{deleted:05}"));
    member.checkpoint();
    assert_eq!(member.files("keys-").len(), 2);
    member
}

#[test]
fn key_file_corruption_is_always_detected() {
    let member = with_deletion(3);
    let paths = member.files("keys-");
    for (path, sibling) in paths.iter().zip(paths.iter().rev()) {
        let check = |bytes: Option<&[u8]>, what: &str| {
            let fs = edited(&member.fs, path, bytes);
            assert_corrupt(load_newest(&fs), path, what);
            assert_corrupt(scrub(&fs), path, what);
        };
        let bytes = read(&member.fs, path);
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            check(Some(&flipped), &format!("a bit flip at {at}"));
            check(Some(&bytes[..at]), &format!("truncation at {at}"));
        }
        check(Some(&[&bytes[..], b"\0"].concat()), "an extra byte");
        check(Some(&read(&member.fs, sibling)), "a misplaced copy");
        check(None, "removal");
    }
}

/// The foreign file has the same number, length and record locations, and is valid in itself.
#[test]
fn key_file_of_another_history_is_detected() {
    let (member, other) = (with_deletion(3), with_deletion(4));
    let path = &member.files("keys-")[1];
    let foreign = read(&other.fs, path);
    assert_eq!(foreign.len(), read(&member.fs, path).len());
    assert_corrupt(load_newest(&edited(&member.fs, path, Some(&foreign))), path, "a foreign copy");
}

#[test]
fn keys_are_salvaged_without_their_key_file() {
    let (member, dir) = (with_deletion(3), Path::new(DIR));
    let fs = edited(&member.fs, &member.files("keys-")[1], None);
    let id = newest(&fs);
    assert!(Salvage::from_checkpoint(&fs, &id.path(dir)).is_err());
    let header = Salvage::load_header(&fs, &id.path(dir)).unwrap();
    let salvaged = Salvage::from_segments(&fs, dir, id.index, 2, header).unwrap().unwrap().finish();
    let range = |store: &Store| store.view().range(&everything()).unwrap().kvs;
    assert_eq!(range(&salvaged.store), range(&member.twin));
    assert!(salvaged.report.keys.is_empty(), "{:?}", salvaged.report);
}
