//! The object store behind a URL, with blocking calls that seal and open objects.
//!
//! Only whole objects are put, read, listed and deleted. Conditional writes and multipart uploads
//! are not used, because servers that are compatible with S3 differ most in those.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload};
use quoin_vfs::{FileSystem, OsFs};
use tokio::runtime::Runtime;

use crate::error::Error;
use crate::names::TimelineId;
use crate::s3;
use crate::seal::{Keys, OBJECT_BYTES_MAX};

/// How long a tool retries a request to S3. A failure ends its whole job.
const TOOL_RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for a running backup, which reports the failure and then tries again.
const SHIPPER_RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Objects in one listing: a batch every second for three months.
const LISTED_MAX: usize = 8_000_000;
/// Requests in flight while many objects are read, to hide the latency of each.
const READ_AHEAD: usize = 8;
/// Larger objects are downloaded only when it is their turn.
const READ_AHEAD_OBJECT_BYTES_MAX: u64 = 8 << 20;

/// The place where backups are kept.
#[derive(Debug)]
pub struct Repository {
    store: Box<dyn ObjectStore>,
    /// For S3, a client that uploads without a checksum.
    without_checksum: Option<Box<dyn ObjectStore>>,
    /// Whether the server rejected an upload with a checksum and accepted it without.
    rejects_checksum: AtomicBool,
    /// The directory of a `file://` URL.
    directory: Option<PathBuf>,
    keys: Keys,
    /// Always there, except while it is dropped.
    runtime: Option<Runtime>,
}

impl Repository {
    /// Checks the URL and reads the key file, unless its name is empty. The store is not contacted.
    ///
    /// # Errors
    /// If one of them is wrong.
    pub fn open(url: &str, key_file: &str) -> Result<Self, Error> {
        Self::open_with(url, key_file, TOOL_RETRY_TIMEOUT)
    }

    /// As [`Self::open`], for a [`Shipper`](crate::Shipper): failures are reported sooner.
    ///
    /// # Errors
    /// If the URL or the key file is wrong.
    pub fn open_for_shipping(url: &str, key_file: &str) -> Result<Self, Error> {
        Self::open_with(url, key_file, SHIPPER_RETRY_TIMEOUT)
    }

    fn open_with(url: &str, key_file: &str, retry_timeout: Duration) -> Result<Self, Error> {
        // The URL is not repeated in these errors, in case it has a password in it.
        let bad_url = || {
            let forms = "file:///absolute/path or s3://bucket/prefix";
            Error::Settings(format!("the URL of a backup must be {forms}"))
        };
        let prefix = |path| object_store::path::Path::parse(path).map_err(|_| bad_url());
        let mut repository = match url.split_once("://") {
            Some(("file", path)) if path.starts_with('/') => {
                let files = LocalFileSystem::new().with_fsync(true);
                let mut repository = Self::over(PrefixStore::new(files, prefix(path)?))?;
                repository.directory = Some(PathBuf::from(path));
                repository
            }
            Some(("s3", rest)) => {
                let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
                if !is_host_name(bucket) || path.contains('?') {
                    return Err(bad_url());
                }
                let (prefix, clients) = (prefix(path)?, s3::clients(bucket, retry_timeout)?);
                let fallback = PrefixStore::new(clients.without_checksum, prefix.clone());
                let mut repository = Self::over(PrefixStore::new(clients.with_checksum, prefix))?;
                repository.without_checksum = Some(Box::new(fallback));
                repository
            }
            _ => return Err(bad_url()),
        };
        if !key_file.is_empty() {
            repository.keys = Keys::read(Path::new(key_file))?;
        }
        Ok(repository)
    }

    /// A repository without encryption in any store.
    pub(crate) fn over(store: impl ObjectStore) -> Result<Self, Error> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Ok(Self {
            store: Box::new(store),
            without_checksum: None,
            rejects_checksum: AtomicBool::new(false),
            directory: None,
            keys: Keys::default(),
            runtime: Some(runtime.map_err(Error::local)?),
        })
    }

    /// Stores an object durably and returns its size.
    pub(crate) fn put(&self, name: &str, payload: &[u8]) -> Result<u64, Error> {
        if let (Some(directory), Some((timeline, _))) = (&self.directory, name.split_once('/')) {
            // Backups hold secrets, and the library would let every user read them.
            let path = directory.join(timeline);
            create_private(&path)
                .map_err(|error| Error::Local(format!("cannot create {path:?}: {error}")))?;
        }
        let object = self.keys.seal(name, payload)?;
        let bytes = object.len() as u64;
        self.block_on(self.upload(name, object.into()))?;
        Ok(bytes)
    }

    async fn upload(&self, name: &str, object: PutPayload) -> object_store::Result<()> {
        let path = name.into();
        let Some(without_checksum) = &self.without_checksum else {
            return self.store.put(&path, object).await.map(drop);
        };
        let rejects_checksum = self.rejects_checksum.load(Ordering::Relaxed);
        let (first, second) = match rejects_checksum {
            true => (without_checksum, &self.store),
            false => (&self.store, without_checksum),
        };
        let Err(error) = first.put(&path, object.clone()).await else { return Ok(()) };
        if !s3::may_reject_checksum(&error) || second.put(&path, object).await.is_err() {
            return Err(error);
        }
        self.rejects_checksum.store(!rejects_checksum, Ordering::Relaxed);
        Ok(())
    }

    /// Asks for the object itself, which is stronger evidence than a listing.
    pub(crate) fn exists(&self, name: &str) -> Result<bool, Error> {
        match self.block_on(self.store.get(&name.into())) {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn read(&self, name: &str) -> Result<Bytes, Error> {
        let object = self.block_on(self.download(name, OBJECT_BYTES_MAX as u64))?;
        self.keys.open(name, &object)
    }

    /// Reads objects in order.
    pub(crate) fn read_all(
        &self,
        mut names: impl Iterator<Item = String>,
    ) -> impl Iterator<Item = Result<Bytes, Error>> {
        // A group is finished before the caller gets any of it: a request that was left waiting
        // for a slow caller would time out.
        let groups = std::iter::from_fn(move || {
            let downloads = names.by_ref().take(READ_AHEAD).map(|name| async move {
                (self.download(&name, READ_AHEAD_OBJECT_BYTES_MAX).await, name)
            });
            let group = self.block_on(futures_util::future::join_all(downloads));
            (!group.is_empty()).then_some(group)
        });
        groups.flatten().map(|(object, name)| match object {
            Ok(object) => self.keys.open(&name, &object),
            Err(_) => self.read(&name),
        })
    }

    async fn download(&self, name: &str, bytes_max: u64) -> Result<Vec<u8>, Error> {
        let found = match self.store.get(&name.into()).await {
            Err(object_store::Error::NotFound { .. }) => {
                return Err(Error::damaged(name, "is missing"));
            }
            other => other?,
        };
        if found.meta.size > bytes_max {
            return Err(Error::damaged(name, "is too large to be part of a backup"));
        }
        Ok(found.bytes().await?.into())
    }

    /// The timelines, oldest first.
    pub(crate) fn timelines(&self) -> Result<Vec<TimelineId>, Error> {
        let listed = self.block_on(self.store.list_with_delimiter(None))?.common_prefixes;
        let mut ids: Vec<TimelineId> =
            listed.iter().filter_map(|path| TimelineId::parse(path.filename()?)).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// The objects in one folder of a timeline, in order. Names that are not ours are left out.
    pub(crate) fn list<T: Ord>(
        &self,
        timeline: TimelineId,
        folder: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Vec<T>, Error> {
        self.block_on(async {
            let prefix = format!("{timeline}/{folder}").into();
            let mut objects = self.store.list(Some(&prefix));
            let mut found = Vec::new();
            for _ in 0..LISTED_MAX {
                let Some(object) = objects.try_next().await? else {
                    found.sort_unstable();
                    return Ok(found);
                };
                found.extend(object.location.filename().and_then(&parse));
            }
            Err(Error::Settings(format!("{prefix} has more than {LISTED_MAX} objects")))
        })
    }

    /// Deletes objects and returns how many there were.
    pub(crate) fn delete(&self, names: impl Iterator<Item = String>) -> Result<usize, Error> {
        let paths: Vec<object_store::path::Path> = names.map(Into::into).collect();
        let count = paths.len();
        self.block_on(async {
            let mut deleted = self.store.delete_stream(stream::iter(paths).map(Ok).boxed());
            while let Some(outcome) = deleted.next().await {
                match outcome {
                    // Another member may be pruning the same timeline.
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            Ok(count)
        })
    }

    /// Removes the folders of a timeline whose objects were deleted, and unfinished files in them.
    pub(crate) fn remove_folders(&self, timeline: TimelineId) {
        if let Some(directory) = &self.directory {
            // What stays is not listed as a backup.
            std::fs::remove_dir_all(directory.join(timeline.to_string())).ok();
        }
    }

    fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.as_ref().expect("the repository is not being dropped").block_on(future)
    }
}

impl Drop for Repository {
    /// A plain drop would wait for a file system that hangs, and panic within another runtime.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn is_host_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}

/// Creates a directory, and those above it, durably and for their owner alone.
fn create_private(path: &Path) -> std::io::Result<()> {
    let missing = path.ancestors().take_while(|dir| !dir.exists()).count();
    OsFs.create_dir_all(path)?;
    path.ancestors().skip(1).take(missing).try_for_each(|dir| OsFs.sync_dir(dir))
}
