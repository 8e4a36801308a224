//! Computes member IDs and cluster IDs exactly as etcd does.

use sha1::{Digest, Sha1};

/// Computes a member ID: the first 8 bytes of the SHA-1 of the sorted peer URLs, the initial
/// cluster token and `unix_seconds`. A member that is added at runtime uses the time instead of a
/// token.
pub fn member_id(peer_urls: &[String], token: &str, unix_seconds: Option<i64>) -> u64 {
    let mut urls: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    // Each member computes the others' IDs from its own configuration, where the URL order may
    // differ.
    urls.sort_unstable();

    let mut hash = Sha1::new();
    for url in urls {
        hash.update(url);
    }
    hash.update(token);
    // Removed IDs are never reused, so a member re-added at the same URLs needs a new ID.
    if let Some(seconds) = unix_seconds {
        hash.update(seconds.to_string());
    }
    first_bytes(hash)
}

/// Computes the ID of a cluster from the IDs of its initial members.
pub fn cluster_id(member_ids: &[u64]) -> u64 {
    let mut ids = member_ids.to_vec();
    ids.sort_unstable();

    let mut hash = Sha1::new();
    for id in ids {
        hash.update(id.to_be_bytes());
    }
    first_bytes(hash)
}

/// Returns the first 8 bytes of the digest as a big-endian number, which is how etcd derives IDs.
pub(crate) fn first_bytes(hash: Sha1) -> u64 {
    let digest = hash.finalize();
    let first = digest.first_chunk().expect("a digest has twenty bytes");
    u64::from_be_bytes(*first)
}
