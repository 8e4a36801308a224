//! Records the events delivered to the watchers of one stream, for comparison between two servers.
//!
//! A server may batch events into responses as it likes, so only their order is compared. However,
//! a revision must not be split across responses unless the watcher enabled fragmentation.

use std::collections::BTreeMap;
use std::time::Duration;

use quoin_api::etcdserverpb::{WatchCreateRequest, WatchResponse};
use quoin_api::mvccpb::Event;
use tonic::transport::Channel;

use crate::watch::WatchStream;

/// Timeout for one response.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between progress requests while catching up.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// Number of consecutive progress requests without a reply after which `catch_up` stops.
const SILENT_REQUESTS_MAX: usize = 8;
/// Timeout for events that arrive after a premature progress notification.
const LATE: Duration = Duration::from_secs(10);

/// Everything that one watcher received.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WatcherRecord {
    /// The assigned watch ID; negative if the server rejected the watcher.
    pub watch_id: i64,
    /// The cancel reason and compact revision, if the watcher was canceled.
    pub canceled: Option<(String, i64)>,
    /// The events, in the order received.
    pub events: Vec<Event>,
}

/// A watch stream and the responses recorded for its watchers.
#[derive(Debug)]
pub struct Watching {
    stream: WatchStream,
    /// One record per watcher, in creation order.
    records: Vec<WatcherRecord>,
    /// Maps a watch ID to its index in `records`.
    positions: BTreeMap<i64, usize>,
    fragments: Vec<bool>,
}

impl Watching {
    /// Opens a stream and creates its first watcher, because etcd sends no response headers until
    /// it has a message to send.
    ///
    /// # Errors
    /// If the server does not respond.
    pub async fn open(channel: Channel, first: WatchCreateRequest) -> Result<Self, String> {
        let (records, positions, fragments) = (Vec::new(), BTreeMap::new(), vec![first.fragment]);
        let opened = tokio::time::timeout(TIMEOUT, WatchStream::open(channel, first));
        let opened = opened.await.map_err(|_| "the stream does not open".to_owned())?;
        let stream = opened.map_err(|status| status.to_string())?;
        let mut watching = Self { stream, records, positions, fragments };
        watching.await_created().await?;
        Ok(watching)
    }

    /// Creates a watcher and waits for the server's confirmation.
    ///
    /// # Errors
    /// If the server does not respond or violates the watch protocol.
    pub async fn create(&mut self, request: WatchCreateRequest) -> Result<(), String> {
        self.fragments.push(request.fragment);
        self.stream.create(request).await;
        self.await_created().await
    }

    /// Waits until the server has responded to every create request.
    async fn await_created(&mut self) -> Result<(), String> {
        while self.records.len() < self.fragments.len() {
            let response = self.next(TIMEOUT).await?.ok_or("no response")?;
            self.take(response)?;
        }
        Ok(())
    }

    /// Waits for a progress notification, which means that all watchers are current, or until the
    /// stream is quiet for a while. etcd never sends one on a stream where a compaction canceled a
    /// watcher.
    ///
    /// # Errors
    /// If the server violates the watch protocol.
    pub async fn catch_up(&mut self) -> Result<(), String> {
        for _ in 0..SILENT_REQUESTS_MAX {
            self.stream.request_progress().await;
            while let Some(response) = self.next(PROGRESS_INTERVAL).await? {
                if response.watch_id == -1 && !response.created {
                    return Ok(());
                }
                self.take(response)?;
            }
        }
        Ok(())
    }

    /// Waits until `received` events and cancellations have arrived, or the stream goes quiet.
    /// Older etcd versions report progress too early: before sending historical events, and before
    /// canceling a watcher whose start revision is compacted.
    ///
    /// # Errors
    /// If the server violates the watch protocol.
    pub async fn wait_for(&mut self, received: usize) -> Result<(), String> {
        while self.received() < received {
            let Some(response) = self.next(LATE).await? else { return Ok(()) };
            self.take(response)?;
        }
        Ok(())
    }

    /// Returns the number of events and cancellations received.
    pub fn received(&self) -> usize {
        self.count() + self.records.iter().filter(|records| records.canceled.is_some()).count()
    }

    /// Returns the number of events received.
    pub fn count(&self) -> usize {
        self.records.iter().map(|records| records.events.len()).sum()
    }

    /// Returns the record of each watcher, in creation order.
    pub fn records(&self) -> &[WatcherRecord] {
        &self.records
    }

    /// Returns the next response, or `None` on timeout. A closed stream is an error.
    async fn next(&mut self, within: Duration) -> Result<Option<WatchResponse>, String> {
        self.stream.next(within).await.map_err(|status| status.to_string())
    }

    fn take(&mut self, response: WatchResponse) -> Result<(), String> {
        if response.created {
            let watch_id = response.watch_id;
            if watch_id >= 0 && self.positions.insert(watch_id, self.records.len()).is_some() {
                return Err(format!("watch ID {watch_id} was assigned twice"));
            }
            let canceled = cancellation(&response);
            self.records.push(WatcherRecord { watch_id, canceled, events: response.events });
            return Ok(());
        }
        if response.watch_id == -1 && response.events.is_empty() {
            return Ok(());
        }
        let position = self.positions.get(&response.watch_id).copied();
        let position =
            position.ok_or_else(|| format!("response for an unknown watcher: {response:?}"))?;
        let records = &mut self.records[position];
        if let Some(canceled) = cancellation(&response)
            && records.canceled.replace(canceled).is_some()
        {
            return Err(format!("canceled twice: {response:?}"));
        }
        let revision = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        let joins = records.events.last().zip(response.events.first());
        let may_join = self.fragments[position];
        if joins.is_some_and(|(last, first)| {
            let (last, first) = (revision(last), revision(first));
            first < last || (first == last && !may_join)
        }) {
            return Err(format!("out of order or cut within a revision: {response:?}"));
        }
        records.events.extend(response.events);
        Ok(())
    }
}

fn cancellation(response: &WatchResponse) -> Option<(String, i64)> {
    response.canceled.then(|| (response.cancel_reason.clone(), response.compact_revision))
}

/// Checks that two servers sent the same events to their watchers. If `compacted` is set, `prev_kv`
/// may be missing on one side, because a compaction may have removed it before the event was sent.
///
/// # Errors
/// Describes the first watcher that differs.
pub fn compare(
    reference: &[WatcherRecord],
    subject: &[WatcherRecord],
    compacted: bool,
) -> Result<(), String> {
    if reference.len() != subject.len() {
        return Err(format!("{} watchers and {}", reference.len(), subject.len()));
    }
    for (position, (one, other)) in reference.iter().zip(subject).enumerate() {
        let pairs = one.events.iter().zip(&other.events);
        let first = pairs.clone().position(|(one, other)| !same(one, other, compacted));
        if let Some(first) = first {
            let (one, other) = (&one.events[first], &other.events[first]);
            return Err(format!("watcher {position}, event {first}: {one:?}\nsubject: {other:?}"));
        }
        let heads = |records: &WatcherRecord| {
            (records.watch_id, records.canceled.clone(), records.events.len())
        };
        let (one_head, other_head) = (heads(one), heads(other));
        if one_head != other_head {
            let longer = if one.events.len() > other.events.len() { one } else { other };
            let next = longer.events.get(pairs.len());
            return Err(format!(
                "watcher {position}: (ID, canceled, events) {one_head:?}, subject {other_head:?}, \
                 only one has {next:?}"
            ));
        }
    }
    Ok(())
}

fn same(one: &Event, other: &Event, compacted: bool) -> bool {
    let lacks = one.prev_kv.is_none() || other.prev_kv.is_none();
    let without = |event: &Event| Event { prev_kv: None, ..event.clone() };
    one == other || (compacted && lacks && without(one) == without(other))
}
