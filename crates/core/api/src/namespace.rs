//! Key namespaces: a prefix that is added to the keys of requests and removed from responses.

use bytes::{Buf as _, Bytes};

use crate::etcdserverpb as pb;
use crate::etcdserverpb::request_op::Request;
use crate::etcdserverpb::response_op::Response;
use crate::keys::prefix_end;
use crate::mvccpb::{Event, KeyValue};

/// The range end that means "no upper bound".
const OPEN: &[u8] = b"\0";

/// A key prefix. An empty prefix disables namespacing.
#[derive(Clone, Debug, Default)]
pub struct Namespace(Bytes);

impl Namespace {
    /// Creates the namespace of the keys with `prefix`.
    pub fn new(prefix: String) -> Self {
        Self(prefix.into())
    }

    /// Returns the namespace of the keys with `prefix` inside this one.
    pub fn nested(&self, prefix: &[u8]) -> Self {
        Self(self.prefixed(prefix))
    }

    /// Returns whether the prefix is empty.
    pub fn is_none(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the prefix to a key range.
    pub fn add_prefix(&self, key: &mut Bytes, range_end: &mut Bytes) {
        if self.is_none() {
            return;
        }
        *key = self.prefixed(key);
        match &range_end[..] {
            [] => {}
            OPEN => *range_end = prefix_end(&self.0),
            _ => *range_end = self.prefixed(range_end),
        }
    }

    fn prefixed(&self, key: &[u8]) -> Bytes {
        [&self.0, key].concat().into()
    }

    /// Strips the prefix from a key. Returns false if the key is outside the namespace.
    pub fn strip_prefix(&self, key: &mut Bytes) -> bool {
        let has_prefix = key.starts_with(&self.0);
        if has_prefix {
            key.advance(self.0.len());
        }
        has_prefix
    }

    /// Strips the prefix from the key of each pair.
    pub fn strip_prefix_from_pairs<'a>(&self, pairs: impl IntoIterator<Item = &'a mut KeyValue>) {
        for pair in pairs {
            self.strip_prefix(&mut pair.key);
        }
    }

    /// Strips the prefix from the keys of a watch event.
    pub fn strip_prefix_from_event(&self, event: &mut Event) {
        self.strip_prefix_from_pairs(event.kv.iter_mut().chain(event.prev_kv.iter_mut()));
    }

    /// Adds the prefix to every key in a transaction.
    pub fn add_prefix_to_txn(&self, txn: &mut pb::TxnRequest) {
        for compare in &mut txn.compare {
            self.add_prefix(&mut compare.key, &mut compare.range_end);
        }
        for operation in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut operation.request {
                Some(Request::RequestRange(range)) => {
                    self.add_prefix(&mut range.key, &mut range.range_end);
                }
                Some(Request::RequestPut(put)) => self.add_prefix(&mut put.key, &mut Bytes::new()),
                Some(Request::RequestDeleteRange(delete)) => {
                    self.add_prefix(&mut delete.key, &mut delete.range_end);
                }
                Some(Request::RequestTxn(txn)) => self.add_prefix_to_txn(txn),
                None => {}
            }
        }
    }

    /// Strips the prefix from every key in a transaction response.
    pub fn strip_prefix_from_txn(&self, txn: &mut pb::TxnResponse) {
        for operation in &mut txn.responses {
            match &mut operation.response {
                Some(Response::ResponseRange(range)) => {
                    self.strip_prefix_from_pairs(&mut range.kvs)
                }
                Some(Response::ResponsePut(put)) => self.strip_prefix_from_pairs(&mut put.prev_kv),
                Some(Response::ResponseDeleteRange(delete)) => {
                    self.strip_prefix_from_pairs(&mut delete.prev_kvs);
                }
                Some(Response::ResponseTxn(txn)) => self.strip_prefix_from_txn(txn),
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_stay_inside_the_namespace() {
        for (prefix, key, end, entered_key, entered_end) in [
            ("", "a", "\0", "a", "\0"),
            ("p/", "a", "", "p/a", ""),
            ("p/", "a", "b", "p/a", "p/b"),
            ("p/", "\0", "\0", "p/\0", "p0"),
        ] {
            let (mut key, mut end) = (Bytes::from(key), Bytes::from(end));
            let namespace = Namespace::new(prefix.to_owned());
            namespace.add_prefix(&mut key, &mut end);
            assert_eq!((&key[..], &end[..]), (entered_key.as_bytes(), entered_end.as_bytes()));
            assert!(namespace.strip_prefix(&mut key));
            assert!(!key.starts_with(b"p/"));
            assert_eq!(namespace.strip_prefix(&mut Bytes::from("other")), prefix.is_empty());
        }
    }
}
