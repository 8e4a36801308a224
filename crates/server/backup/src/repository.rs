//! Blocking access to the object store at a backup URL. Objects are sealed on write and verified on
//! read.
//!
//! Only whole-object put, get, list and delete requests are used. Conditional writes and multipart
//! uploads are avoided, because S3-compatible servers differ most in those features.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload};
use quoin_s3::{S3Url, may_reject_checksum};
use quoin_vfs::{AnchoredFs, FileSystem};
use tokio::runtime::Runtime;

use crate::error::Error;
use crate::names::TimelineId;
use crate::seal::{EncryptionKeys, OBJECT_BYTES_MAX};

/// Retry timeout for S3 requests from command-line tools, where one failed request fails the whole
/// command.
const TOOL_RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Retry timeout for S3 requests from a running backup, which logs the failure and retries later.
const SHIPPER_RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of objects in a listing: one batch per second for three months.
const LISTED_MAX: usize = 8_000_000;
/// Number of concurrent downloads when reading many objects, to hide request latency.
const READ_AHEAD: usize = 8;
/// Objects larger than this are not prefetched.
const READ_AHEAD_OBJECT_BYTES_MAX: u64 = 8 << 20;

/// A backup location: an S3 prefix or a local directory, plus the encryption keys.
#[derive(Debug)]
pub struct Repository {
    store: Box<dyn ObjectStore>,
    /// The fallback S3 client, which uploads without a checksum header.
    without_checksum: Option<Box<dyn ObjectStore>>,
    /// Whether the server rejected an upload with a checksum header and then accepted it without
    /// one.
    rejects_checksum: AtomicBool,
    /// The directory of a `file://` URL.
    directory: Option<PathBuf>,
    /// Creates the folders in that directory.
    fs: AnchoredFs,
    keys: EncryptionKeys,
    /// Always `Some`, except during `drop`.
    runtime: Option<Runtime>,
}

impl Repository {
    /// Validates the URL and reads `key_file`, unless that is empty. Does not contact the object
    /// store.
    ///
    /// # Errors
    /// Fails if the URL or the key file is invalid.
    pub fn open(url: &str, key_file: &str) -> Result<Self, Error> {
        Self::open_with(url, key_file, TOOL_RETRY_TIMEOUT)
    }

    /// Like [`Self::open`], but with a shorter retry timeout, so that a [`Shipper`](crate::Shipper)
    /// reports failures sooner. If root runs it, the owner of `data_dir` can get its new folders.
    ///
    /// # Errors
    /// Fails if the URL or the key file is invalid.
    pub fn open_for_shipping(url: &str, key_file: &str, data_dir: &Path) -> Result<Self, Error> {
        let mut repository = Self::open_with(url, key_file, SHIPPER_RETRY_TIMEOUT)?;
        repository.fs = AnchoredFs::for_tool(data_dir);
        Ok(repository)
    }

    fn open_with(url: &str, key_file: &str, retry_timeout: Duration) -> Result<Self, Error> {
        // The rest of a `file://` URL is a literal path. A URL parser would cut it at `?` or `#`.
        let mut repository = match url.strip_prefix("file://") {
            Some(path) => Self::open_directory(path)?,
            None => Self::open_bucket(url, retry_timeout)?,
        };

        if !key_file.is_empty() {
            repository.keys = EncryptionKeys::read(Path::new(key_file))?;
        }
        Ok(repository)
    }

    fn open_directory(path: &str) -> Result<Self, Error> {
        if !path.starts_with('/') {
            return Err(invalid_url());
        }
        let prefix = object_store::path::Path::parse(path).map_err(|_| invalid_url())?;

        let files = LocalFileSystem::new().with_fsync(true);
        let mut repository = Self::with_store(PrefixStore::new(files, prefix))?;
        repository.directory = Some(PathBuf::from(path));
        Ok(repository)
    }

    fn open_bucket(url: &str, retry_timeout: Duration) -> Result<Self, Error> {
        let S3Url { bucket, prefix } = S3Url::parse(url).ok_or_else(invalid_url)?;
        let clients = quoin_s3::clients(&bucket, Some(retry_timeout))?;

        let fallback = PrefixStore::new(clients.without_checksum, prefix.clone());
        let mut repository = Self::with_store(PrefixStore::new(clients.with_checksum, prefix))?;
        repository.without_checksum = Some(Box::new(fallback));
        Ok(repository)
    }

    /// Creates an unencrypted repository on top of any object store.
    pub(crate) fn with_store(store: impl ObjectStore) -> Result<Self, Error> {
        let runtime = quoin_critical_task::runtime().map_err(Error::local)?;
        Ok(Self {
            store: Box::new(store),
            without_checksum: None,
            rejects_checksum: AtomicBool::new(false),
            directory: None,
            fs: AnchoredFs::default(),
            keys: EncryptionKeys::default(),
            runtime: Some(runtime),
        })
    }

    /// Seals an object, stores it durably and returns its stored size.
    pub(crate) fn put(&self, name: &str, payload: &[u8]) -> Result<u64, Error> {
        if let Some(directory) = &self.directory
            && let Some((folder, _)) = name.rsplit_once('/')
        {
            // Backups contain secrets, and `object_store` would create world-readable directories.
            let path = directory.join(folder);
            create_private(&self.fs, &path)
                .map_err(|error| Error::Local(format!("cannot create {path:?}: {error}")))?;
        }

        let object = self.keys.seal(name, payload)?;
        let bytes = object.len() as u64;
        self.block_on(async { Ok(self.upload(name, object.into()).await?) })?;
        Ok(bytes)
    }

    /// Uploads with the S3 client that worked last. Tries the other client if the server may have
    /// rejected the request for its checksum header.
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
        if !may_reject_checksum(&error) || second.put(&path, object).await.is_err() {
            return Err(error);
        }
        self.rejects_checksum.store(!rejects_checksum, Ordering::Relaxed);
        Ok(())
    }

    /// Checks for an object with a direct read, which is stronger evidence than a listing.
    pub(crate) fn exists(&self, name: &str) -> Result<bool, Error> {
        match self.block_on(async { Ok(self.store.get(&name.into()).await) })? {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn read(&self, name: &str) -> Result<Bytes, Error> {
        let object = self.block_on(self.download(name, OBJECT_BYTES_MAX as u64))?;
        self.keys.open(name, &object)
    }

    /// Reads the named objects in order, prefetching them in groups.
    pub(crate) fn read_all(
        &self,
        mut names: impl Iterator<Item = String>,
    ) -> impl Iterator<Item = Result<Bytes, Error>> {
        // Finish a whole group before yielding any object. A request left pending while a slow
        // caller works would time out.
        let groups = std::iter::from_fn(move || {
            let downloads = names.by_ref().take(READ_AHEAD).map(|name| async move {
                let download = self.download(&name, READ_AHEAD_OBJECT_BYTES_MAX);
                let object = unless_closed(download).await;
                (object, name)
            });
            let group = self.runtime().block_on(futures_util::future::join_all(downloads));
            (!group.is_empty()).then_some(group)
        });

        groups.flatten().map(|(object, name)| match object {
            Ok(object) => self.keys.open(&name, &object),
            // The object may only have been too large to prefetch.
            Err(_) => self.read(&name),
        })
    }

    async fn download(&self, name: &str, bytes_max: u64) -> Result<Vec<u8>, Error> {
        let found = match self.store.get(&name.into()).await {
            Err(object_store::Error::NotFound { .. }) => {
                return Err(Error::corrupt(name, "is missing"));
            }
            other => other?,
        };

        if found.meta.size > bytes_max {
            return Err(Error::corrupt(name, "is too large to be part of a backup"));
        }
        Ok(found.bytes().await?.into())
    }

    /// Lists the timeline IDs, oldest first.
    pub(crate) fn timelines(&self) -> Result<Vec<TimelineId>, Error> {
        let listed = self.block_on(async { Ok(self.store.list_with_delimiter(None).await?) })?;

        let names = listed.common_prefixes.iter().filter_map(|path| path.filename());
        let mut ids: Vec<TimelineId> = names.filter_map(TimelineId::parse).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// Lists the objects in one folder of a timeline, sorted. Skips names that `parse` rejects.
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

    /// Deletes the named objects and returns the number of names.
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

    /// For a `file://` URL, removes the directories of a deleted timeline, including any partially
    /// written files.
    pub(crate) fn remove_folders(&self, timeline: TimelineId) {
        if let Some(directory) = &self.directory {
            // Ignore errors: a directory without objects is not listed as a backup.
            std::fs::remove_dir_all(directory.join(timeline.to_string())).ok();
        }
    }

    fn block_on<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        self.runtime().block_on(unless_closed(request))
    }

    fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("the repository is not being dropped")
    }
}

/// Cancels a request when an embedded server stops, because the store may not respond for minutes.
async fn unless_closed<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    tokio::select! {
        biased;
        () = quoin_critical_task::closed() => Err(Error::Local("the server stopped".to_owned())),
        result = request => result,
    }
}

impl Drop for Repository {
    /// Shuts the runtime down in the background. A normal drop would block on a hung file system,
    /// and would panic inside another runtime.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Returns the error for an invalid backup URL. It omits the URL, which may contain a password.
fn invalid_url() -> Error {
    let forms = "file:///absolute/path or s3://bucket/prefix";
    Error::Settings(format!("the URL of a backup must be {forms}"))
}

/// Durably creates a directory and its missing parents, accessible only to the owner.
fn create_private(fs: &dyn FileSystem, path: &Path) -> std::io::Result<()> {
    let missing = path.ancestors().take_while(|dir| !dir.exists()).count();
    fs.create_dir_all(path)?;

    for created in path.ancestors().take(missing) {
        quoin_vfs::sync_name(fs, created)?;
    }
    Ok(())
}
