//! Reads etcd databases row by row and rewrites them whole. The bbolt writer cannot modify a file
//! in place.
//!
//! Invariant: a rewritten database replaces the original only once it is complete and durable.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use quoin_bbolt::{BboltError, BucketRow, Db, Layout, Origin, WriteError};
use quoin_vfs::{FileSystem, create_locked, rename_open};

use crate::files::{failed, sync_name, wait_for_lock, write_file};

/// The name of the bucket that holds the database's metadata.
pub(crate) const META: &str = "meta";

/// The rows of the `meta` bucket.
pub(crate) type MetaBucket = BTreeMap<Bytes, Bytes>;

/// Returns the path of the database in an etcd data directory.
pub(crate) fn path_in(data_dir: &Path) -> PathBuf {
    data_dir.join("member").join("snap").join("db")
}

/// Rewrites a database without its free pages. `change` may edit the `meta` bucket first; if it
/// returns false, nothing is written.
pub(crate) fn rewrite(
    fs: &dyn FileSystem,
    path: &Path,
    timeout: Duration,
    change: impl FnOnce(&mut MetaBucket) -> Result<bool, String>,
) -> Result<(), String> {
    let lock = wait_for_lock(fs, path, timeout)?;
    let db = Db::open(fs, path).map_err(|error| error.to_string())?;

    let mut meta = MetaBucket::new();
    for row in bucket_rows(&db, META) {
        let BucketRow { key, value, .. } = row.map_err(|DatabaseError(text)| text)?;
        meta.insert(key, value);
    }
    if !change(&mut meta)? {
        return Ok(());
    }

    let names = buckets(&db)?;
    let refs: Vec<&str> = names.iter().map(String::as_str).collect();
    let rows = || names.iter().flat_map(|name| changed_rows(&db, name, &meta));
    let layout = Layout::of(&refs, rows()).map_err(|DatabaseError(text)| text)?;
    let chunks = layout.write(rows()).map(|chunk| chunk.map_err(|DatabaseError(text)| text));

    let mut temp_path = path.as_os_str().to_owned();
    temp_path.push(".tmp");
    let temp_path = PathBuf::from(temp_path);
    let locked = create_locked(fs, &temp_path);
    let (draft, _draft_lock) = locked.map_err(|error| failed("lock", &temp_path, &error))?;

    let written = write_file(fs, &temp_path, chunks).and_then(|()| {
        let renamed = rename_open(fs, draft.as_ref(), &temp_path, path);
        renamed.map_err(|error| failed("rename", &temp_path, &error))
    });
    if written.is_err() {
        // Ignore cleanup errors and report the original failure.
        fs.remove(&temp_path).ok();
    }
    written?;
    sync_name(fs, path)?;

    // An etcd that is waiting for the lock has the old file open. Invalidate that file, so that
    // etcd cannot serve stale data from it.
    let invalidated = lock.invalidate_if_unlinked(&Origin::replaced_head());
    invalidated.map_err(|error| failed("write", path, &error))
}

/// Returns the rows of one bucket, substituting `meta` for the `meta` bucket's rows.
fn changed_rows<'a>(
    db: &'a Db,
    name: &'a str,
    meta: &'a MetaBucket,
) -> Box<dyn Iterator<Item = Result<BucketRow<String>, DatabaseError>> + 'a> {
    if name != META {
        return Box::new(bucket_rows(db, name));
    }
    let row = |(key, value): (&Bytes, &Bytes)| {
        Ok(BucketRow { bucket: META.to_owned(), key: key.clone(), value: value.clone() })
    };
    Box::new(meta.iter().map(row))
}

/// Returns the names of all buckets in ascending order.
pub(crate) fn buckets(db: &Db) -> Result<Vec<String>, String> {
    let mut names = Vec::new();
    for bucket in db.buckets() {
        let (name, _) = bucket.map_err(|error| error.to_string())?;
        let name = String::from_utf8(name.to_vec());
        names.push(name.map_err(|_| {
            format!("{} has a bucket name that is not valid UTF-8", db.path().display())
        })?);
    }
    Ok(names)
}

/// Returns the unmodified rows of one bucket.
pub(crate) fn bucket_rows<'a>(
    db: &'a Db,
    name: &str,
) -> impl Iterator<Item = Result<BucketRow<String>, DatabaseError>> + 'a {
    let owned = name.to_owned();
    let (found, error) = match db.bucket(name.as_bytes()) {
        Ok(bucket) => (bucket, None),
        Err(error) => (None, Some(Err(error.into()))),
    };
    let pairs = found.map(|bucket| bucket.pairs()).into_iter().flatten();
    let rows = pairs.map(move |pair| {
        Ok(pair.map(|pair| BucketRow {
            bucket: owned.clone(),
            key: pair.key,
            value: pair.value,
        })?)
    });
    error.into_iter().chain(rows)
}

/// The message of an error from either reading or writing a database.
#[derive(Debug)]
pub(crate) struct DatabaseError(pub(crate) String);

impl From<BboltError> for DatabaseError {
    fn from(error: BboltError) -> Self {
        Self(error.to_string())
    }
}

impl From<WriteError> for DatabaseError {
    fn from(error: WriteError) -> Self {
        Self(error.to_string())
    }
}
