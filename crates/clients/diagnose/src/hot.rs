//! Finds the key prefix that receives most writes.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};

use crate::shell::shell_quote;

/// The writes seen during the observation period.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct WriteStats {
    /// The length of the observation period.
    pub seconds: f64,
    /// The number of key changes.
    pub count: u64,
    /// The prefix shared by at least half of the changes, if any.
    pub hot: Option<HotPrefix>,
}

/// A key prefix that receives at least half of all writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HotPrefix {
    /// The common prefix, or the whole key if a single key is hot.
    #[serde(serialize_with = "shown")]
    pub prefix: Vec<u8>,
    /// The number of changes to keys with this prefix.
    pub count: u64,
    /// The program that made most of the changes, if Kubernetes object metadata identifies it.
    pub writer: String,
    /// The client that made most of the changes, if a member knows it.
    pub client: String,
}

impl WriteStats {
    /// Finds the hot prefix, given the number of writes to each key.
    pub fn new(keys: &BTreeMap<Vec<u8>, u64>, seconds: f64) -> Self {
        let count = keys.values().sum();
        let (mut prefix, mut inside) = majority_prefix(keys, count);

        // Cut the prefix back to a separator. Keys in a directory may share leading letters by
        // chance, and the directory is more informative.
        let is_key = keys.get(&prefix).is_some_and(|writes| writes * 2 >= count);
        if !is_key && let Some(end) = prefix.iter().rposition(|byte| !byte.is_ascii_alphanumeric())
        {
            prefix.truncate(end + 1);
            let below = keys.range(prefix.clone()..);
            let below = below.take_while(|(key, _)| key.starts_with(&prefix));
            inside = below.map(|(_, writes)| writes).sum();
        }

        // A prefix made only of separators, such as `/`, identifies nothing.
        let is_meaningful = prefix.iter().any(u8::is_ascii_alphanumeric);
        let hot = HotPrefix { prefix, count: inside, writer: String::new(), client: String::new() };
        Self { seconds, count, hot: is_meaningful.then_some(hot) }
    }
}

fn shown<S: Serializer>(key: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&shell_quote(key))
}

/// Returns the longest prefix that covers at least half of all `count` writes, and its writes.
fn majority_prefix(keys: &BTreeMap<Vec<u8>, u64>, count: u64) -> (Vec<u8>, u64) {
    let mut prefix = Vec::new();
    let mut inside = count;

    // Extend the prefix one byte at a time.
    loop {
        let mut next: BTreeMap<u8, u64> = BTreeMap::new();
        for (key, writes) in keys.range(prefix.clone()..) {
            let Some(rest) = key.strip_prefix(prefix.as_slice()) else { break };
            if let Some(byte) = rest.first() {
                *next.entry(*byte).or_default() += writes;
            }
        }

        match next.into_iter().max_by_key(|(_, writes)| *writes) {
            Some((byte, writes)) if writes * 2 >= count && writes > 0 => {
                prefix.push(byte);
                inside = writes;
            }
            Some(_) | None => return (prefix, inside),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(keys: &[(&str, u64)], expected: Option<(&str, u64)>) {
        let keys = keys.iter().map(|(key, writes)| (key.as_bytes().to_vec(), *writes)).collect();
        let hot = WriteStats::new(&keys, 1.0).hot;
        let found = hot.map(|hot| (String::from_utf8(hot.prefix).unwrap(), hot.count));
        assert_eq!(found, expected.map(|(prefix, count)| (prefix.to_owned(), count)));
    }

    #[test]
    fn deepest_directory_with_half_of_the_writes_is_hot() {
        check(&[], None);
        check(&[("/a/b/1", 5), ("/a/b/2", 5), ("/a/c", 3), ("/d", 7)], Some(("/a/b/", 10)));
        check(&[("/a/1", 1), ("/b/1", 1), ("/c/1", 1)], None);
        check(&[("/a/node-1", 4), ("/a/node-2", 4), ("/a/x", 4)], Some(("/a/node-", 8)));
        check(&[("/a/pod1", 4), ("/a/pod2", 4), ("/a/x", 1)], Some(("/a/", 9)));
        check(&[("/a/lock", 9), ("/a/x", 1)], Some(("/a/lock", 9)));
        check(&[("k1", 1), ("k2", 1), ("k3", 1)], Some(("k", 3)));
    }
}
