//! The writes that clients sent, and the state that a member must therefore serve.
//!
//! A write without a response may commit at any later time, so its key is never written again and
//! may hold either the old or the new value.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use prost::bytes::Bytes;
use quoin_api::mvccpb::KeyValue;

use super::Verdict;

/// A put, or a delete if it has no value.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) key: Bytes,
    pub(crate) value: Option<Bytes>,
    /// The revision from the response, or `None` if the write was not acknowledged.
    pub(crate) revision: Option<i64>,
}

/// A granted lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lease {
    pub(crate) id: i64,
    /// The revision of the put that attached a key to it.
    pub(crate) revision: i64,
    /// The lease must not expire before this time.
    pub(crate) promised_until: Instant,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// All writes. Those to the same key are in revision order.
    pub(crate) writes: Vec<Write>,
    pub(crate) leases: Vec<Lease>,
}

impl History {
    /// Returns the highest acknowledged revision.
    pub(crate) fn revision(&self) -> i64 {
        self.writes.iter().filter_map(|write| write.revision).max().unwrap_or(0)
    }

    /// Returns the last write to each key that is known to exist.
    pub(crate) fn live(&self) -> Vec<Write> {
        let last: BTreeMap<_, _> = self.writes.iter().map(|write| (&write.key, write)).collect();
        let live = last.into_values().filter(|it| it.revision.is_some() && it.value.is_some());
        live.cloned().collect()
    }

    /// Drops the writes and leases that a restore to `revision` discards.
    pub(crate) fn truncate(&mut self, revision: i64) {
        self.writes.retain(|write| write.revision.is_none_or(|at| at <= revision));
        self.leases.retain(|lease| lease.revision <= revision);
    }

    /// Lets `key` hold any value that it ever had, or be absent. Used for keys that salvage reports
    /// as affected.
    pub(crate) fn mark_uncertain(&mut self, key: Bytes) {
        for write in self.writes.iter_mut().filter(|write| write.key == key) {
            write.revision = None;
        }
        self.writes.push(Write { key, value: None, revision: None });
    }

    /// Checks the keys that a member served against the history.
    pub(crate) fn verify(&self, served: &[KeyValue]) -> Verdict {
        let served: BTreeMap<&Bytes, &KeyValue> = served.iter().map(|kv| (&kv.key, kv)).collect();
        let written = self.writes.iter().map(|write| &write.key);
        let keys: BTreeSet<&Bytes> = written.chain(served.keys().copied()).collect();
        let wrong = keys.into_iter().filter_map(|key| self.mismatch(key, served.get(key).copied()));
        let wrong: Vec<String> = wrong.collect();
        if wrong.is_empty() {
            return Ok(());
        }
        Err(format!("{} keys are wrong: {}", wrong.len(), wrong[..wrong.len().min(4)].join("; ")))
    }

    fn mismatch(&self, key: &Bytes, served: Option<&KeyValue>) -> Option<String> {
        let writes = self.writes.iter().filter(|write| write.key == *key);
        let value = served.map(|kv| &kv.value);
        if writes.clone().any(|write| write.revision.is_none() && write.value.as_ref() == value) {
            return None;
        }
        let last = writes.filter_map(|it| Some((it.value.as_ref(), it.revision?))).next_back();
        let expected = last.and_then(|(value, revision)| Some((value?, revision)));
        let found = served.map(|kv| (&kv.value, kv.mod_revision));
        let show = |state: Option<(&Bytes, i64)>| match state {
            Some((value, at)) => format!("{:?} at {at}", value.slice(..value.len().min(20))),
            None => "absent".to_owned(),
        };
        (found != expected).then(|| format!("{key:?} is {}, not {}", show(found), show(expected)))
    }
}
