use std::collections::BTreeMap;
use std::path::Path;

use proptest::prelude::*;
use quoin_vfs::{FileSystem, MemFs};

use super::*;
use crate::{BboltError, Db};

const NAMES: [&str; 2] = ["a", "b"];
const STAMP: Stamp = Stamp { index: 1, term: 1, written_ms: 1 };

type Rows = BTreeMap<Bytes, Bytes>;

/// Long keys make the trees deep.
fn key(number: u32) -> Bytes {
    format!("{number:0300}").into()
}

/// Appends a version in which both buckets hold `rows`.
fn append(file: &mut Vec<u8>, old: &PageIndex, rows: &Rows) -> PageIndex {
    let mut update = Update::new(&NAMES, old).unwrap();
    let mut pages = Vec::new();
    for name in NAMES {
        for (key, value) in rows {
            let value = UpdateValue::Bytes(value.clone());
            pages.extend(update.pair(name.as_bytes(), key.clone(), value).unwrap());
        }
    }
    let (rest, index) = update.finish();

    file.resize(old.file_bytes() as usize, 0);
    for page in pages.into_iter().chain(rest) {
        assert!(page.kind == PageKind::Leaf || page.elements.len() >= 2);
        page.encode(file, |_| Err(WriteError::Order)).unwrap();
    }
    assert_eq!(file.len() as u64, index.file_bytes());
    index
}

fn open(file: &[u8], index: &PageIndex) -> Result<Db, BboltError> {
    let fs = MemFs::new();
    let copy = fs.create(Path::new("/db")).unwrap();
    copy.write_at(file, 0).unwrap();
    copy.write_at(&index.head(STAMP), 0).unwrap();
    Db::open(&fs, Path::new("/db"))
}

fn read_index(db: &Db) -> Option<PageIndex> {
    PageIndex::read(db, &NAMES, |_, _, value| Some(UpdateValue::Bytes(value)))
}

fn check(file: &[u8], index: &PageIndex, rows: &Rows) {
    let db = open(file, index).unwrap();
    assert_eq!(read_index(&db).as_ref(), Some(index));
    for name in NAMES {
        let pairs = db.bucket(name.as_bytes()).unwrap().unwrap().pairs().map(Result::unwrap);
        assert_eq!(pairs.map(|pair| (pair.key, pair.value)).collect::<Rows>(), *rows);
    }
    let mut numbers: Vec<u64> = index.reachable.iter().map(|page| page.number).collect();
    numbers.sort_unstable();
    assert!(numbers.is_sorted_by(|left, right| left < right), "a page has two parents");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn every_version_stays_readable(
        changes in prop::collection::vec((0..400_u32, 1..300_u32, 1..9_usize, 0..9_usize), 1..10),
    ) {
        let mut file = Vec::new();
        let mut versions = vec![(PageIndex::default(), Rows::new())];
        for (first, count, step, size) in changes {
            let (old, rows) = versions.last().unwrap();
            let mut rows = rows.clone();
            for number in (first..first + count).step_by(step) {
                match size {
                    0..3 => rows.remove(&key(number)),
                    _ => rows.insert(key(number), vec![first as u8; size.pow(4)].into()),
                };
            }
            versions.push((append(&mut file, old, &rows), rows));
        }

        for (index, rows) in &versions[1..] {
            check(&file, index, rows);
        }
    }
}

/// Flips bits in the headers, tables, values and padding of every page.
#[test]
fn corrupt_page_is_never_reused() {
    let rows: Rows = (0..30).map(|number| (key(number), Bytes::from("value"))).collect();
    let mut intact = Vec::new();
    let written = append(&mut intact, &PageIndex::default(), &rows);

    let mut repaired = 0;
    for page in META_PAGES..written.pages {
        for offset in (0..48).chain([400, 700, PAGE_BYTES - 1]) {
            let mut file = intact.clone();
            file[page as usize * PAGE_BYTES + offset] ^= 1;
            let Some(old) = open(&file, &written).ok().and_then(|db| read_index(&db)) else {
                continue;
            };

            let index = append(&mut file, &old, &rows);
            assert!(index.reachable.iter().all(|known| known.number != page), "{page} {offset}");
            check(&file, &index, &rows);
            repaired += 1;
        }
    }
    assert!(repaired > 10, "{repaired}");
}

#[test]
fn one_change_writes_few_pages() {
    let mut rows: Rows = (0..4000).map(|number| (key(2 * number), Bytes::new())).collect();
    let mut file = Vec::new();
    let mut index = append(&mut file, &PageIndex::default(), &rows);
    assert!(index.pages > 600);
    assert_eq!(append(&mut file, &index, &rows).pages, index.pages);

    for number in [0, 1, 24, 101, 288, 1001, 5000, 7998, 9000] {
        if rows.remove(&key(number)).is_none() {
            rows.insert(key(number), Bytes::new());
        }
        let before = index.pages;
        index = append(&mut file, &index, &rows);
        assert!(index.pages - before <= 24, "key {number}: {} pages", index.pages - before);
    }
    check(&file, &index, &rows);
}
