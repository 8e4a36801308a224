//! The client's errors.

use crate::protocol::{NAME_BYTES_MAX, VALUE_BYTES_MAX};

/// An error of a witness store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The URL is malformed. The message omits it, because it may contain a password.
    #[error(
        "the URL of a witness must be s3://bucket[/path], http://host:port or https://host:port, \
         without credentials"
    )]
    Url,
    /// The S3 settings in the environment are invalid.
    #[error("invalid S3 settings for the witness: {0}")]
    Settings(String),
    /// The name of a record is invalid.
    #[error("witness record name {0:?} must be 1 to {NAME_BYTES_MAX} characters of 0-9, a-z and -")]
    Name(String),
    /// The value has this many bytes, which exceeds the limit.
    #[error("a witness record of {0} bytes exceeds the limit of {VALUE_BYTES_MAX}")]
    TooLarge(usize),
    /// The store is unreachable or failed the request. A write may still take effect.
    #[error("witness {url}: {reason}")]
    Request {
        /// The URL of the store.
        url: String,
        /// The cause.
        reason: String,
    },
    /// The store does not implement compare-and-swap correctly.
    #[error(
        "{url} cannot be a witness: it {violation}; use a store that enforces conditional writes, \
         or `etcd witness`"
    )]
    Unsuitable {
        /// The URL of the store.
        url: String,
        /// The incorrect behavior.
        violation: &'static str,
    },
}
