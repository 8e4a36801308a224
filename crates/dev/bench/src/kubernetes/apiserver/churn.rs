//! Sends pod writes and lease renewals to the API server on a fixed schedule.
//!
//! Each kind has a pool of blocking clients, and a free client takes the next scheduled time.
//! Latency counts from that time, so the load is open-loop even when all clients are busy.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use super::launch::KubeApiServer;
use super::{ApiServerOptions, requests};
use crate::Error;
use crate::figures::Figures;
use crate::http2::connection::CallStatus;
use crate::kubernetes::population::{ObjectWrite, Population};
use crate::report::Latencies;
use crate::rest::RestClient;

const CLIENTS_PER_KIND: usize = 16;
/// Time after the end of the schedule in which overdue writes are still sent.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The schedule and the state that the clients share.
pub(super) struct Churn<'a> {
    options: &'a ApiServerOptions,
    start: Instant,
    is_aborted: AtomicBool,
    population: Mutex<Population<'a>>,
    results: Mutex<ChurnResults>,
}

/// The results of the writes that were due after the warm-up.
#[derive(Debug, Default)]
pub(super) struct ChurnResults {
    pods: Latencies,
    leases: Latencies,
    all: Latencies,
    failed: u64,
    /// Writes whose object was still busy, or that were overdue after the drain.
    unsent: u64,
}

#[derive(Clone, Copy)]
enum ChurnKind {
    Pod,
    Lease,
}

impl<'a> Churn<'a> {
    pub(super) fn new(options: &'a ApiServerOptions, population: Population<'a>) -> Self {
        Self {
            options,
            start: Instant::now(),
            is_aborted: AtomicBool::new(false),
            population: Mutex::new(population),
            results: Mutex::default(),
        }
    }

    /// Sends the warm-up and the measured load, and runs `meanwhile` on the calling thread.
    pub(super) fn run(
        &self,
        api: &KubeApiServer,
        meanwhile: impl FnOnce() -> Result<(), Error>,
    ) -> Result<ChurnResults, Error> {
        let pools = [ChurnKind::Pod, ChurnKind::Lease].map(|kind| (kind, AtomicU32::new(0)));
        thread::scope(|scope| {
            for (kind, taken) in &pools {
                for _ in 0..CLIENTS_PER_KIND {
                    let client = api.client();
                    scope.spawn(move || self.follow_schedule(client, *kind, taken));
                }
            }
            meanwhile().inspect_err(|_| self.is_aborted.store(true, Ordering::Relaxed))
        })?;
        Ok(std::mem::take(&mut lock(&self.results)))
    }

    fn follow_schedule(&self, mut client: RestClient, kind: ChurnKind, taken: &AtomicU32) {
        let end = self.options.warm_up + self.options.duration;
        let interval = match kind {
            ChurnKind::Pod => Duration::from_secs(1) / self.options.pod_rate,
            ChurnKind::Lease => self.options.renew_interval / self.options.counts.nodes,
        };

        while !self.is_aborted.load(Ordering::Relaxed) {
            // Real clients are not synchronized. Without jitter, the two schedules would coincide
            // and their writes would share syncs.
            let slot = taken.fetch_add(1, Ordering::Relaxed);
            let jitter = fastrand::Rng::with_seed(u64::from(slot) * 2 + kind as u64).f64();
            let due = interval * slot + interval.mul_f64(jitter);
            if due >= end {
                return;
            }
            thread::sleep(due.saturating_sub(self.start.elapsed()));

            let due_us = due.as_micros() as u64;
            let write = match kind {
                _ if self.start.elapsed() > end + DRAIN_TIMEOUT => None,
                ChurnKind::Pod => lock(&self.population).next_pod_write(due_us),
                ChurnKind::Lease => lock(&self.population).next_lease_write(due_us),
            };
            let outcome = write.map(|write| self.send(&mut client, &write));

            if due >= self.options.warm_up {
                let latency = self.start.elapsed().saturating_sub(due);
                lock(&self.results).record(kind, outcome, latency);
            }
        }
    }

    fn send(&self, client: &mut RestClient, write: &ObjectWrite) -> Result<(), Error> {
        let response = client.call(&requests::change(write));
        let revision = match &response {
            Ok(_) if write.value.is_none() => Some(0),
            Ok(body) => requests::revision(body),
            // A failed write may have been applied.
            Err(_) => match client.exchange(&requests::read(write)) {
                Ok((CallStatus::Ok, body)) => requests::revision(&body),
                Ok((CallStatus::Http(404), _)) => Some(0),
                Ok(_) | Err(_) => None,
            },
        };
        lock(&self.population).complete(write.object, revision.unwrap_or(write.revision));
        response.map(drop)
    }
}

impl ChurnResults {
    pub(super) fn report(&self, duration: Duration, figures: &mut Figures) {
        figures.add("API pod writes/s", self.pods.count() as f64 / duration.as_secs_f64());
        figures.add("API lease renewals/s", self.leases.count() as f64 / duration.as_secs_f64());
        figures.add("API p50, ms", self.all.quantile_ms(500));
        figures.add("API p99, ms", self.all.quantile_ms(990));
        figures.add("API pod write p99, ms", self.pods.quantile_ms(990));
        figures.add("API lease renewal p99, ms", self.leases.quantile_ms(990));
        figures.add("failed requests", self.failed as f64);
        figures.add("requests due but not sent", self.unsent as f64);
    }

    fn record(&mut self, kind: ChurnKind, outcome: Option<Result<(), Error>>, latency: Duration) {
        match outcome {
            None => self.unsent += 1,
            Some(Err(error)) => {
                if self.failed == 0 {
                    eprintln!("first failed request: {error}");
                }
                self.failed += 1;
            }
            Some(Ok(())) => {
                self.all.record(latency);
                match kind {
                    ChurnKind::Pod => self.pods.record(latency),
                    ChurnKind::Lease => self.leases.record(latency),
                }
            }
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no client panics while it holds the lock")
}
