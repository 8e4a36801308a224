//! HPACK header blocks for unary gRPC calls. All requests carry the same fields, and only the
//! status is read from responses.

use quoin_http_codec::ProtocolError;
use quoin_http_codec::hpack::{self, Decoder, FIRST_DYNAMIC, TABLE_BYTES};

/// Maximum number of cached response header blocks. A server sends only two or three distinct ones.
const MEMO_BLOCKS: usize = 8;
/// Maximum decoded size of a header block.
const MAX_HEADER_LIST: usize = 1 << 20;

/// The request fields after `:method` and `:scheme`, as (HPACK static table index, name). The final
/// `token` field is omitted for anonymous requests.
const FIELDS: [(usize, &str); 6] = [
    (4, ":path"),
    (1, ":authority"),
    (31, "content-type"),
    (0, "te"),
    (58, "user-agent"),
    (0, "token"),
];

/// Pre-encoded request header blocks for one method and authority.
#[derive(Debug)]
pub(super) struct RequestHeaders {
    /// The first block, which adds the fields to the server's dynamic table if that is large
    /// enough.
    first: Option<Vec<u8>>,
    later: Vec<u8>,
}

impl RequestHeaders {
    /// Encodes the blocks for a server whose HPACK dynamic table holds `table_bytes`.
    pub(super) fn new(authority: &str, path: &str, token: &str, table_bytes: u32) -> Self {
        let values = [path, authority, "application/grpc", "trailers", "quoin-bench", token];
        let count = if token.is_empty() { FIELDS.len() - 1 } else { FIELDS.len() };
        let fields = || FIELDS.iter().zip(values).take(count);

        // `:method: POST`, `:scheme: http`, both from the static table.
        let start = [0x83, 0x86];
        let mut first = Vec::from(start);
        let mut later = Vec::from(start);

        let needed: usize = fields().map(|((_, name), value)| name.len() + value.len() + 32).sum();
        if (table_bytes as usize) < needed.max(TABLE_BYTES) {
            // A table smaller than the default requires a size update in the first block. A size of
            // zero is always valid.
            let mut first = vec![0x20];
            for ((index, name), value) in fields() {
                hpack::write_literal(&mut later, false, *index, name, value);
            }
            first.extend_from_slice(&later);
            return Self { first: Some(first), later };
        }

        for (number, ((index, name), value)) in fields().enumerate() {
            hpack::write_literal(&mut first, true, *index, name, value);
            // The newest entry has the lowest index.
            let age = count - 1 - number;
            hpack::write_integer(&mut later, 0x80, 7, FIRST_DYNAMIC + age);
        }
        Self { first: Some(first), later }
    }

    /// Appends the next request's header block to `out`, using `frame` to frame it.
    pub(super) fn write_next(&mut self, out: &mut Vec<u8>, frame: impl Fn(&mut Vec<u8>, &[u8])) {
        match self.first.take() {
            Some(first) => frame(out, &first),
            None => frame(out, &self.later),
        }
    }
}

/// The response header fields that the load generator needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ParsedHeaders {
    /// The `grpc-status` field, if present and numeric.
    pub(super) grpc_status: Option<u32>,
}

/// Decodes response header blocks, caching repeated blocks by their bytes.
#[derive(Debug, Default)]
pub(super) struct ResponseHeaders {
    decoder: Decoder,
    /// Cached blocks that did not modify the dynamic table. Cleared whenever the table changes.
    memo: Vec<(Vec<u8>, ParsedHeaders)>,
}

impl ResponseHeaders {
    /// Decodes the connection's next header block. HPACK is stateful, so the caller must pass every
    /// block, including those of closed streams.
    pub(super) fn read(&mut self, block: &[u8]) -> Result<ParsedHeaders, ProtocolError> {
        if let Some((_, parsed)) = self.memo.iter().find(|(known, _)| known == block) {
            return Ok(*parsed);
        }
        let before = self.decoder.generation();
        let fields = self.decoder.decode(block, MAX_HEADER_LIST)?;
        let fields = fields.ok_or(ProtocolError("header list is too long"))?;
        let status = fields.iter().find(|(name, _)| name == "grpc-status");
        let grpc_status =
            status.and_then(|(_, value)| std::str::from_utf8(value).ok()?.parse().ok());
        let parsed = ParsedHeaders { grpc_status };
        if self.decoder.generation() != before {
            self.memo.clear();
        } else if self.memo.len() < MEMO_BLOCKS {
            self.memo.push((block.to_vec(), parsed));
        }
        Ok(parsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(headers: &mut RequestHeaders) -> Vec<u8> {
        let mut out = Vec::new();
        headers.write_next(&mut out, |out, block| out.extend_from_slice(block));
        out
    }

    /// Asserts that the first three blocks have the given lengths and decode to the same request.
    fn check_requests(table_bytes: u32, lengths: [usize; 3]) {
        let mut headers =
            RequestHeaders::new("127.0.0.1:2379", "/etcdserverpb.KV/Put", "", table_bytes);
        let mut server = Decoder::default();
        for length in lengths {
            let block = sent(&mut headers);
            let fields = server.decode(&block, usize::MAX).unwrap().unwrap();
            let names: Vec<&[u8]> = fields.iter().map(|(name, _)| &name[..]).collect();
            let expected: [&[u8]; 7] = [
                b":method",
                b":scheme",
                b":path",
                b":authority",
                b"content-type",
                b"te",
                b"user-agent",
            ];
            assert_eq!(names, expected);
            assert_eq!(fields[0].1, "POST");
            assert_eq!(fields[2].1, "/etcdserverpb.KV/Put");
            assert_eq!(fields[3].1, "127.0.0.1:2379");
            assert_eq!(fields[5].1, "trailers");
            assert_eq!(block.len(), length);
        }
    }

    #[test]
    fn repeated_requests_are_indexed() {
        check_requests(4096, [84, 7, 7]);
        check_requests(65_536, [84, 7, 7]);
    }

    #[test]
    fn zero_table_size_uses_literals() {
        check_requests(0, [87, 86, 86]);
    }

    fn block(indexed: bool, status: &str) -> Vec<u8> {
        let mut block = Vec::new();
        hpack::write_literal(&mut block, indexed, 0, "grpc-status", status);
        block
    }

    #[test]
    fn status_is_read_from_any_representation() {
        let mut headers = ResponseHeaders::default();
        for (status, expected) in [("0", Some(0)), ("14", Some(14)), ("x", None), ("", None)] {
            for indexed in [false, true, false] {
                let parsed = headers.read(&block(indexed, status)).unwrap();
                assert_eq!(parsed.grpc_status, expected, "{status:?}");
            }
        }
        assert_eq!(headers.read(&[0x88]).unwrap().grpc_status, None);
    }

    #[test]
    fn cache_is_cleared_when_dynamic_table_changes() {
        // The same one-byte reference into the dynamic table first means success and then failure.
        // A cache keyed only by bytes would count the failure as a success.
        let mut headers = ResponseHeaders::default();
        let newest = [0xbe];
        headers.read(&block(true, "0")).unwrap();
        for _ in 0..3 {
            assert_eq!(headers.read(&newest).unwrap().grpc_status, Some(0));
        }
        headers.read(&block(true, "8")).unwrap();
        for _ in 0..3 {
            assert_eq!(headers.read(&newest).unwrap().grpc_status, Some(8));
        }
    }

    #[test]
    fn cache_is_bounded() {
        let mut headers = ResponseHeaders::default();
        for status in 0..100 {
            let parsed = headers.read(&block(false, &status.to_string())).unwrap();
            assert_eq!(parsed.grpc_status, Some(status));
        }
        assert_eq!(headers.memo.len(), MEMO_BLOCKS);
    }
}
