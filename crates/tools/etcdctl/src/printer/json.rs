//! Builds JSON that matches Go's encoding of etcd's structs.
//!
//! - Fields appear in struct order. Zero and empty fields are omitted.
//! - Bytes are base64 strings. Integers are JSON numbers, however large.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quoin_api::etcdserverpb::ResponseHeader;
use quoin_api::mvccpb::KeyValue;
use quoin_gocompat::json_string;

/// A JSON object under construction.
pub(crate) struct JsonObjectBuilder(String);

impl JsonObjectBuilder {
    pub(crate) fn new() -> Self {
        Self("{".to_owned())
    }

    /// Starts an object with the header's fields at the top level, as Go encodes the client structs
    /// that embed the header.
    pub(crate) fn with_header_fields(header: Option<&ResponseHeader>) -> Self {
        let header = header.copied().unwrap_or_default();
        Self::new()
            .number("cluster_id", header.cluster_id)
            .number("member_id", header.member_id)
            .number("revision", header.revision)
            .number("raft_term", header.raft_term)
    }

    /// Adds a field whose value is already encoded as JSON.
    pub(crate) fn with(mut self, name: &str, json: &str) -> Self {
        if self.0.len() > 1 {
            self.0.push(',');
        }
        self.0.push_str(&format!("\"{name}\":{json}"));
        self
    }

    pub(crate) fn with_some(self, name: &str, json: Option<String>) -> Self {
        match json {
            Some(json) => self.with(name, &json),
            None => self,
        }
    }

    pub(crate) fn header(self, header: Option<&ResponseHeader>) -> Self {
        let json = header.map(|_| Self::with_header_fields(header).end());
        self.with_some("header", json)
    }

    pub(crate) fn number(self, name: &str, number: impl Into<i128>) -> Self {
        let number: i128 = number.into();
        self.with_some(name, (number != 0).then(|| number.to_string()))
    }

    pub(crate) fn bool(self, name: &str, value: bool) -> Self {
        self.with_some(name, value.then(|| "true".to_owned()))
    }

    pub(crate) fn text(self, name: &str, text: &str) -> Self {
        self.with_some(name, (!text.is_empty()).then(|| json_string(text.as_bytes())))
    }

    pub(crate) fn bytes(self, name: &str, bytes: &[u8]) -> Self {
        self.with_some(name, (!bytes.is_empty()).then(|| base64(bytes)))
    }

    pub(crate) fn list(self, name: &str, items: Vec<String>) -> Self {
        self.with_some(name, (!items.is_empty()).then(|| array(&items)))
    }

    pub(crate) fn texts(self, name: &str, texts: &[String]) -> Self {
        self.list(name, texts.iter().map(|text| json_string(text.as_bytes())).collect())
    }

    pub(crate) fn end(mut self) -> String {
        self.0.push('}');
        self.0
    }
}

pub(crate) fn base64(bytes: &[u8]) -> String {
    format!("\"{}\"", STANDARD.encode(bytes))
}

pub(crate) fn array(items: &[String]) -> String {
    format!("[{}]", items.join(","))
}

/// Encodes a JSON array, or `null` if `items` is empty, as Go does for a nil slice.
pub(super) fn array_or_null(items: Vec<String>) -> String {
    if items.is_empty() { "null".to_owned() } else { array(&items) }
}

pub(crate) fn pair(pair: &KeyValue) -> String {
    JsonObjectBuilder::new()
        .bytes("key", &pair.key)
        .number("create_revision", pair.create_revision)
        .number("mod_revision", pair.mod_revision)
        .number("version", pair.version)
        .bytes("value", &pair.value)
        .number("lease", pair.lease)
        .end()
}

pub(super) fn pairs(pairs: &[KeyValue]) -> Vec<String> {
    pairs.iter().map(pair).collect()
}
