//! The limits of a record, and the HTTP API of `etcd witness`.
//!
//! | request | responses |
//! |---|---|
//! | `GET /v1/records/<name>` | 200 with `ETag`; 404 |
//! | `PUT` with `If-Match: <ETag>` or `If-None-Match: *` | 204 with `ETag`; 412; 413; 507 if full |
//! | `PUT` without a condition | 428 |
//! | `DELETE`, optionally with a condition | 204, also if the record is missing; 412 |
//! | `GET /health` | 200 |
//!
//! Only responses about a record have the [`WITNESS_HEADER`], so a client can distinguish them from
//! the responses of another web server or a proxy.

use http::HeaderName;

/// Maximum size of a record's value.
pub const VALUE_BYTES_MAX: usize = 4096;
pub(crate) const NAME_BYTES_MAX: usize = 64;

pub(crate) const RECORDS_PATH: &str = "/v1/records/";
pub(crate) const WITNESS_HEADER: HeaderName = HeaderName::from_static("x-quoin-witness");

/// Returns whether `name` is a valid record name. Such a name is safe in URLs and file names.
pub(crate) fn is_name(name: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'z' | b'-');
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}
