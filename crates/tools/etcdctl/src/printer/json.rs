//! Builds JSON that matches Go's encoding of etcd's structs.
//!
//! - Fields appear in struct order. Zero and empty fields are omitted.
//! - Bytes are base64 strings. Integers are JSON numbers, however large.

use std::fmt::Write as _;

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
        self.start_field(name).push_str(json);
        self
    }

    /// Writes the name of a field, and returns the text to which its value must be added.
    fn start_field(&mut self, name: &str) -> &mut String {
        if !self.0.ends_with('{') {
            self.0.push(',');
        }
        self.0.extend(["\"", name, "\":"]);
        &mut self.0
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

    pub(crate) fn number(mut self, name: &str, number: impl Into<i128>) -> Self {
        let number: i128 = number.into();
        if number != 0 {
            write!(self.start_field(name), "{number}").expect("a string grows as needed");
        }
        self
    }

    pub(crate) fn bool(self, name: &str, value: bool) -> Self {
        self.with_some(name, value.then(|| "true".to_owned()))
    }

    pub(crate) fn text(self, name: &str, text: &str) -> Self {
        self.with_some(name, (!text.is_empty()).then(|| json_string(text.as_bytes())))
    }

    pub(crate) fn bytes(mut self, name: &str, bytes: &[u8]) -> Self {
        if !bytes.is_empty() {
            let json = self.start_field(name);
            json.push('"');
            STANDARD.encode_string(bytes, json);
            json.push('"');
        }
        self
    }

    /// Adds a list of key-value pairs. It can be very long, so each is written in place.
    pub(super) fn pairs(mut self, name: &str, pairs: &[KeyValue]) -> Self {
        let Some((first, rest)) = pairs.split_first() else { return self };
        self.start_field(name).push_str("[{");
        self = self.pair_fields(first);
        for pair in rest {
            self.0.push_str("},{");
            self = self.pair_fields(pair);
        }
        self.0.push_str("}]");
        self
    }

    fn pair_fields(self, pair: &KeyValue) -> Self {
        self.bytes("key", &pair.key)
            .number("create_revision", pair.create_revision)
            .number("mod_revision", pair.mod_revision)
            .number("version", pair.version)
            .bytes("value", &pair.value)
            .number("lease", pair.lease)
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
    JsonObjectBuilder::new().pair_fields(pair).end()
}
