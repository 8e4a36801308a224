//! Streams a snapshot from a server and verifies its trailing SHA-256 checksum.
//!
//! Invariants:
//! - A snapshot is complete only if its checksum is present and correct. Otherwise the stream fails
//!   after the last byte.
//! - Only one message is held in memory at a time; flow control holds back the rest.

use std::fmt;

use aws_lc_rs::digest::{self, SHA256};
use bytes::Bytes;
use http::uri::PathAndQuery;
use prost::Message as _;
use quoin_api::BytesCodec;
use quoin_api::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use quoin_api::rpc::Rpc;
use tokio::time::{Instant, timeout_at};
use tonic::Streaming;

use crate::call::decode;
use crate::{Client, Error};

/// The length of the SHA-256 checksum, in bytes.
const CHECKSUM: usize = 32;
/// The size of a database file is a multiple of this sector size, so the remainder of the
/// snapshot's length shows whether a checksum follows.
const SECTOR: u64 = 512;

/// A snapshot that is being received.
#[derive(Debug)]
pub struct Snapshot {
    stream: Streaming<Bytes>,
    /// The first message, read early to learn the version and size.
    first: Option<SnapshotResponse>,
    version: String,
    announced_bytes: u64,
    check: ChecksumVerifier,
    deadline: Instant,
}

impl Client {
    /// Starts streaming a snapshot from a server. Does not retry.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        let deadline = self.deadline();
        let open = async {
            self.renew_token(deadline).await?;
            let connection = self.pool.next().await;
            let request = self.request(SnapshotRequest {}.encode_to_vec().into(), deadline)?;
            let path = PathAndQuery::from_static(Rpc::Snapshot.path());
            let stream = self.grpc(connection).server_streaming(request, path, BytesCodec).await?;
            let mut stream = stream.into_inner();

            let first = stream.message().await?.map(decode::<SnapshotResponse>).transpose()?;
            let version = first.as_ref().map_or_else(String::new, |first| first.version.clone());
            let announced_bytes = first
                .as_ref()
                .map_or(0, |first| first.remaining_bytes.saturating_add(first.blob.len() as u64));
            Ok(Snapshot {
                stream,
                first,
                version,
                announced_bytes,
                check: ChecksumVerifier::new(),
                deadline,
            })
        };

        match timeout_at(deadline, open).await {
            Ok(opened) => opened,
            Err(_) => Err(self.deadline_error()),
        }
    }
}

impl Snapshot {
    /// Returns the storage version that the server reported, or an empty string.
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Returns the snapshot size that the server reported, excluding the checksum.
    pub fn announced_bytes(&self) -> u64 {
        self.announced_bytes
    }

    /// Returns the next chunk of the snapshot, including the checksum bytes. Returns `None` once
    /// the snapshot is complete and verified.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let message = match self.first.take() {
            Some(first) => Some(first),
            None => match timeout_at(self.deadline, self.stream.message()).await {
                Ok(message) => message?.map(decode).transpose()?,
                Err(_) => return Err(Error::Deadline { unreachable: None }),
            },
        };
        match message {
            Some(message) => {
                self.check.add(&message.blob);
                Ok(Some(message.blob))
            }
            None => self.check.finish().map(|()| None),
        }
    }
}

/// A streaming checksum verifier. It keeps the last 32 bytes out of the hash, because they may be
/// the checksum.
struct ChecksumVerifier {
    hash: digest::Context,
    end: Vec<u8>,
    bytes: u64,
}

impl fmt::Debug for ChecksumVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChecksumVerifier").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl ChecksumVerifier {
    fn new() -> Self {
        Self { hash: digest::Context::new(&SHA256), end: Vec::new(), bytes: 0 }
    }

    fn add(&mut self, bytes: &[u8]) {
        self.bytes = self.bytes.saturating_add(bytes.len() as u64);
        let (body, tail) = bytes.split_at(bytes.len().saturating_sub(CHECKSUM));
        if !body.is_empty() {
            self.hash.update(&self.end);
            self.hash.update(body);
            self.end.clear();
        }
        self.end.extend_from_slice(tail);
        let before = self.end.len().saturating_sub(CHECKSUM);
        self.hash.update(&self.end[..before]);
        self.end.drain(..before);
    }

    fn finish(&self) -> Result<(), Error> {
        if self.bytes % SECTOR != CHECKSUM as u64 {
            return Err(Error::ChecksumMissing { bytes: self.bytes });
        }
        if self.hash.clone().finish().as_ref() != self.end {
            return Err(Error::ChecksumMismatch);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(chunks: &[&[u8]], expected: Result<(), Error>) {
        let mut check = ChecksumVerifier::new();
        chunks.iter().for_each(|chunk| check.add(chunk));
        assert_eq!(check.finish(), expected);
    }

    #[test]
    fn checksum_may_span_chunks() {
        let pages = vec![7; 1024];
        let sum = digest::digest(&SHA256, &pages).as_ref().to_vec();
        for cut in [0, 1, 31, 32] {
            check(&[&pages, &sum[..cut], &sum[cut..]], Ok(()));
        }
        let whole = [pages.as_slice(), &sum].concat();
        check(&[&whole], Ok(()));
        check(&whole.chunks(5).collect::<Vec<_>>(), Ok(()));
    }

    #[test]
    fn truncation_and_corruption_are_detected() {
        let pages = vec![7; 1024];
        let sum = digest::digest(&SHA256, &pages).as_ref().to_vec();
        check(&[&pages], Err(Error::ChecksumMissing { bytes: 1024 }));
        check(&[&pages, &sum[..31]], Err(Error::ChecksumMissing { bytes: 1055 }));
        check(&[], Err(Error::ChecksumMissing { bytes: 0 }));
        check(&[&pages[512..], &sum], Err(Error::ChecksumMismatch));
        check(&[&pages, &[0; 32]], Err(Error::ChecksumMismatch));
    }
}
