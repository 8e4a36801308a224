//! The API servers' watchers. Each has its own connection and asks for previous values.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use prost::Message;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

use super::lists::prefix_end;
use super::writer::SAMPLE_INTERVAL;
use crate::Error;
use crate::channel::{ChannelSet, ClientTarget, IDLE_WAIT};
use crate::http2::connection::MESSAGE_PREFIX;

const METHOD: &str = "/etcdserverpb.Watch/Watch";
/// Pause between reads. It batches system calls, and adds up to this much to the measured delay.
const READ_PAUSE: Duration = Duration::from_millis(1);
/// After the writes, the watchers stop once no event has arrived for this long.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// Timeout for creating the watchers, and for their backlog after the writes.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Statistics of the events that the watchers received.
#[derive(Debug, Default)]
pub(super) struct WatchResults {
    pub(super) events: u64,
    /// Watchers that the server canceled or whose stream it closed.
    pub(super) canceled: u64,
    /// The arrival of each sampled revision at each watcher.
    pub(super) arrivals: Vec<(i64, Instant)>,
    created: usize,
}

/// Watch streams that one thread reads.
pub(super) struct WatcherSet {
    channels: ChannelSet,
    /// The incomplete message of each stream.
    inputs: Vec<BytesMut>,
    results: WatchResults,
}

impl WatcherSet {
    /// Creates one watcher per prefix and waits for the confirmations.
    pub(super) fn open(target: &ClientTarget, prefixes: &[String]) -> Result<Self, Error> {
        let mut channels = ChannelSet::open(target, METHOD, prefixes.len(), false)?;
        for (index, prefix) in prefixes.iter().enumerate() {
            let (key, range_end) = (prefix.clone().into(), prefix_end(prefix));
            let create = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
            let request_union = Some(RequestUnion::CreateRequest(create));
            channels.start(index, &WatchRequest { request_union });
        }
        let inputs = vec![BytesMut::new(); prefixes.len()];
        let mut set = Self { channels, inputs, results: WatchResults::default() };
        let deadline = Instant::now() + TIMEOUT;
        while set.results.created < prefixes.len() {
            if Instant::now() > deadline || set.results.canceled > 0 {
                return Err(Error::Server("failed to create the watchers".to_owned()));
            }
            set.exchange()?;
        }
        Ok(set)
    }

    /// Reads events until `stop` is set and the streams are quiet.
    pub(super) fn run(mut self, stop: &AtomicBool) -> Result<WatchResults, Error> {
        while !stop.load(Ordering::Relaxed) {
            self.exchange()?;
        }
        let (deadline, mut last_event_at) = (Instant::now() + TIMEOUT, Instant::now());
        while last_event_at.elapsed() < QUIET_TIME && Instant::now() < deadline {
            let before = self.results.events;
            self.exchange()?;
            if self.results.events > before {
                last_event_at = Instant::now();
            }
        }
        Ok(self.results)
    }

    fn exchange(&mut self) -> Result<(), Error> {
        std::thread::sleep(READ_PAUSE);
        self.channels.wait(IDLE_WAIT)?;
        let mut closed = Vec::new();
        for (index, input) in self.inputs.iter_mut().enumerate() {
            self.channels.receive(index, &mut closed, &mut |data| input.extend_from_slice(data))?;
            self.results.consume(input, Instant::now())?;
        }
        self.results.canceled += closed.len() as u64;
        Ok(())
    }
}

impl WatchResults {
    /// Removes the complete messages from `input` and records their events.
    fn consume(&mut self, input: &mut BytesMut, now: Instant) -> Result<(), Error> {
        while let Some([_, length @ ..]) = input.first_chunk::<MESSAGE_PREFIX>() {
            let length = u32::from_be_bytes(*length) as usize;
            if input.len() < MESSAGE_PREFIX + length {
                break;
            }
            input.advance(MESSAGE_PREFIX);
            let response = WatchResponse::decode(input.split_to(length).freeze())
                .map_err(|error| Error::Server(format!("{METHOD}: {error}")))?;
            self.created += usize::from(response.created);
            self.canceled += u64::from(response.canceled);
            self.events += response.events.len() as u64;
            let pairs = response.events.iter().filter_map(|event| event.kv.as_ref());
            let sampled = pairs.filter(|kv| kv.mod_revision % SAMPLE_INTERVAL == 0);
            self.arrivals.extend(sampled.map(|kv| (kv.mod_revision, now)));
        }
        Ok(())
    }
}
