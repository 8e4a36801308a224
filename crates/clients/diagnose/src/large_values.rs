//! Tracks the largest values seen in a scan of the keyspace.

use serde::{Serialize, Serializer};

use crate::shell::shell_quote;

/// The size at which a value counts as large. The default request size limit is 1.5 MiB.
const LARGE_BYTES: u64 = 500_000;
/// The number of large values kept for the report.
const LARGEST_MAX: usize = 5;

/// Size statistics of the values examined.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ValueStats {
    /// The number of values examined.
    pub count: u64,
    /// The number of values that are large.
    pub large: u64,
    /// The largest of the large values, in descending order of size.
    pub largest: Vec<LargeValue>,
}

/// The key and size of a large value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LargeValue {
    /// The value's key.
    #[serde(serialize_with = "shown")]
    pub key: Vec<u8>,
    /// The value's size in bytes.
    pub bytes: u64,
}

impl ValueStats {
    /// Records that the value of `key` has a size of `bytes`.
    pub fn add(&mut self, key: &[u8], bytes: usize) {
        self.count += 1;
        let bytes = bytes as u64;
        if bytes < LARGE_BYTES {
            return;
        }
        self.large += 1;
        let position = self.largest.partition_point(|other| other.bytes >= bytes);
        if position < LARGEST_MAX {
            self.largest.insert(position, LargeValue { key: key.to_vec(), bytes });
            self.largest.truncate(LARGEST_MAX);
        }
    }
}

fn shown<S: Serializer>(key: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&shell_quote(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_values_are_kept() {
        let mut values = ValueStats::default();
        for size in [3, 499_999, 500_000, 700_000, 600_000, 900_000, 800_000, 650_000] {
            values.add(size.to_string().as_bytes(), size);
        }
        assert_eq!((values.count, values.large), (8, 6));
        let sizes: Vec<u64> = values.largest.iter().map(|value| value.bytes).collect();
        assert_eq!(sizes, [900_000, 800_000, 700_000, 650_000, 600_000]);
    }
}
