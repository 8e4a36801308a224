//! Audit records for v2 requests. A record has the method and path but not the query or body, which
//! may contain values and passwords.

use std::net::SocketAddr;

use http::{Method, Response, StatusCode};
use quoin_audit::AuditRecord;
pub(crate) use quoin_runtime::audit::{track, update};
use tonic::body::Body;

use crate::respond::ETCD_INDEX;

/// Starts the audit record of a request. Returns `None` if auditing is off.
pub(crate) fn begin(
    method: &Method,
    path: &[u8],
    remote: Option<SocketAddr>,
) -> Option<AuditRecord> {
    let mut record = quoin_audit::begin("V2", remote)?;
    record.text("method", method.as_str()).text("path", path);
    Some(record)
}

/// Completes a record with the response's status and `X-Etcd-Index`.
pub(crate) fn end_with(record: AuditRecord, response: &Response<Body>) {
    let index = response.headers().get(ETCD_INDEX);
    let index = index.and_then(|index| index.to_str().ok()?.parse().ok());
    end(record, response.status(), index.unwrap_or(0));
}

pub(crate) fn end(mut record: AuditRecord, status: StatusCode, index: u64) {
    record.number("index", index.cast_signed());
    record.end(if status.is_success() { "OK" } else { status.as_str() });
}
