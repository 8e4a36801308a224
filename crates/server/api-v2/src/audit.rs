//! What the audit log says of a request: its method and path, but neither query nor body, where
//! values and passwords are.

use std::net::SocketAddr;

use http::{Method, Response, StatusCode};
use quoin_audit::Record;
pub(crate) use quoin_runtime::audit::{track, update};
use tonic::body::Body;

use crate::answer::ETCD_INDEX;

/// Begins the record of a request, if there is an audit log.
pub(crate) fn begin(method: &Method, path: &[u8], remote: Option<SocketAddr>) -> Option<Record> {
    let mut record = quoin_audit::begin("V2", remote)?;
    record.text("method", method.as_str()).text("path", path);
    Some(record)
}

/// Ends a record with what the head of the response says.
pub(crate) fn end_with(record: Record, response: &Response<Body>) {
    let index = response.headers().get(ETCD_INDEX);
    let index = index.and_then(|index| index.to_str().ok()?.parse().ok());
    end(record, response.status(), index.unwrap_or(0));
}

pub(crate) fn end(mut record: Record, status: StatusCode, index: u64) {
    record.number("index", index.cast_signed());
    record.end(if status.is_success() { "OK" } else { status.as_str() });
}
