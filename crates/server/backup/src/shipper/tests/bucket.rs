//! An in-memory object store that injects request failures and incomplete listings.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use fastrand::Rng;
use futures_util::stream::{self, BoxStream, StreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use parking_lot::{Mutex, MutexGuard};

#[derive(Clone, Debug)]
pub(super) struct Bucket(Arc<Mutex<Contents>>);

#[derive(Debug)]
pub(super) struct Contents {
    pub(super) objects: BTreeMap<String, Bytes>,
    /// Names of the objects that are truncated or corrupt.
    pub(super) corrupt: BTreeSet<String>,
    /// Names of the objects uploaded since the checker last drained this list.
    pub(super) uploads: Vec<String>,
    pub(super) faults: Faults,
    /// Prefixes whose last listing was incomplete. The next listing of each is complete.
    incomplete: BTreeSet<String>,
    rng: Rng,
}

/// Fault probabilities per request, in percent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Faults {
    pub(super) failure: u8,
    pub(super) incomplete_listing: u8,
}

impl Bucket {
    pub(super) fn new(rng: Rng, faults: Faults) -> Self {
        let (objects, corrupt, uploads, incomplete) = Default::default();
        Self(Arc::new(Mutex::new(Contents { objects, corrupt, uploads, faults, incomplete, rng })))
    }

    pub(super) fn contents(&self) -> MutexGuard<'_, Contents> {
        self.0.lock()
    }
}

impl Contents {
    pub(super) fn is_intact(&self, name: &str) -> bool {
        self.objects.contains_key(name) && !self.corrupt.contains(name)
    }

    /// Deletes, truncates or corrupts an object, chosen at random.
    pub(super) fn corrupt_object(&mut self, name: &str) {
        let Some(object) = self.objects.remove(name).filter(|it| !it.is_empty()) else { return };
        let (mut object, at) = (object.to_vec(), self.rng.usize(..object.len()));
        match self.rng.u8(..3) {
            0 => return,
            1 => object.truncate(at),
            _ => object[at] = object[at].wrapping_add(3),
        }
        self.objects.insert(name.to_owned(), object.into());
        self.corrupt.insert(name.to_owned());
    }

    fn maybe_fail(&mut self) -> Result<()> {
        if self.rng.u8(..100) < self.faults.failure {
            return Err(Error::Generic { store: "bucket", source: "injected failure".into() });
        }
        Ok(())
    }

    fn listing(&mut self, prefix: &str, mut names: Vec<String>) -> Result<Vec<String>> {
        self.maybe_fail()?;
        if !self.incomplete.remove(prefix) && self.rng.u8(..100) < self.faults.incomplete_listing {
            self.incomplete.insert(prefix.to_owned());
            names.retain(|_| self.rng.bool());
        }
        Ok(names)
    }
}

fn meta(name: &str, size: u64) -> ObjectMeta {
    let last_modified = Default::default();
    ObjectMeta { location: name.into(), last_modified, size, e_tag: None, version: None }
}

fn unused<T>() -> Result<T> {
    Err(Error::NotSupported { source: "backups do not use this request".into() })
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bucket")
    }
}

#[tonic::async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(&self, path: &Path, object: PutPayload, _: PutOptions) -> Result<PutResult> {
        let (mut contents, name) = (self.contents(), path.to_string());
        contents.maybe_fail()?;
        contents.corrupt.remove(&name);
        contents.objects.insert(name.clone(), object.into());
        contents.uploads.push(name);
        // Simulate a lost response after a successful write.
        contents.maybe_fail()?;
        Ok(PutResult { e_tag: None, version: None, extensions: Default::default() })
    }

    async fn get_opts(&self, path: &Path, _: GetOptions) -> Result<GetResult> {
        let mut contents = self.contents();
        contents.maybe_fail()?;
        let missing = || Error::NotFound { path: path.to_string(), source: "no such key".into() };
        let object = contents.objects.get(path.as_ref()).cloned().ok_or_else(missing)?;
        let size = object.len() as u64;
        Ok(GetResult {
            payload: GetResultPayload::Stream(stream::iter([Ok(object)]).boxed()),
            meta: meta(path.as_ref(), size),
            range: 0..size,
            attributes: Default::default(),
            extensions: Default::default(),
        })
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let bucket = self.clone();
        let delete = move |path: Result<Path>| {
            let (mut contents, path) = (bucket.contents(), path?);
            contents.maybe_fail()?;
            contents.objects.remove(path.as_ref());
            Ok(path)
        };
        paths.map(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (mut contents, prefix) = (self.contents(), format!("{}/", prefix.unwrap()));
        let names = contents.objects.keys().filter(|it| it.starts_with(&prefix)).cloned().collect();
        match contents.listing(&prefix, names) {
            Ok(names) => stream::iter(names).map(|name| Ok(meta(&name, 0))).boxed(),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        let mut contents = self.contents();
        let folders = contents.objects.keys().filter_map(|name| name.split_once('/'));
        let mut folders: Vec<String> = folders.map(|(folder, _)| folder.to_owned()).collect();
        folders.dedup();
        let common_prefixes = contents.listing("", folders)?.into_iter().map(Path::from).collect();
        Ok(ListResult { common_prefixes, objects: Vec::new(), extensions: Default::default() })
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        unused()
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        unused()
    }
}
