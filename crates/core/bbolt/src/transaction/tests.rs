use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;

use proptest::prelude::*;
use quoin_vfs::{FileSystem, MemFs};

use super::*;
use crate::format::META_PAGES;
use crate::{BboltError, Db};

const NAMES: [&str; 2] = ["a", "b"];
const STAMP: Stamp = Stamp { index: 1, term: 1, written_ms: 1 };
const PAGE: u64 = PAGE_BYTES as u64;

type Rows = BTreeMap<Bytes, Bytes>;

#[derive(Clone, Default)]
struct MemoryFile {
    bytes: Vec<u8>,
    written_pages: u64,
}

impl PageFile for MemoryFile {
    type Error = WriteError;

    fn values(&mut self, _: &[&[u8]]) -> Result<Vec<Bytes>, WriteError> {
        Ok(Vec::new())
    }

    fn write(&mut self, pages: &[u8], offset: u64) -> Result<(), WriteError> {
        let range = offset as usize..offset as usize + pages.len();
        self.bytes.resize(self.bytes.len().max(range.end), 0);
        self.bytes[range].copy_from_slice(pages);
        self.written_pages += pages.len() as u64 / PAGE;
        Ok(())
    }

    fn commit(&mut self, head: &[u8]) -> Result<(), WriteError> {
        self.write(head, 0)
    }
}

/// Long keys make the trees deep.
fn key(number: u32) -> Bytes {
    format!("{number:0600}").into()
}

fn rows_of(numbers: impl Iterator<Item = u32>, value_bytes: usize) -> Rows {
    numbers.map(|number| (key(number), vec![1; value_bytes].into())).collect()
}

/// Makes bucket `a` hold `rows`, in steps of `step_bytes`.
fn replace(transaction: &mut Transaction<'_, MemoryFile>, rows: &Rows, step_bytes: u64) {
    let mut next = Some(0);
    while let Some(leaf) = next {
        let start = transaction.first_key("a", leaf).filter(|_| leaf > 0).unwrap_or_default();
        let rest = rows.range(Bytes::copy_from_slice(start)..);
        let mut rest = rest.map(|(key, value)| (key.clone(), UpdateValue::Bytes(value.clone())));
        next = transaction.replace("a", leaf, &mut rest, step_bytes).unwrap();
    }
}

/// Changes bucket `a` from `old` to `rows`, and returns the number of rows that it has read.
fn update(transaction: &mut Transaction<'_, MemoryFile>, old: &Rows, rows: &Rows) -> usize {
    let read = Cell::new(0);
    let changed = old.keys().chain(rows.keys()).filter(|key| old.get(*key) != rows.get(*key));
    let rows_from = |start: &[u8]| {
        let rest =
            rows.range(Bytes::copy_from_slice(start)..).inspect(|_| read.update(|it| it + 1));
        rest.map(|(key, value)| (key.clone(), UpdateValue::Bytes(value.clone())))
    };
    transaction.update("a", changed, rows_from).unwrap();
    read.get()
}

fn commit(file: &mut MemoryFile, index: &mut PageIndex, rows: &Rows, ceiling: u64) {
    let mut transaction = index.begin(file, ceiling);
    replace(&mut transaction, rows, u64::MAX);
    transaction.commit(STAMP, &[]).unwrap();
}

fn written(rows: &Rows) -> (MemoryFile, PageIndex) {
    let mut file = MemoryFile::default();
    let mut index = PageIndex::new(&NAMES).unwrap();
    commit(&mut file, &mut index, rows, u64::MAX);
    (file, index)
}

fn open(bytes: &[u8]) -> Result<Db, BboltError> {
    let fs = MemFs::new();
    fs.create(Path::new("/db")).unwrap().write_at(bytes, 0).unwrap();
    Db::open(&fs, Path::new("/db"))
}

fn read_index(db: &Db) -> Option<PageIndex> {
    PageIndex::read(db, &NAMES, 0, |_, _, value| Some(UpdateValue::Bytes(value)))
}

fn stored_rows(db: &Db) -> Rows {
    let pairs = db.bucket(b"a").unwrap().unwrap().pairs().map(Result::unwrap);
    pairs.map(|pair| (pair.key, pair.value)).collect()
}

/// Asserts that the file holds `rows`, and that `index` describes it.
fn check(file: &MemoryFile, index: &PageIndex, rows: &Rows) {
    let db = open(&file.bytes).unwrap();
    assert!(stored_rows(&db) == *rows);

    let read = read_index(&db).unwrap();
    assert!(read.trees.iter().flatten().flatten().eq(index.trees.iter().flatten().flatten()));
    assert_eq!(read.space.used_bytes(), index.space.used_bytes());
    assert_eq!(db.pages() * PAGE, read.space.high_water_bytes());
    assert!(index.trees[0][1..].iter().flatten().all(|branch| branch.elements >= 2));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn file_follows_its_rows_and_held_versions_stay_readable(
        changes in prop::collection::vec(
            (0..400_u32, 1..300_u32, 1..9_usize, 0..9_usize, 0..6_u8),
            1..14,
        ),
    ) {
        let mut committed = Rows::new();
        let (mut file, mut index) = written(&committed);
        let mut held = Vec::new();
        for (first, count, step, size, mode) in changes {
            let mut rows = committed.clone();
            for number in (first..first + count).step_by(step) {
                match size {
                    0..4 => rows.remove(&key(number)),
                    _ => rows.insert(key(number), vec![first as u8; size.pow(4)].into()),
                };
            }

            if mode % 2 == 0 {
                index.space.release(|_, _| true);
                file.bytes.truncate(index.space.needed_bytes() as usize);
                held.clear();
            }
            held.push((file.bytes[..2 * PAGE_BYTES].to_vec(), committed.clone()));

            let ceiling = if mode == 2 { 0 } else { u64::MAX };
            let mut transaction = index.begin(&mut file, ceiling);
            replace(&mut transaction, &rows, if step % 2 == 0 { 3 * PAGE } else { u64::MAX });
            if mode < 4 {
                transaction.commit(STAMP, &[]).unwrap();
                committed = rows;
            } else {
                drop(transaction);
            }

            check(&file, &index, &committed);
            for (head, rows) in &held {
                let copy = [head, &file.bytes[head.len()..]].concat();
                prop_assert!(stored_rows(&open(&copy).unwrap()) == *rows);
            }
        }
    }
}

/// Flips bits in the headers, tables, values and padding of every page.
#[test]
fn corrupt_page_is_never_reused() {
    let rows = rows_of(0..30, 5);
    let (intact, written) = written(&rows);

    let mut repaired = 0;
    for page in META_PAGES..written.space.high_water_bytes() / PAGE {
        for offset in (0..48).chain([400, 714, 1000, 1319, PAGE_BYTES - 1]) {
            let mut file = intact.clone();
            file.bytes[page as usize * PAGE_BYTES + offset] ^= 1;
            let Some(mut index) = open(&file.bytes).ok().and_then(|db| read_index(&db)) else {
                continue;
            };

            commit(&mut file, &mut index, &rows, u64::MAX);
            let mut reachable = index.trees.iter().flatten().flatten();
            assert!(reachable.all(|known| !known.pages().contains(&page)), "{page} {offset}");
            check(&file, &index, &rows);
            repaired += 1;
        }
    }
    assert!(repaired > 10, "{repaired}");
}

#[test]
fn one_change_writes_few_pages() {
    let mut rows = rows_of((0..8000).step_by(2), 0);
    let (mut file, mut index) = written(&rows);
    assert!(file.written_pages > 600);

    for number in [0, 1, 24, 101, 288, 1001, 5000, 7998, 9000] {
        if rows.remove(&key(number)).is_none() {
            rows.insert(key(number), Bytes::new());
        }
        file.written_pages = 0;
        commit(&mut file, &mut index, &rows, u64::MAX);
        assert!(file.written_pages <= 24, "key {number}: {} pages", file.written_pages);
    }
    check(&file, &index, &rows);
}

#[test]
fn update_follows_scattered_changes() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut committed = Rows::new();
    let (mut file, mut index) = written(&committed);
    for round in 0..300 {
        let mut rows = committed.clone();
        for _ in 0..random.u8(1..6) {
            let first = random.u32(..1500);
            let keys =
                (first..first + random.u32(1..20).pow(2)).step_by(random.usize(1..4)).map(key);
            match random.usize(..12) {
                0 if round % 10 == 0 => rows.clear(),
                0..6 => keys.for_each(|key| drop(rows.remove(&key))),
                size => rows.extend(keys.map(|key| (key, vec![round as u8; size.pow(3)].into()))),
            }
        }

        index.space.release(|_, _| true);
        let mut transaction = index.begin(&mut file, u64::MAX);
        update(&mut transaction, &committed, &rows);
        if random.u8(..5) > 0 {
            transaction.commit(STAMP, &[]).unwrap();
            committed = rows;
        } else {
            drop(transaction);
        }
        check(&file, &index, &committed);
    }
}

#[test]
fn update_reads_only_the_rows_near_its_changes() {
    let old = rows_of(0..4000, 0);
    let (mut file, mut index) = written(&old);
    let mut rows = old.clone();
    rows.remove(&key(0));
    rows.insert(key(2000), Bytes::from("changed"));
    rows.insert(key(5000), Bytes::new());

    file.written_pages = 0;
    let mut transaction = index.begin(&mut file, u64::MAX);
    assert!(update(&mut transaction, &old, &rows) <= 40);
    transaction.commit(STAMP, &[]).unwrap();
    assert!(file.written_pages <= 24, "{} pages", file.written_pages);
    check(&file, &index, &rows);
}

#[test]
fn appended_rows_follow_the_last_leaf() {
    let (mut file, mut index) = written(&Rows::new());
    for number in 0..300 {
        let mut transaction = index.begin(&mut file, u64::MAX);
        let mut row = [(key(number), UpdateValue::Bytes(Bytes::new()))].into_iter();
        transaction.replace("a", transaction.leaves("a"), &mut row, u64::MAX).unwrap();
        transaction.commit(STAMP, &[]).unwrap();
        index.space.release(|_, _| true);
    }
    check(&file, &index, &rows_of(0..300, 0));
}

#[test]
fn values_of_any_size_leave_little_padding() {
    for value_bytes in [0, 800, 1500, 3600, 10_000] {
        let rows = rows_of(0..200, value_bytes);
        let (_, index) = written(&rows);
        let leaf_pages: u32 = index.trees[0][0].iter().map(|leaf| leaf.span).sum();
        let content_bytes = 200 * (value_bytes + 616);
        assert!(leaf_pages as usize * PAGE_BYTES <= content_bytes * 6 / 5, "{value_bytes}");
    }
}

#[test]
fn sparse_leaves_merge() {
    let mut rows = rows_of(0..600, 0);
    let (mut file, mut index) = written(&rows);
    for number in (0..600).filter(|number| number % 6 != 0) {
        rows.remove(&key(number * 7 % 600));
        commit(&mut file, &mut index, &rows, u64::MAX);
        index.space.release(|_, _| true);
    }
    assert!(index.trees[0][0].len() <= 50, "{} leaves", index.trees[0][0].len());
}

#[test]
fn pages_move_down_so_that_the_file_can_shrink() {
    let (mut file, mut index) = written(&rows_of(0..2000, 100));
    let rows = rows_of(1800..2000, 100);
    commit(&mut file, &mut index, &rows, u64::MAX);
    assert_eq!(index.space.gap_bytes(), 0, "the pages are held");

    index.space.release(|_, _| true);
    let used_bytes = index.space.used_bytes();
    assert!(index.space.gap_bytes() > 5 * used_bytes);
    commit(&mut file, &mut index, &rows, used_bytes);
    index.space.release(|_, _| true);

    assert!(index.space.needed_bytes() <= used_bytes * 5 / 4);
    file.bytes.truncate(index.space.needed_bytes() as usize);
    check(&file, &index, &rows);
}
