//! Reads and writes with plain keys and values instead of request messages.
//!
//! See `scan`, `transaction` and `changes` for the other methods of [`Kv`].

use bytes::Bytes;
use quoin_api::etcdserverpb as pb;
use quoin_api::keys::{prefix_end, prefix_range};
use quoin_api::mvccpb::KeyValue;

use crate::{Client, Error};

/// The key space of a cluster. Clones share the connections.
///
/// Keys and values are anything byte-like, such as `&str`, `String`, `&[u8]` or `Vec<u8>`. Reads
/// are linearizable.
///
/// A write that may have committed is never sent again. If a write times out, loses its connection
/// or has its future dropped, it may still take effect.
#[derive(Clone, Debug)]
pub struct Kv {
    pub(crate) client: Client,
}

impl Client {
    /// Returns the key space, for reads, writes, transactions and watches.
    pub fn kv(&self) -> Kv {
        Kv { client: self.waiting_for_leader() }
    }
}

impl Kv {
    /// Returns a key with its value and revisions, or `None` if it does not exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        Ok(self.client.range(get_request(key)).await?.kvs.pop())
    }

    /// Stores a value, and returns the revision of the write. Detaches the key from any lease.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64, Error> {
        self.put_with_lease(key, value, 0).await
    }

    /// Like [`Self::put`], but the key is deleted when `lease` expires or is revoked. See
    /// [`Session::lease`](crate::Session::lease).
    pub async fn put_with_lease(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: i64,
    ) -> Result<i64, Error> {
        Ok(revision(self.client.put(put_request(key, value, lease)).await?.header))
    }

    /// Deletes a key, and returns whether it existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        Ok(self.client.delete_range(delete_request(key)).await?.deleted > 0)
    }

    /// Deletes all keys with `prefix` in one revision, and returns their number. An empty prefix is
    /// an error, so that an unset variable cannot delete every key.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<i64, Error> {
        Ok(self.client.delete_range(delete_prefix_request(prefix)).await?.deleted)
    }
}

pub(crate) fn get_request(key: impl AsRef<[u8]>) -> pb::RangeRequest {
    pb::RangeRequest { key: copy(key), ..Default::default() }
}

pub(crate) fn get_prefix_request(prefix: impl AsRef<[u8]>) -> pb::RangeRequest {
    let (key, range_end) = prefix_range(prefix.as_ref());
    pb::RangeRequest { key, range_end, ..Default::default() }
}

pub(crate) fn put_request(
    key: impl AsRef<[u8]>,
    value: impl AsRef<[u8]>,
    lease: i64,
) -> pb::PutRequest {
    pb::PutRequest { key: copy(key), value: copy(value), lease, ..Default::default() }
}

pub(crate) fn delete_request(key: impl AsRef<[u8]>) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: copy(key), ..Default::default() }
}

/// An empty prefix stays an empty key, which the server rejects.
pub(crate) fn delete_prefix_request(prefix: impl AsRef<[u8]>) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { range_end: prefix_end(prefix.as_ref()), ..delete_request(prefix) }
}

pub(crate) fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

pub(crate) fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
