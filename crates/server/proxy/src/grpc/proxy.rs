//! The proxy's shared state and its metrics.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use parking_lot::Mutex;
use quoin_api::namespace::Namespace;
use quoin_metrics::{Counter, Metrics, MetricsPage, process};

use crate::grpc::broadcasts::Broadcasts;
use crate::grpc::budget::RpcMemoryBudget;
use crate::grpc::cache::RangeCache;
use crate::grpc::members::ProxyMembers;
use crate::grpc::renewals::RenewalCoalescer;
use crate::grpc::upstream::UpstreamClient;

/// The state that all client connections share.
#[derive(Debug)]
pub(crate) struct GrpcProxy {
    pub(crate) upstream: Arc<UpstreamClient>,
    pub(crate) namespace: Namespace,
    cache: Mutex<RangeCache>,
    pub(crate) budget: Arc<RpcMemoryBudget>,
    pub(crate) members: ProxyMembers,
    pub(crate) broadcasts: Arc<Broadcasts>,
    pub(crate) renewals: RenewalCoalescer,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) counts: CacheCounters,
    /// The highest revision that a read has returned; `None` unless serializable ordering is
    /// enabled.
    pub(crate) newest_revision: Option<AtomicI64>,
}

/// Range cache hit and miss counters.
#[derive(Debug, Default)]
pub(crate) struct CacheCounters {
    pub(crate) cache_hits: Counter,
    pub(crate) cache_misses: Counter,
}

impl GrpcProxy {
    /// Creates the proxy state. Must be called within a tokio runtime.
    pub(crate) fn new(
        upstream: Arc<UpstreamClient>,
        namespace: Namespace,
        members: ProxyMembers,
        orders_reads: bool,
    ) -> Self {
        let broadcasts = Broadcasts::new(Arc::clone(&upstream), namespace.clone());
        Self {
            renewals: RenewalCoalescer::spawn(Arc::clone(&upstream)),
            broadcasts: Arc::new(broadcasts),
            upstream,
            namespace,
            cache: Mutex::default(),
            budget: Arc::default(),
            members,
            metrics: Arc::new(Metrics::new(false)),
            counts: CacheCounters::default(),
            newest_revision: orders_reads.then(AtomicI64::default),
        }
    }

    pub(crate) fn with_cache<T>(&self, work: impl FnOnce(&mut RangeCache) -> T) -> T {
        work(&mut self.cache.lock())
    }

    /// Renders the proxy's own metrics in the Prometheus text format.
    pub(crate) fn page(&self) -> String {
        let mut page = MetricsPage::default();
        let counts = &self.counts;
        let keys = self.with_cache(|cache| cache.len());

        let mut gauge = |name, value: f64, help| page.gauge(name, value, help);
        gauge(
            "etcd_grpc_proxy_cache_hits_total",
            counts.cache_hits.load() as f64,
            "Number of reads served from the cache.",
        );
        gauge("etcd_grpc_proxy_cache_keys_total", keys as f64, "Number of cached responses.");
        gauge(
            "etcd_grpc_proxy_cache_misses_total",
            counts.cache_misses.load() as f64,
            "Number of serializable reads forwarded to the cluster.",
        );
        gauge(
            "etcd_grpc_proxy_watchers_coalescing_total",
            self.broadcasts.shared() as f64,
            "Number of client watches coalesced onto another upstream watch.",
        );
        page.counter(
            "etcd_grpc_proxy_events_coalescing_total",
            self.broadcasts.events_coalescing.load(),
            "Number of events saved by coalescing watches.",
        );

        self.metrics.rpcs.write(&mut page);
        process::write(&mut page);
        page.finish()
    }
}
