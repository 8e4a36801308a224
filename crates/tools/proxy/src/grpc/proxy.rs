//! The proxy as a value: what all connections share.

use std::sync::atomic::AtomicI64;
use std::sync::{Arc, Mutex, PoisonError};

use quoin_metrics::{Counter, Metrics, Page, process};

use crate::grpc::broadcasts::Broadcasts;
use crate::grpc::cache::Cache;
use crate::grpc::held::Held;
use crate::grpc::members::Members;
use crate::grpc::namespace::Namespace;
use crate::grpc::renewals::Renewals;
use crate::grpc::upstream::Upstream;

/// What all connections share.
#[derive(Debug)]
pub(crate) struct Proxy {
    pub(crate) upstream: Arc<Upstream>,
    pub(crate) namespace: Namespace,
    cache: Mutex<Cache>,
    pub(crate) held: Arc<Held>,
    pub(crate) members: Members,
    pub(crate) broadcasts: Arc<Broadcasts>,
    pub(crate) renewals: Renewals,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) counts: Counts,
    /// The newest revision that a client has seen; none if reads need no order.
    pub(crate) newest_revision: Option<AtomicI64>,
}

/// What the proxy counts beside its calls.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) cache_hits: Counter,
    pub(crate) cache_misses: Counter,
}

impl Proxy {
    /// A proxy for a cluster. Call it within a tokio runtime.
    pub(crate) fn new(
        upstream: Arc<Upstream>,
        namespace: Namespace,
        members: Members,
        orders_reads: bool,
    ) -> Self {
        let broadcasts = Broadcasts::new(Arc::clone(&upstream), namespace.clone());
        Self {
            renewals: Renewals::begin(Arc::clone(&upstream)),
            broadcasts: Arc::new(broadcasts),
            upstream,
            namespace,
            cache: Mutex::default(),
            held: Arc::default(),
            members,
            metrics: Arc::new(Metrics::new(false)),
            counts: Counts::default(),
            newest_revision: orders_reads.then(AtomicI64::default),
        }
    }

    pub(crate) fn with_cache<T>(&self, work: impl FnOnce(&mut Cache) -> T) -> T {
        // No code of the cache stops in the middle.
        work(&mut self.cache.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the page of its own metrics.
    pub(crate) fn page(&self) -> String {
        let mut page = Page::default();
        let counts = &self.counts;
        let keys = self.with_cache(|cache| cache.len());
        let mut gauge = |name, value: f64, help| page.gauge(name, value, help);
        gauge(
            "etcd_grpc_proxy_cache_hits_total",
            counts.cache_hits.load() as f64,
            "Reads that were answered without the cluster.",
        );
        gauge("etcd_grpc_proxy_cache_keys_total", keys as f64, "Responses to reads that are kept.");
        gauge(
            "etcd_grpc_proxy_cache_misses_total",
            counts.cache_misses.load() as f64,
            "Serializable reads that the cluster answered.",
        );
        gauge(
            "etcd_grpc_proxy_watchers_coalescing_total",
            self.broadcasts.shared() as f64,
            "Watches that share one of the cluster with another.",
        );
        page.counter(
            "etcd_grpc_proxy_events_coalescing_total",
            self.broadcasts.events_coalescing.load(),
            "Events that the cluster did not send once more.",
        );
        self.metrics.rpcs.write(&mut page);
        process::write(&mut page);
        page.finish()
    }
}
