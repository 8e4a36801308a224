//! Parses `s3://` URLs and builds S3 clients from the `AWS_*` environment variables.

#[cfg(feature = "client")]
mod client;

use std::sync::Arc;

use object_store::ObjectStore;
use object_store::path::Path;

#[cfg(feature = "client")]
pub use client::{clients, clients_with};

/// An error in building a client.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An environment variable is invalid, or CA certificates are missing.
    #[error("{0}")]
    Settings(String),
    /// `object_store` rejected the settings.
    #[error("{}", with_cause(.0))]
    Build(#[from] object_store::Error),
}

/// The parts of an `s3://bucket[/prefix]` URL.
#[derive(Clone, Debug)]
pub struct S3Url {
    /// The name of the bucket.
    pub bucket: String,
    /// The path within the bucket, which may be empty.
    pub prefix: Path,
}

impl S3Url {
    /// Returns `None` if `url` is malformed, or has credentials or a query.
    pub fn parse(url: &str) -> Option<Self> {
        let rest = url.strip_prefix("s3://")?;
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        if bucket.is_empty() || !bucket.bytes().all(is_allowed) || path.contains('?') {
            return None;
        }
        Some(Self { bucket: bucket.to_owned(), prefix: Path::parse(path).ok()? })
    }
}

/// Two clients for the same bucket, with and without upload checksums.
#[derive(Clone, Debug)]
pub struct S3Clients {
    /// Uploads with a checksum header.
    pub with_checksum: Arc<dyn ObjectStore>,
    /// Uploads without one, unless the settings name an algorithm.
    pub without_checksum: Arc<dyn ObjectStore>,
}

/// Rejects every bucket.
///
/// # Errors
/// Always fails, because this build has no S3 client.
#[cfg(not(feature = "client"))]
pub fn clients(_: &str, _: Option<std::time::Duration>) -> Result<S3Clients, Error> {
    Err(Error::Settings("an s3:// URL needs a build with the Cargo feature `s3`".to_owned()))
}

/// Returns whether a failed upload may have been rejected because of its checksum header.
pub fn may_reject_checksum(error: &object_store::Error) -> bool {
    // `object_store` exposes the status code only in the error message.
    let message = error.to_string();
    ["400 Bad Request", "501 Not Implemented"].iter().any(|status| message.contains(status))
}

/// Formats an error together with its root cause. The HTTP client's own message is only "error
/// sending request".
pub fn with_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let cause = std::iter::successors(Some(error), |error| error.source()).last().unwrap_or(error);
    let (error, cause) = (error.to_string(), cause.to_string());
    if error.contains(&cause) { error } else { format!("{error}: {cause}") }
}
