//! Values that are too large for a store of this kind.

use serde::{Serialize, Serializer};

use crate::shell::word;

/// From how many bytes on a value is large: a request may have 1.5 MiB.
const LARGE_BYTES: u64 = 500_000;
/// Large values that are remembered.
const REMEMBERED_MAX: usize = 5;

/// The values that were looked at.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Values {
    /// How many.
    pub count: u64,
    /// How many of them are large.
    pub large: u64,
    /// The largest of those, the largest first.
    pub largest: Vec<LargeValue>,
}

/// A large value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LargeValue {
    /// Its key.
    #[serde(serialize_with = "shown")]
    pub key: Vec<u8>,
    /// Its length.
    pub bytes: u64,
}

impl Values {
    /// Looks at a value.
    pub fn add(&mut self, key: &[u8], bytes: usize) {
        self.count += 1;
        let bytes = bytes as u64;
        if bytes < LARGE_BYTES {
            return;
        }
        self.large += 1;
        let place = self.largest.partition_point(|other| other.bytes >= bytes);
        if place < REMEMBERED_MAX {
            self.largest.insert(place, LargeValue { key: key.to_vec(), bytes });
            self.largest.truncate(REMEMBERED_MAX);
        }
    }
}

fn shown<S: Serializer>(key: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&word(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_are_remembered() {
        let mut values = Values::default();
        for size in [3, 499_999, 500_000, 700_000, 600_000, 900_000, 800_000, 650_000] {
            values.add(size.to_string().as_bytes(), size);
        }
        assert_eq!((values.count, values.large), (8, 6));
        let sizes: Vec<u64> = values.largest.iter().map(|value| value.bytes).collect();
        assert_eq!(sizes, [900_000, 800_000, 700_000, 650_000, 600_000]);
    }
}
