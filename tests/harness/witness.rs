//! A watch workload that resumes on another member after any failure. Each watcher must receive
//! every change exactly once and in order.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::WatchCreateRequest;
use quoin_api::mvccpb::event::EventType;

use crate::blocking::prefix_request;
use crate::history::{Entry, History};
use crate::load::{PREFIX, runtime};
use crate::rpc;
use crate::watch::{WatchStream, watch_request};

const WITNESSES: usize = 8;
/// A watcher switches to the next member when its stream is silent for this long.
const SILENCE: Duration = Duration::from_secs(4);
const PAUSE: Duration = Duration::from_millis(100);
/// Timeout for a watcher to receive the last change.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A key change as (revision, key, value); a `None` value is a deletion.
type Event = (i64, String, Option<String>);

/// Handle to the watchers, which run on their own thread.
#[derive(Debug)]
pub struct Witnesses {
    /// The revision after which the watchers stop; 0 while it is unknown.
    last: Arc<AtomicI64>,
    thread: JoinHandle<Vec<Result<Vec<Event>, String>>>,
}

impl Witnesses {
    /// Starts the watchers.
    pub fn start(endpoints: &[String]) -> Self {
        let (last, endpoints) = (Arc::new(AtomicI64::new(0)), endpoints.to_vec());
        let until = Arc::clone(&last);
        let thread = std::thread::spawn(move || {
            runtime().block_on(async {
                let watch = |number| watch(number, endpoints.clone(), Arc::clone(&until));
                let watchers: Vec<_> = (0..WITNESSES).map(|it| tokio::spawn(watch(it))).collect();
                let mut received = Vec::new();
                for watcher in watchers {
                    received.push(watcher.await.expect("a watcher does not panic"));
                }
                received
            })
        });
        Self { last, thread }
    }

    /// Waits until all watchers have received the last change, and checks their events against
    /// `history`. Returns the total number of events checked.
    ///
    /// # Errors
    /// If a watcher missed an event or received a wrong one.
    ///
    /// # Panics
    /// If a watcher panicked.
    pub fn judge(self, history: &History) -> Result<usize, String> {
        let expected = events(history);
        let last = expected.last().map_or(1, |(revision, ..)| *revision);
        self.last.store(last, Ordering::Release);
        let all = self.thread.join().expect("the watchers do not panic");
        for (number, received) in all.into_iter().enumerate() {
            let mut received = received.map_err(|text| format!("watcher {number}: {text}"))?;
            // Sort, because the order of events within a revision is unspecified.
            received.sort_unstable();
            let length = received.len().max(expected.len());
            let differ = (0..length).find(|&at| received.get(at) != expected.get(at));
            if let Some(at) = differ {
                let (heard, happened) = (received.get(at), expected.get(at));
                return Err(format!("watcher {number} received {heard:?}, expected {happened:?}"));
            }
        }
        Ok(expected.len() * WITNESSES)
    }
}

/// Returns the events that every watcher must receive.
fn events(history: &History) -> Vec<Event> {
    let mut events = Vec::new();
    for (revision, change) in history.changes() {
        let keys = change.iter().filter(|(key, _)| key.starts_with(PREFIX));
        let value = |entry: &Option<Entry>| entry.as_ref().map(|entry| entry.value.clone());
        events.extend(keys.map(|(key, entry)| (revision, key.clone(), value(entry))));
    }
    events
}

/// Collects all events up to revision `last`, moving to the next member whenever a stream fails.
async fn watch(
    number: usize,
    endpoints: Vec<String>,
    last: Arc<AtomicI64>,
) -> Result<Vec<Event>, String> {
    let mut received = Vec::new();
    let mut next = 2;
    let mut late = None;
    for attempt in number.. {
        let url = &endpoints[attempt % endpoints.len()];
        follow(url, &mut next, &last, &mut received).await?;
        let until = last.load(Ordering::Acquire);
        if until > 0 {
            if next > until {
                return Ok(received);
            }
            let since = late.get_or_insert_with(Instant::now);
            if since.elapsed() > TIMEOUT {
                return Err(format!("stuck at revision {next} of {until}"));
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    unreachable!("the loop is infinite")
}

/// Appends the events of one stream to `received`. A closed or silent stream is not an error, but
/// an out-of-order event is.
async fn follow(
    url: &str,
    next: &mut i64,
    last: &AtomicI64,
    received: &mut Vec<Event>,
) -> Result<(), String> {
    let range_end = prefix_request(PREFIX).range_end;
    let request = WatchCreateRequest { range_end, start_revision: *next, ..watch_request(PREFIX) };
    let opened = tokio::time::timeout(SILENCE, WatchStream::open(rpc::streams(url), request)).await;
    let Ok(Ok(mut stream)) = opened else { return Ok(()) };
    loop {
        let until = last.load(Ordering::Acquire);
        if until > 0 && *next > until {
            return Ok(());
        }
        let Ok(Some(response)) = stream.next(SILENCE).await else { return Ok(()) };
        if response.canceled {
            return Ok(());
        }
        for event in response.events {
            let is_deletion = event.r#type() == EventType::Delete;
            let kv = event.kv.ok_or("an event without a key")?;
            let (revision, key) = (kv.mod_revision, String::from_utf8_lossy(&kv.key).into_owned());
            if revision < *next {
                return Err(format!("received revision {revision}, expected at least {next}"));
            }
            let value = String::from_utf8_lossy(&kv.value).into_owned();
            let value = (!is_deletion).then_some(value);
            received.push((revision, key, value));
        }
        // A revision's events are never split across responses, so resume at the next revision.
        *next = received.last().map_or(*next, |(revision, ..)| revision + 1).max(*next);
    }
}
