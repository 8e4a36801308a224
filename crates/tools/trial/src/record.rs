//! The form in which the trial compares events and keys.

use std::collections::BTreeMap;
use std::fmt;

use quoin_api::mvccpb::KeyValue;
use quoin_gocompat::{format_id, quote};

use crate::verdict::Difference;

/// The number of differences to report. One wrong request can affect every key.
pub(crate) const DIFFERENCES_MAX: usize = 20;

/// The events of one revision.
#[derive(Debug)]
pub(crate) struct RevisionEvents {
    pub(crate) revision: i64,
    pub(crate) records: Vec<KeyRecord>,
    /// Set if the watch skips this revision and those before it.
    pub(crate) skip: Option<Skip>,
}

/// The reason why the trial lacks etcd's events of a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Skip {
    Compacted,
    Backlog,
    Omitted,
}

impl RevisionEvents {
    pub(crate) fn skipped(revision: i64, skip: Skip) -> Self {
        Self { revision, records: Vec::new(), skip: Some(skip) }
    }
}

impl Skip {
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::Compacted => "etcd compacted these revisions before it sent them",
            Self::Backlog => "these revisions were too far back to watch",
            Self::Omitted => "etcd's watch omitted these revisions, although etcd still has them",
        }
    }
}

/// A key's state or deletion. It holds a checksum instead of the value, so that a backlog is small.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyRecord {
    pub(crate) key: Vec<u8>,
    pub(crate) is_delete: bool,
    create_revision: i64,
    mod_revision: i64,
    version: i64,
    lease: i64,
    value_bytes: usize,
    value_checksum: u32,
}

impl KeyRecord {
    pub(crate) fn new(pair: &KeyValue, is_delete: bool) -> Self {
        Self {
            key: pair.key.to_vec(),
            is_delete,
            create_revision: pair.create_revision,
            mod_revision: pair.mod_revision,
            version: pair.version,
            lease: pair.lease,
            value_bytes: pair.value.len(),
            value_checksum: crc32c::crc32c(&pair.value),
        }
    }
}

/// Omits the checksum, which would reveal a short secret.
impl fmt::Display for KeyRecord {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { create_revision, mod_revision, version, value_bytes, .. } = self;
        if self.is_delete {
            return write!(out, "deleted at {mod_revision}");
        }

        write!(out, "{value_bytes} bytes, version {version}, ")?;
        write!(out, "created at {create_revision}, modified at {mod_revision}")?;
        if self.lease != 0 {
            write!(out, ", lease {}", format_id(self.lease))?;
        }
        Ok(())
    }
}

/// Returns the keys whose records differ, in the order of the lists. The result is empty only if
/// the lists are equal.
pub(crate) fn differences(
    kind: &'static str,
    revision: i64,
    etcd: &[KeyRecord],
    quoin: &[KeyRecord],
) -> Vec<Difference> {
    if etcd == quoin {
        return Vec::new();
    }

    // A transaction can change one key twice.
    let mut by_key: BTreeMap<&[u8], (usize, [Vec<&KeyRecord>; 2])> = BTreeMap::new();
    for (side, records) in [etcd, quoin].into_iter().enumerate() {
        for (position, record) in records.iter().enumerate() {
            let (_, sides) = by_key.entry(&record.key).or_insert((position, Default::default()));
            sides[side].push(record);
        }
    }
    let mut differing: Vec<_> = by_key.into_iter().collect();
    differing.retain(|(_, (_, [etcd, quoin]))| etcd != quoin);
    differing.sort_by_key(|(_, (position, _))| *position);

    if differing.is_empty() {
        let moved = etcd.iter().zip(quoin).find(|(etcd, quoin)| etcd != quoin);
        let (first, other) = moved.expect("the lists differ only in their order");
        let etcd = format!("before {}", quote(&other.key));
        let quoin = format!("after {}", quote(&other.key));
        return vec![Difference { kind, name: quote(&first.key), revision, etcd, quoin }];
    }

    let describe = |(key, (_, [etcd, quoin])): (&[u8], (usize, [Vec<&KeyRecord>; 2]))| {
        let etcd = list(&etcd);
        let quoin = list(&quoin);
        let quoin = if quoin == etcd { "the same, but another value".to_owned() } else { quoin };
        Difference { kind, name: quote(key), revision, etcd, quoin }
    };
    differing.into_iter().take(DIFFERENCES_MAX).map(describe).collect()
}

fn list(records: &[&KeyRecord]) -> String {
    if records.is_empty() {
        return "absent".to_owned();
    }
    records.iter().map(ToString::to_string).collect::<Vec<_>>().join("; then ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, value: &'static str) -> KeyRecord {
        KeyRecord::new(
            &KeyValue { key: key.into(), value: value.into(), ..KeyValue::default() },
            false,
        )
    }

    fn found(etcd: &[KeyRecord], quoin: &[KeyRecord]) -> Vec<String> {
        let all = differences("event", 7, etcd, quoin);
        all.iter().map(|it| format!("{}: {}", it.name, it.quoin)).collect()
    }

    #[test]
    fn only_the_differing_keys_are_named_in_their_order() {
        let etcd = [put("c", "1"), put("b", "secret"), put("a", "1")];
        assert_eq!(found(&etcd, &etcd), [""; 0]);

        let quoin = [put("c", "1"), put("b", "SECRET")];
        assert_eq!(found(&etcd, &quoin), ["\"b\": the same, but another value", "\"a\": absent"]);
    }

    #[test]
    fn another_order_is_a_difference() {
        let etcd = [put("a", "1"), put("b", "1")];
        let quoin = [put("b", "1"), put("a", "1")];
        assert_eq!(found(&etcd, &quoin), ["\"a\": after \"b\""]);
    }
}
