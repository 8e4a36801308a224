//! Records as S3 objects, updated by conditional writes.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use object_store::path::Path;
use object_store::{Error, ObjectStore as _, ObjectStoreExt as _, PutMode, UpdateVersion};
use quoin_s3::{S3Clients, may_reject_checksum, with_cause};

use super::Version;
use crate::protocol::VALUE_BYTES_MAX;

#[derive(Debug)]
pub(super) struct BucketClient {
    clients: S3Clients,
    prefix: Path,
    /// Whether writes have a checksum header. Object Lock requires it and some servers reject it,
    /// so a rejected write toggles it for the next one.
    sends_checksum: AtomicBool,
    /// Whether `If-Match` omits the quotes of the `ETag`, which some servers require. Others might
    /// ignore such a condition, so only `verify` sets this.
    unquotes: AtomicBool,
}

impl BucketClient {
    /// `clients` must not retry: a repeated write would fail its own precondition.
    pub(super) fn new(clients: S3Clients, prefix: Path) -> Self {
        Self {
            clients,
            prefix,
            sends_checksum: AtomicBool::new(false),
            unquotes: AtomicBool::new(false),
        }
    }

    /// Returns a separate client that uses the other form of `If-Match`.
    pub(super) fn with_other_quoting(&self) -> Self {
        Self {
            clients: self.clients.clone(),
            prefix: self.prefix.clone(),
            sends_checksum: AtomicBool::new(self.sends_checksum()),
            unquotes: AtomicBool::new(!self.unquotes()),
        }
    }

    pub(super) fn adopt_quoting(&self, verified: &Self) {
        self.unquotes.store(verified.unquotes(), Ordering::Relaxed);
    }

    fn unquotes(&self) -> bool {
        self.unquotes.load(Ordering::Relaxed)
    }

    pub(super) fn sends_checksum(&self) -> bool {
        self.sends_checksum.load(Ordering::Relaxed)
    }

    pub(super) async fn read(&self, name: &str) -> Result<Option<(Bytes, Version)>, String> {
        let object = match self.clients.without_checksum.get(&self.path(name)).await {
            Ok(object) => object,
            Err(error) if is_missing_key(&error) => return Ok(None),
            // Without the second permission, S3 hides whether an object is missing.
            Err(error @ Error::PermissionDenied { .. }) => {
                let cause = with_cause(&error);
                return Err(format!("{cause}; a read needs s3:GetObject and s3:ListBucket"));
            }
            Err(error) => return Err(with_cause(&error)),
        };
        if object.meta.size > VALUE_BYTES_MAX as u64 {
            return Err(format!("object {name} has {} bytes: not a record", object.meta.size));
        }
        let version = Version(object.meta.e_tag.clone().ok_or("the response has no ETag")?);
        let value = object.bytes().await.map_err(|error| with_cause(&error))?;
        Ok(Some((value, version)))
    }

    pub(super) async fn write(
        &self,
        name: &str,
        value: Bytes,
        expected: Option<&Version>,
    ) -> Result<bool, String> {
        let mode = expected.map_or(PutMode::Create, |Version(tag)| {
            let tag = if self.unquotes() { tag.trim_matches('"') } else { tag };
            PutMode::Update(UpdateVersion { e_tag: Some(tag.to_owned()), version: None })
        });
        let sends_checksum = self.sends_checksum();
        let S3Clients { with_checksum, without_checksum } = &self.clients;
        let client = if sends_checksum { with_checksum } else { without_checksum };
        let Err(error) = client.put_opts(&self.path(name), value.into(), mode.into()).await else {
            return Ok(true);
        };
        if is_failed_condition(&error) {
            return Ok(false);
        }
        if may_reject_checksum(&error) {
            self.sends_checksum.store(!sends_checksum, Ordering::Relaxed);
        }
        Err(with_cause(&error))
    }

    pub(super) async fn delete(&self, name: &str) -> Result<(), String> {
        match self.clients.without_checksum.delete(&self.path(name)).await {
            Err(error) if !is_missing_key(&error) => Err(with_cause(&error)),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.clone().join(name)
    }
}

/// Distinguishes a missing object from a missing bucket and from the 404 of another web server.
/// `object_store` exposes S3's error code only in the message.
fn is_missing_key(error: &Error) -> bool {
    error.to_string().contains("<Code>NoSuchKey</Code>")
}

fn is_failed_condition(error: &Error) -> bool {
    match error {
        // `object_store` reports every 404 of an update as a failed precondition.
        Error::Precondition { .. } => {
            is_missing_key(error) || !error.to_string().contains("404 Not Found")
        }
        // A rejected create wraps the error for its 412 or 304. Otherwise the status is 409, which
        // reports a concurrent request without evaluating the condition.
        Error::AlreadyExists { source, .. } => source.is::<Error>(),
        _ => false,
    }
}
