//! The two inputs of `checker`: the operations that clients observed, and the store's own history.
//!
//! Every value is written by at most one operation, so a value in the store identifies its writer.

use std::collections::BTreeMap;
use std::time::Duration;

use quoin_api::etcdserverpb::{RangeRequest, WatchCreateRequest};
use quoin_api::mvccpb::KeyValue;
use quoin_api::mvccpb::event::EventType;

use crate::blocking::all_keys;
use crate::rpc::{self, Kv};
use crate::watch::{WatchStream, watch_request};

/// Approximate number of past revisions to cross-check with a range read.
const SAMPLES: i64 = 200;
/// Timeout for each response from a member.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Selects all keys when used as both key and range end.
const ALL: &[u8] = b"\0";

/// Nanoseconds since the start of the run, on a clock shared by all clients.
pub type Nanos = u64;

/// One client request and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// Index of the client.
    pub client: usize,
    /// The request.
    pub call: Call,
    /// When the request was sent.
    pub called_at: Nanos,
    /// The response, if any.
    pub outcome: Outcome,
}

/// A request in the workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Writes a value.
    Put {
        /// The key.
        key: String,
        /// The value, which no other operation writes.
        value: String,
    },
    /// A linearizable read.
    Get {
        /// The key.
        key: String,
    },
    /// Deletes a key.
    Delete {
        /// The key.
        key: String,
    },
    /// A transaction that writes both keys if the mod revision of `key` equals `modified`, and
    /// otherwise reads `key`.
    Swap {
        /// The key that is compared and written.
        key: String,
        /// The second key, written with the same value.
        twin: String,
        /// The expected mod revision of `key`; 0 means that the key does not exist.
        modified: i64,
        /// The value, which no other operation writes.
        value: String,
    },
}

/// The result of an operation, as its client observed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// An error or a timeout. The operation may have taken effect, or may still do so.
    Unknown,
    /// A successful response.
    Done {
        /// When the response arrived.
        returned_at: Nanos,
        /// The revision in the response header.
        revision: i64,
        /// The operation's result.
        seen: Seen,
    },
}

/// The operation-specific part of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    /// The operation wrote or deleted.
    Changed,
    /// The operation changed nothing and observed this state of the key.
    Found(Option<Entry>),
}

/// The value and metadata of a key at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The value.
    pub value: String,
    /// The create revision.
    pub created: i64,
    /// The mod revision.
    pub modified: i64,
    /// Number of writes since the key was created.
    pub version: i64,
}

impl From<&KeyValue> for Entry {
    fn from(kv: &KeyValue) -> Self {
        Self {
            value: String::from_utf8_lossy(&kv.value).into_owned(),
            created: kv.create_revision,
            modified: kv.mod_revision,
            version: kv.version,
        }
    }
}

/// The keys that one revision changed, with their new state; `None` is a deletion.
pub type Change = BTreeMap<String, Option<Entry>>;

/// Every change since the first revision, as reported by the store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The change at revision `r` is at index `r - 1`.
    changes: Vec<Change>,
    /// The changes to each key, in revision order.
    timelines: BTreeMap<String, Vec<(i64, Option<Entry>)>>,
}

impl History {
    /// Builds a history in which `changes[r - 1]` is the change at revision `r`.
    pub fn new(changes: Vec<Change>) -> Self {
        let mut timelines: BTreeMap<String, Vec<(i64, Option<Entry>)>> = BTreeMap::new();
        for (revision, change) in (1..).zip(&changes) {
            for (key, entry) in change {
                timelines.entry(key.clone()).or_default().push((revision, entry.clone()));
            }
        }
        Self { changes, timelines }
    }

    /// Returns the last revision.
    pub fn last(&self) -> i64 {
        i64::try_from(self.changes.len()).unwrap_or(i64::MAX)
    }

    /// Iterates over the changes with their revisions, in order.
    pub fn changes(&self) -> impl Iterator<Item = (i64, &Change)> {
        (1..).zip(&self.changes)
    }

    /// Returns the change at `revision`, or `None` if the revision is out of range.
    pub fn change(&self, revision: i64) -> Option<&Change> {
        let position = usize::try_from(revision.checked_sub(1)?).ok()?;
        self.changes.get(position)
    }

    /// Returns the state of `key` at `revision`.
    pub fn entry(&self, key: &str, revision: i64) -> Option<&Entry> {
        let timeline = self.timelines.get(key)?;
        let count = timeline.partition_point(|(changed_at, _)| *changed_at <= revision);
        timeline[..count].last()?.1.as_ref()
    }

    /// Returns all keys that exist at `revision`.
    fn state(&self, revision: i64) -> BTreeMap<String, Entry> {
        let keys = self.timelines.keys();
        let entries = keys.map(|key| (key.clone(), self.entry(key, revision).cloned()));
        entries.filter_map(|(key, entry)| Some((key, entry?))).collect()
    }
}

/// Reads a member's history up to revision `last` by watching from revision 1, and cross-checks it
/// with range reads at sampled revisions.
///
/// # Errors
/// If the member does not respond, or the watch and the reads disagree.
pub async fn read_history(url: &str, last: i64) -> Result<History, String> {
    // A linearizable read ensures that the member has applied all committed writes.
    let mut kv = rpc::kv(rpc::channel(url, TIMEOUT));
    current_revision(&mut kv).await?;
    let history = History::new(watched(url, last).await?);
    let step = usize::try_from(last / SAMPLES + 1).unwrap_or(1);
    for revision in (1..=last).rev().step_by(step) {
        let (read, expected) = (read(&mut kv, revision).await?, history.state(revision));
        if read != expected {
            return Err(format!("revision {revision} is {read:?}, watched as {expected:?}"));
        }
    }
    Ok(history)
}

/// Returns the current revision, using a linearizable read.
///
/// # Errors
/// If the read fails.
pub async fn current_revision(kv: &mut Kv) -> Result<i64, String> {
    let answer = kv.range(RangeRequest { key: "k".into(), ..RangeRequest::default() }).await;
    let answer = answer.map_err(|status| format!("a read: {status}"))?.into_inner();
    Ok(answer.header.ok_or("response has no header")?.revision)
}

/// Collects the change at each revision up to `last` from a watch on all keys.
async fn watched(url: &str, last: i64) -> Result<Vec<Change>, String> {
    let length = usize::try_from(last).map_err(|_| format!("revision {last}"))?;
    let mut changes = vec![Change::new(); length];
    let all = WatchCreateRequest { range_end: ALL.into(), start_revision: 1, ..watch_request(ALL) };
    let opened = WatchStream::open(rpc::streams(url), all).await;
    let mut stream = opened.map_err(|status| format!("a watch: {status}"))?;
    // Revision 1 has no events, and a revision's events are never split across responses.
    let mut seen = 1;
    while seen < last {
        let response = stream.next(TIMEOUT).await.map_err(|status| format!("{status}"))?;
        let response = response.ok_or_else(|| format!("no events after revision {seen}"))?;
        if response.canceled {
            return Err(format!("the watch was canceled: {}", response.cancel_reason));
        }
        for event in response.events {
            let is_deletion = event.r#type() == EventType::Delete;
            let kv = event.kv.ok_or("an event without a key")?;
            let key = String::from_utf8_lossy(&kv.key).into_owned();
            if kv.mod_revision < seen {
                return Err(format!("revision {} comes after {seen}", kv.mod_revision));
            }
            seen = kv.mod_revision;
            let position = usize::try_from(seen - 1).map_err(|_| format!("revision {seen}"))?;
            // Ignore events after `last`.
            let Some(change) = changes.get_mut(position) else { break };
            if change.insert(key, (!is_deletion).then(|| Entry::from(&kv))).is_some() {
                return Err(format!("revision {seen} changes a key twice"));
            }
        }
    }
    Ok(changes)
}

/// Reads all keys at `revision`.
async fn read(kv: &mut Kv, revision: i64) -> Result<BTreeMap<String, Entry>, String> {
    let answer = kv.range(RangeRequest { revision, ..all_keys() }).await;
    let answer = answer.map_err(|status| format!("read at {revision}: {status}"))?.into_inner();
    let named = |kv: &KeyValue| (String::from_utf8_lossy(&kv.key).into_owned(), Entry::from(kv));
    Ok(answer.kvs.iter().map(named).collect())
}
