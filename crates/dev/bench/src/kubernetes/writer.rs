//! The open-loop writer: sends pod and lease transactions on a fixed schedule.
//!
//! Latency counts from the scheduled time, so a stall delays every write that was due during it.
//! This includes up to a millisecond in the client, which is the resolution of its poll timeout.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quoin_api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
};

use super::population::{ObjectIndex, ObjectWrite, Population};
use crate::Error;
use crate::channel::{ChannelSet, ClientTarget, response};
use crate::http2::connection::CompletedCall;
use crate::report::Latencies;
use crate::workload::RequestMode;

/// Watch delay is measured for revisions that are multiples of this.
pub(super) const SAMPLE_INTERVAL: i64 = 16;
/// Further writes wait in the client. etcd rejects proposals once 5,000 wait to be applied.
const MAX_IN_FLIGHT: usize = 4000;
const TICK: Duration = Duration::from_millis(1);
/// Timeout for the writes that are in flight when the run stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The rates and connections of the writer.
#[derive(Clone, Copy, Debug)]
pub struct WriteOptions {
    /// Pod writes per second.
    pub pod_rate: u64,
    /// Lease updates per second.
    pub lease_rate: u64,
    /// Number of connections.
    pub connections: usize,
}

/// The result of the writes.
#[derive(Debug, Default)]
pub(super) struct WriteResults {
    pub(super) pods: Latencies,
    pub(super) leases: Latencies,
    pub(super) all: Latencies,
    /// Writes that failed, timed out or lost their compare.
    pub(super) failed: u64,
    /// Writes that were due but still waited in the client when the run stopped.
    pub(super) unsent: u64,
    /// The size of the keys and values that were written.
    pub(super) bytes: u64,
    pub(super) elapsed: Duration,
    /// The scheduled time of each sampled revision.
    pub(super) scheduled: HashMap<i64, Instant>,
}

struct PendingWrite {
    object: ObjectIndex,
    scheduled: Instant,
    old_revision: i64,
    is_delete: bool,
    bytes: usize,
}

/// Sends the writes and records their results.
pub(super) struct OpenLoopWriter<'a, 'b> {
    options: WriteOptions,
    population: &'a mut Population<'b>,
    channels: ChannelSet,
    /// Keyed by connection and stream.
    in_flight: HashMap<(usize, u32), PendingWrite>,
    sent_pods: u64,
    sent_leases: u64,
    results: WriteResults,
}

impl<'a, 'b> OpenLoopWriter<'a, 'b> {
    pub(super) fn open(
        target: &ClientTarget,
        options: WriteOptions,
        population: &'a mut Population<'b>,
    ) -> Result<Self, Error> {
        let channels =
            ChannelSet::open(target, RequestMode::Txn.path(), options.connections, true)?;
        let (in_flight, results) = (HashMap::new(), WriteResults::default());
        Ok(Self { options, population, channels, in_flight, sent_pods: 0, sent_leases: 0, results })
    }

    /// Writes until `stop` is set, then waits for the writes in flight.
    pub(super) fn run(mut self, stop: &AtomicBool) -> Result<WriteResults, Error> {
        let start = Instant::now();
        let mut turn = 0;
        loop {
            turn = (turn + 1) % self.options.connections;
            let is_last = stop.load(Ordering::Relaxed);
            self.results.unsent = self.send_due(start, turn);
            if is_last {
                break;
            }
            self.exchange()?;
        }

        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while !self.in_flight.is_empty() && Instant::now() < deadline {
            self.exchange()?;
        }
        self.results.elapsed = start.elapsed();

        for (_, write) in self.in_flight.drain() {
            self.results.failed += 1;
            self.population.complete(write.object, write.old_revision);
        }
        Ok(self.results)
    }

    /// Starts the writes that are due, oldest first. Returns the number that must wait.
    fn send_due(&mut self, start: Instant, channel: usize) -> u64 {
        let now_us = start.elapsed().as_micros() as u64;
        let WriteOptions { pod_rate, lease_rate, .. } = self.options;
        let due_us = |sent: u64, rate| ((sent + 1) * 1_000_000).checked_div(rate);

        while self.in_flight.len() < MAX_IN_FLIGHT && self.channels.can_start(channel) {
            let pod_us = due_us(self.sent_pods, pod_rate).unwrap_or(u64::MAX);
            let lease_us = due_us(self.sent_leases, lease_rate).unwrap_or(u64::MAX);
            let at_us = pod_us.min(lease_us);
            if at_us > now_us {
                return 0;
            }

            let (write, sent) = if at_us == pod_us {
                (self.population.next_pod_write(at_us), &mut self.sent_pods)
            } else {
                (self.population.next_lease_write(at_us), &mut self.sent_leases)
            };
            let Some(write) = write else { break };
            *sent += 1;

            let pending = PendingWrite {
                object: write.object,
                scheduled: start + Duration::from_micros(at_us),
                old_revision: write.revision,
                is_delete: write.value.is_none(),
                bytes: write.key.len() + write.value.as_ref().map_or(0, Vec::len),
            };
            let stream = self.channels.start(channel, &transaction(write));
            self.in_flight.insert((channel, stream), pending);
        }

        let due = now_us * (pod_rate + lease_rate) / 1_000_000;
        due.saturating_sub(self.sent_pods + self.sent_leases)
    }

    fn exchange(&mut self) -> Result<(), Error> {
        self.channels.wait(TICK)?;
        let mut completions = Vec::new();
        for channel in 0..self.options.connections {
            self.channels.receive(channel, &mut completions, &mut |_| {})?;
            let now = Instant::now();
            completions.drain(..).for_each(|call| self.complete(channel, call, now));
        }
        Ok(())
    }

    fn complete(&mut self, channel: usize, call: CompletedCall, now: Instant) {
        let write = self.in_flight.remove(&(channel, call.stream)).expect("the call was started");
        let results = &mut self.results;
        let revision = match response::<TxnResponse>(call) {
            Ok(response) if response.succeeded => response.header.unwrap_or_default().revision,
            failure => {
                results.failed += 1;
                let revision = failure.map_or(write.old_revision, |it| current_revision(&it));
                return self.population.complete(write.object, revision);
            }
        };
        let is_pod = matches!(write.object, ObjectIndex::Pod(_));
        let kind = if is_pod { &mut results.pods } else { &mut results.leases };
        kind.record(now - write.scheduled);
        results.all.record(now - write.scheduled);
        results.bytes += write.bytes as u64;
        if revision % SAMPLE_INTERVAL == 0 {
            results.scheduled.insert(revision, write.scheduled);
        }
        self.population.complete(write.object, if write.is_delete { 0 } else { revision });
    }
}

/// Builds the API server's transaction: compare the revision, then write, or else read.
fn transaction(write: ObjectWrite) -> TxnRequest {
    let key = Bytes::from(write.key);
    let compare = Compare {
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(write.revision)),
        ..Compare::default()
    };
    let read = Request::RequestRange(RangeRequest { key: key.clone(), ..Default::default() });
    let change = match write.value {
        Some(value) => {
            Request::RequestPut(PutRequest { key, value: value.into(), ..Default::default() })
        }
        None => Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() }),
    };
    let only = |request| vec![RequestOp { request: Some(request) }];
    TxnRequest { compare: vec![compare], success: only(change), failure: only(read) }
}

/// Returns the modification revision that a failed compare read, or zero if the key is absent.
fn current_revision(response: &TxnResponse) -> i64 {
    match response.responses.first().and_then(|first| first.response.as_ref()) {
        Some(Response::ResponseRange(range)) => range.kvs.first().map_or(0, |kv| kv.mod_revision),
        _ => 0,
    }
}
