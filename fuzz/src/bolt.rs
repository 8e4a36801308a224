//! Fuzzes bbolt files, both as generic files and as etcd databases.

use std::path::Path;

use bytes::Bytes;
use quoin_bbolt::{BboltError, BucketRow, Db, Layout, Pair, WriteError};
use quoin_store::{Checkpoint, DbExport, DbImport};
use quoin_vfs::{FileSystem, MemFs};

use crate::files::with_files;
use crate::input::Input;
use crate::state::State;

const NAME: &str = "db";
/// Offsets within a meta page of the checksum and of the first byte that it covers.
const CHECKSUM_AT: usize = 72;
const COVERED_FROM: usize = 16;

/// The name and key-value pairs of each bucket.
type Content = Vec<(Bytes, Vec<Pair>)>;

/// Reads the input as a bbolt file. If the whole file is readable, checks that keys ascend, that
/// lookups and seeks find every key, and that the pairs round-trip through the writer.
pub fn bolt_open(data: &[u8]) {
    let fs = file(data);
    let Ok(db) = Db::open(&fs, Path::new(NAME)) else { return };
    let Ok(content) = walk(&db) else { return };
    for (name, pairs) in &content {
        let ascend = pairs.windows(2).all(|pair| pair[0].key < pair[1].key);
        assert!(ascend, "the keys of {name:?} do not ascend");
        let bucket = db
            .bucket(name)
            .expect("the bucket was readable before")
            .expect("the bucket was found before");
        for pair in pairs {
            let from = bucket.pairs_from(&pair.key).next().expect("the key was found before");
            assert_eq!(&from.expect("the pair was readable before"), pair);
            let value = bucket.get(&pair.key).expect("the value was readable before");
            assert_eq!(value, (!pair.is_bucket).then(|| pair.value.clone()));
        }
    }
    write_again(&content);
}

/// Imports the input as an etcd database and checks that the state survives an export and reimport.
pub fn database(data: &[u8]) {
    let fs = file(data);
    let Ok(import) = DbImport::read(&fs, Path::new(NAME)) else { return };
    let term = import.term().unwrap_or(1);
    let mut loaded = import.into_loaded(term);
    let state = State::of(&loaded.store.view()).expect("an imported store is readable");
    let checkpoint = loaded.store.checkpoint(loaded.conf.clone());
    // The writer rejects data that bbolt would reject.
    let Some(bytes) = exported(&checkpoint) else { return };
    let fs = with_files(Path::new(""), [(NAME, &bytes[..])]);
    let again = DbImport::read(&fs, Path::new(NAME)).expect("an export can be imported");
    let again = again.into_loaded(term);
    assert_eq!(State::of(&again.store.view()).expect("an imported store is readable"), state);
}

/// Exports a checkpoint as an etcd database, or returns `None` if the writer rejects it.
pub(crate) fn exported(checkpoint: &Checkpoint) -> Option<Vec<u8>> {
    let chunks: Result<Vec<Bytes>, _> = DbExport::collect(checkpoint.export().ok()?);
    Some(chunks.expect("the checkpoint is readable").concat())
}

/// Creates the database file from the input. If the first byte is odd, fixes up the checksums of
/// both meta pages.
fn file(data: &[u8]) -> MemFs {
    let mut input = Input::new(data);
    let seals = input.u8() % 2 == 1;
    let mut bytes = input.rest().to_vec();
    if seals {
        let page_bytes =
            bytes.get(24..28).map_or(0, |at| u32::from_le_bytes(at.try_into().unwrap()));
        for at in [0, page_bytes as usize] {
            seal(&mut bytes, at);
        }
    }
    with_files(Path::new(""), [(NAME, &bytes[..])])
}

fn seal(bytes: &mut [u8], at: usize) {
    let Some(page) = bytes.get_mut(at..).and_then(|rest| rest.get_mut(..CHECKSUM_AT + 8)) else {
        return;
    };
    let fnv = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = page[COVERED_FROM..CHECKSUM_AT].iter().fold(0xcbf2_9ce4_8422_2325, fnv);
    page[CHECKSUM_AT..].copy_from_slice(&hash.to_le_bytes());
}

fn walk(db: &Db) -> Result<Content, BboltError> {
    let mut content = Content::new();
    for bucket in db.buckets() {
        let (name, bucket) = bucket?;
        content.push((name, bucket.pairs().collect::<Result<_, _>>()?));
    }
    Ok(content)
}

/// Checks that `content` round-trips through the writer. Skips nested buckets, which the writer
/// does not support.
fn write_again(content: &Content) {
    let names: Option<Vec<&str>> =
        content.iter().map(|(name, _)| std::str::from_utf8(name).ok()).collect();
    let Some(names) = names else { return };
    let plain = || {
        content.iter().flat_map(|(name, pairs)| {
            let name = std::str::from_utf8(name).expect("the names were checked");
            pairs.iter().filter(|pair| !pair.is_bucket).map(move |pair| (name, pair))
        })
    };
    let rows = || {
        plain().map(|(bucket, pair)| {
            Ok(BucketRow { bucket, key: pair.key.clone(), value: pair.value.clone() })
        })
    };
    let Ok(layout) = Layout::of::<_, WriteError>(&names, rows()) else { return };
    let chunks: Result<Vec<Bytes>, WriteError> = layout.write(rows()).collect();
    let bytes = chunks.expect("the layout was computed from these rows").concat();
    let fs: Box<dyn FileSystem> = Box::new(with_files(Path::new(""), [(NAME, &bytes[..])]));
    let db = Db::open(&*fs, Path::new(NAME)).expect("a written file can be opened");
    let again = walk(&db).expect("a written file is readable");
    // Ignore the positions of values, which the writer chooses.
    let again = again.iter().flat_map(|(name, pairs)| {
        pairs.iter().map(move |pair| (&name[..], &pair.key, &pair.value))
    });
    assert!(again.eq(plain().map(|(name, pair)| (name.as_bytes(), &pair.key, &pair.value))));
}
