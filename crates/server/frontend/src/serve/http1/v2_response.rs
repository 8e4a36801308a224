//! Writes a v2 key response directly, without building a header map.
//!
//! Invariant: the output is identical to that of the general path
//! (`quoin_http_codec::http1::ResponseHead`).

use std::io::Write as _;

use quoin_api_v2::V2KeyResponse;

/// The CORS headers sent when all origins are allowed.
const CORS_HEADERS: &str = "Access-Control-Allow-Methods: POST, GET, OPTIONS, PUT, DELETE\r\n\
                       Access-Control-Allow-Origin: *\r\n\
                       Access-Control-Allow-Headers: accept, content-type, authorization\r\n";

/// Appends the response to `out`. `date` is the value of the `Date` header.
pub(super) fn write(
    response: &V2KeyResponse,
    cluster_id: u64,
    date: &str,
    allows_all_origins: bool,
    keeps_alive: bool,
    out: &mut Vec<u8>,
) {
    let V2KeyResponse { status, etcd_index, raft_index, raft_term, body } = response;
    let reason = status.canonical_reason().unwrap_or_default();
    let status = status.as_u16();
    let length = body.len();
    let cors = if allows_all_origins { CORS_HEADERS } else { "" };
    let head = write!(
        out,
        "HTTP/1.1 {status} {reason}\r\nContent-Type: application/json\r\n\
         X-Etcd-Index: {etcd_index}\r\nX-Raft-Index: {raft_index}\r\nX-Raft-Term: {raft_term}\r\n\
         X-Etcd-Cluster-Id: {cluster_id:x}\r\n{cors}Date: {date}\r\n"
    );
    if !keeps_alive {
        out.extend_from_slice(b"Connection: close\r\n");
    }

    let body_head = if response.has_content_length() {
        write!(out, "Content-Length: {length}\r\n\r\n")
    } else {
        write!(out, "Transfer-Encoding: chunked\r\n\r\n{length:x}\r\n")
    };
    head.and(body_head).expect("writing to a Vec cannot fail");

    out.extend_from_slice(body);
    if !response.has_content_length() {
        out.extend_from_slice(b"\r\n0\r\n\r\n");
    }
}
