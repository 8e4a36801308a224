//! Logs slow reads, with etcd's message and fields.
//!
//! Slow writes are logged where entries are applied, because they are applied in batches.

use std::fmt::Write as _;
use std::time::Duration;

use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{RangeRequest, TxnRequest};
use quoin_log::{self as log, LogRecord, record};

use super::encoded::KvResponse;

/// The maximum number of key bytes in a log line. A key can be as long as a whole request.
const KEY_BYTES_SHOWN: usize = 256;
/// The maximum number of operations per transaction branch in a log line.
pub(super) const OPERATIONS_SHOWN: usize = 16;

/// The duration of a slow read and the threshold that it exceeded.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlowRead {
    pub(super) took: Duration,
    pub(super) expected: Duration,
}

impl SlowRead {
    /// Logs a slow range, with a summary of its response or its error.
    pub(super) fn log_range(self, request: &RangeRequest, result: Result<&KvResponse, &str>) {
        let mut text = String::new();
        range_text(&mut text, request);
        let response = result.map(|result| {
            let keys: usize = result.range_lengths().into_iter().flatten().sum();
            format!("range_response_count:{keys} size:{}", result.encoded_len())
        });
        log::write(&self.record(text, response));
    }

    /// Logs a slow read-only transaction.
    pub(super) fn log_txn(self, request: &TxnRequest, response: Result<&KvResponse, &str>) {
        let mut text = format!("compare_count:{} ", request.compare.len());
        operations(&mut text, "success", request.success.iter().map(|it| &it.request));
        operations(&mut text, "failure", request.failure.iter().map(|it| &it.request));

        let response = response.map(|response| {
            let lengths = response.range_lengths().into_iter().take(OPERATIONS_SHOWN);
            let counts = lengths.map(|length| match length {
                Some(keys) => format!("range_response_count:{keys}"),
                None => "range_response:nil".to_owned(),
            });
            let counts: Vec<String> = counts.collect();
            format!("responses:<{}> size:{}", counts.join(" "), response.encoded_len())
        });
        log::write(&self.record(text, response));
    }

    fn record(self, request: String, response: Result<String, &str>) -> LogRecord {
        let record = record!(
            Warn, "apply request took too long",
            "took" => self.took,
            "expected-duration" => self.expected,
            "prefix" => "read-only range ",
            "request" => request,
        );
        match response {
            Ok(response) => record.with("response", response),
            Err(error) => record.with("response", "").with("error", error.to_owned()),
        }
    }
}

/// Appends the first range requests of the transaction branch `name`, in protobuf text format.
fn operations<'a>(
    text: &mut String,
    name: &str,
    requests: impl Iterator<Item = &'a Option<Request>>,
) {
    for request in requests.take(OPERATIONS_SHOWN) {
        if let Some(Request::RequestRange(range)) = request {
            text.push_str(name);
            text.push_str(":<request_range:<");
            range_text(text, range);
            text.push_str("> > ");
        }
    }
}

/// Appends a range request in protobuf text format: the fields that are set, in field order.
/// Keys are cut after [`KEY_BYTES_SHOWN`] bytes.
pub(super) fn range_text(text: &mut String, request: &RangeRequest) {
    bytes_text(text, "key", &request.key);
    bytes_text(text, "range_end", &request.range_end);

    let mut put = |name: &str, value: &dyn std::fmt::Display| {
        write!(text, "{name}:{value} ").expect("writing to a string cannot fail");
    };
    if request.limit != 0 {
        put("limit", &request.limit);
    }
    if request.revision != 0 {
        put("revision", &request.revision);
    }
    if request.sort_order != 0 {
        put("sort_order", &request.sort_order().as_str_name());
    }
    if request.sort_target != 0 {
        put("sort_target", &request.sort_target().as_str_name());
    }

    let flags = [
        ("serializable", request.serializable),
        ("keys_only", request.keys_only),
        ("count_only", request.count_only),
    ];
    for (name, is_set) in flags {
        if is_set {
            put(name, &is_set);
        }
    }

    let revisions = [
        ("min_mod_revision", request.min_mod_revision),
        ("max_mod_revision", request.max_mod_revision),
        ("min_create_revision", request.min_create_revision),
        ("max_create_revision", request.max_create_revision),
    ];
    for (name, revision) in revisions {
        if revision != 0 {
            put(name, &revision);
        }
    }
}

/// Appends a bytes field in protobuf text format, truncated to `KEY_BYTES_SHOWN`.
pub(super) fn bytes_text(text: &mut String, name: &str, bytes: &[u8]) {
    if bytes.is_empty() {
        return;
    }

    text.push_str(name);
    text.push_str(":\"");
    for &byte in bytes.iter().take(KEY_BYTES_SHOWN) {
        match byte {
            b'"' => text.push_str("\\\""),
            b'\\' => text.push_str("\\\\"),
            b'\n' => text.push_str("\\n"),
            b'\r' => text.push_str("\\r"),
            b'\t' => text.push_str("\\t"),
            b' '..=b'~' => text.push(char::from(byte)),
            other => write!(text, "\\{other:03o}").expect("writing to a string cannot fail"),
        }
    }
    text.push_str(if bytes.len() > KEY_BYTES_SHOWN { "...\" " } else { "\" " });
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn range_request_is_formatted_as_in_etcd() {
        let request = RangeRequest {
            key: Bytes::from_static(b"a\"\x01\xff"),
            range_end: Bytes::from_static(b"b"),
            limit: 5,
            sort_order: 2,
            sort_target: 3,
            serializable: true,
            max_mod_revision: 7,
            ..RangeRequest::default()
        };
        let mut text = String::new();
        range_text(&mut text, &request);
        let expected = "key:\"a\\\"\\001\\377\" range_end:\"b\" limit:5 sort_order:DESCEND \
                        sort_target:MOD serializable:true max_mod_revision:7 ";
        assert_eq!(text, expected);
    }

    #[test]
    fn long_key_is_truncated() {
        let mut text = String::new();
        bytes_text(&mut text, "key", &[b'x'; 1000]);
        assert_eq!(text.len(), "key:\"...\" ".len() + KEY_BYTES_SHOWN);
    }

    #[test]
    fn failed_read_is_logged_with_etcd_fields() {
        let slow = SlowRead { took: Duration::from_secs(1), expected: Duration::from_millis(100) };
        let record = slow.record("key:\"a\" ".to_owned(), Err("no"));
        let keys: Vec<&str> = record.fields.iter().map(|(key, _)| *key).collect();
        let expected = ["took", "expected-duration", "prefix", "request", "response", "error"];
        assert_eq!(keys, expected);
    }
}
