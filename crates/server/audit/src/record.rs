//! Builds the JSON of one audit record, field by field.
//!
//! This code runs for every request, so a typical record needs one allocation and no `std::fmt`.
//!
//! Invariant: for any client input, a record is one line of valid JSON of bounded length.

use std::fmt::NumBuffer;
use std::net::SocketAddr;
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quoin_gocompat::json_string;

use crate::queue::AuditQueue;

/// Keys and names are truncated to this length.
pub(crate) const TEXT_BYTES_MAX: usize = 1 << 10;
/// Record size at which lists stop accepting items. A request within the default size limit must
/// never reach it; otherwise a client could hide operations behind padding.
pub(crate) const RECORD_BYTES_MAX: usize = 16 << 20;
/// Maximum total size of the lists in the record of a rejected request. Larger lists are dropped.
const REJECTED_LIST_BYTES_MAX: usize = 4 << 10;
/// Record size beyond which text is base64-encoded if that is shorter than JSON escaping, which can
/// expand one byte to six.
const ESCAPED_BYTES_MAX: usize = 16 << 10;
/// Initial buffer capacity, enough for most records.
const INITIAL_CAPACITY: usize = 256;

/// The audit record of an in-flight request. Dropping it without calling [`AuditRecord::end`] means
/// that the client disconnected, and logs the result `Abandoned`.
#[derive(Clone, Debug)]
pub struct AuditRecord {
    queue: &'static AuditQueue,
    /// The JSON fields so far, each followed by a comma. Empty once the record is submitted.
    json: Vec<u8>,
    /// Byte range in `json` from the start of the first list to the end of the last.
    lists: Range<usize>,
    has_user: bool,
}

impl AuditRecord {
    pub(crate) fn begin(
        queue: &'static AuditQueue,
        operation: &str,
        remote: Option<SocketAddr>,
    ) -> Self {
        let json = Vec::with_capacity(INITIAL_CAPACITY);
        let mut record = Self { queue, json, lists: 0..0, has_user: false };
        record.text("op", operation);
        match remote {
            Some(SocketAddr::V4(address)) => {
                record.push("\"remote\":\"");
                for (octet, after) in address.ip().octets().into_iter().zip(*b"...:") {
                    record.push(octet.format_into(&mut NumBuffer::new()));
                    record.json.push(after);
                }
                record.push(address.port().format_into(&mut NumBuffer::new()));
                record.push("\",");
            }
            Some(SocketAddr::V6(address)) => {
                record.text("remote", address.to_string());
            }
            None => {}
        }
        record
    }

    /// Adds a string field, unless `text` is empty. Non-UTF-8 text is written as `NAME_base64`.
    /// Long text is truncated, and its full length is written as `NAME_length`.
    #[inline]
    pub fn text(&mut self, name: &'static str, text: impl AsRef<[u8]>) -> &mut Self {
        let text = text.as_ref();
        if text.is_empty() {
            return self;
        }
        // No short-circuiting, so that the compiler can vectorize the loop.
        let is_plain = |all: bool, byte: &u8| {
            all & (b' '..=b'~').contains(byte) & (*byte != b'"') & (*byte != b'\\')
        };
        if text.len() <= TEXT_BYTES_MAX && text.iter().fold(true, is_plain) {
            self.name(name);
            self.push("\"");
            self.json.extend_from_slice(text);
            self.push("\",");
        } else {
            self.text_slow_path(name, text);
        }
        self
    }

    fn text_slow_path(&mut self, name: &str, full_text: &[u8]) {
        let text = &full_text[..full_text.len().min(TEXT_BYTES_MAX)];
        let is_compact = |json: &String| {
            self.json.len() < ESCAPED_BYTES_MAX || json.len() <= text.len() * 4 / 3 + 8
        };
        if let Some(json) = str::from_utf8(text).ok().map(|_| json_string(text)).filter(is_compact)
        {
            self.field(name, &json);
        } else {
            self.field(&format!("{name}_base64"), &format!("\"{}\"", STANDARD.encode(text)));
        }
        if text.len() < full_text.len() {
            self.field(&format!("{name}_length"), &full_text.len().to_string());
        }
    }

    /// Adds the authenticated user, unless the name is empty or the record already has one.
    #[inline]
    pub fn user(&mut self, name: &str) -> &mut Self {
        if self.has_user {
            return self;
        }
        self.has_user = !name.is_empty();
        self.text("user", name)
    }

    /// Returns whether a user has been recorded.
    pub fn has_user(&self) -> bool {
        self.has_user
    }

    /// Adds an empty list. Use it when an empty list and an absent field have different meanings.
    pub fn empty_list(&mut self, name: &'static str) -> &mut Self {
        self.field(name, "[]");
        self
    }

    /// Adds a number, unless it is 0.
    #[inline]
    pub fn number(&mut self, name: &'static str, number: i64) -> &mut Self {
        if number != 0 {
            self.field(name, number.format_into(&mut NumBuffer::new()));
        }
        self
    }

    /// Adds a lease or member ID, unless it is 0. The ID is written as a hex string, as `etcdctl`
    /// prints it, because JSON parsers would round a 64-bit number.
    #[inline]
    pub fn id(&mut self, name: &'static str, id: u64) -> &mut Self {
        if id == 0 { self } else { self.text(name, format!("{id:x}")) }
    }

    /// Adds a boolean.
    pub fn flag(&mut self, name: &'static str, flag: bool) -> &mut Self {
        self.field(name, if flag { "true" } else { "false" });
        self
    }

    /// Adds a list of objects, unless it is empty. Once the record reaches its size limit, the
    /// remaining items are replaced by a single `omitted` count.
    pub fn list<T>(
        &mut self,
        name: &'static str,
        items: &[T],
        describe: impl Fn(&mut Self, &T),
    ) -> &mut Self {
        if items.is_empty() {
            return self;
        }
        let start = if self.lists.is_empty() { self.json.len() } else { self.lists.start };
        self.name(name);
        self.push("[");
        for (position, item) in items.iter().enumerate() {
            if self.json.len() >= RECORD_BYTES_MAX {
                self.push(&format!("{{\"omitted\":{}}}", items.len() - position));
                break;
            }
            self.push("{");
            describe(self, item);
            self.close("},");
        }
        self.close("],");
        self.lists = start..self.json.len();
        self
    }

    /// Drops long lists from the record of a request that had no effect. Any client can send such
    /// requests, and a few of them must not be able to rotate other records out of the log.
    pub fn drop_long_lists(&mut self) {
        if self.lists.len() > REJECTED_LIST_BYTES_MAX {
            self.json.drain(std::mem::take(&mut self.lists));
            self.flag("shortened", true);
        }
    }

    /// Adds the result and queues the record for writing.
    pub fn end(mut self, result: &str) {
        self.submit(result);
    }

    fn submit(&mut self, result: &str) {
        self.text("result", result).close("}\n");
        self.queue.push(&self.json);
        self.json.clear();
    }

    #[inline]
    fn field(&mut self, name: &str, json: &str) {
        self.name(name);
        self.push(json);
        self.push(",");
    }

    #[inline]
    fn name(&mut self, name: &str) {
        self.push("\"");
        self.push(name);
        self.push("\":");
    }

    fn close(&mut self, bracket: &str) {
        self.json.pop_if(|last| *last == b',');
        self.push(bracket);
    }

    #[inline]
    fn push(&mut self, json: &str) {
        self.json.extend_from_slice(json.as_bytes());
    }

    /// Drops the record without writing it.
    pub fn discard(mut self) {
        self.json.clear();
    }
}

impl Drop for AuditRecord {
    fn drop(&mut self) {
        if !self.json.is_empty() {
            // The request had no effect: only transactions have lists, and a proposed transaction
            // is always recorded with its outcome, even if the client disconnects.
            self.drop_long_lists();
            self.submit("Abandoned");
        }
    }
}
