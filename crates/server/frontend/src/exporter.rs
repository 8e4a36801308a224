//! Renders the `/metrics` page, with one submodule per group of metric names.
//!
//! Counters and histograms live in `quoin-metrics`. All other values are sampled at scrape time.

use std::sync::{Arc, OnceLock};

use quoin_cluster::witness::WitnessClient;
use quoin_cluster::{HealthMonitor, StateMonitor};
use quoin_config::Config;
use quoin_grpc::limits::Limiter;
use quoin_grpc::partial_requests::PartialRequestBudget;
use quoin_grpc::quota::Quota;
use quoin_grpc::watch::WatchShard;
use quoin_metrics::{MetricsPage, process, unused};
use quoin_peer::Transport;
use quoin_runtime::NodeHandle;
use quoin_store::{View, WatchStats};

use quoin_response_budget::ResponseBudget;

use crate::db_status::DbStatus;

mod certificates;
mod disk;
mod health;
mod history;
mod network;
mod quoin;
mod recent;
mod server;
mod store;
mod witness;

pub use recent::RecentMetrics;

/// The sources of all metrics.
#[derive(Clone)]
pub struct Exporter {
    /// The running node, which owns most counters.
    pub member: Arc<NodeHandle>,
    /// The member's settings.
    pub config: Arc<Config>,
    /// The storage quota.
    pub quota: Arc<Quota>,
    /// The limits per user and prefix.
    pub limiter: Arc<Limiter>,
    /// The memory budget of large responses.
    pub response_budget: Arc<ResponseBudget>,
    /// The peer connections.
    pub transport: Arc<Transport>,
    /// The client of the cluster's witness.
    pub witness: Arc<WitnessClient>,
    /// Knows the nodes that conflict with this member's history.
    pub monitor: Arc<StateMonitor>,
    /// Assesses which failures the cluster survives.
    pub health: Arc<HealthMonitor>,
    /// The state of the client port, which registers itself once it is created.
    pub client_port_sources: Arc<ClientPortSources>,
    /// Whether requests are checked against `--host-whitelist`.
    pub checks_host: bool,
    /// The freshness of `member/snap/db`.
    pub db: Arc<DbStatus>,
    /// The continuous backup's progress, if one is configured.
    pub backup: Option<Arc<quoin_backup::BackupMetrics>>,
    /// The recent history of the metrics that the console charts.
    pub recent: Arc<RecentMetrics>,
}

/// Metric sources owned by the client port. They are registered when its router is built.
#[derive(Default)]
pub struct ClientPortSources {
    watch: OnceLock<Arc<WatchShard>>,
    partial_requests: OnceLock<Arc<PartialRequestBudget>>,
}

impl ClientPortSources {
    /// Registers one watch shard, through which the metrics reach those of all network threads.
    pub(crate) fn register_watches(&self, shard: &Arc<WatchShard>) {
        self.watch.get_or_init(|| Arc::clone(shard));
    }

    /// Registers the budget for partially received requests.
    pub(crate) fn register_partial_requests(&self, partial_requests: &Arc<PartialRequestBudget>) {
        self.partial_requests.get_or_init(|| Arc::clone(partial_requests));
    }

    /// Returns the watch shards of all network threads, or none before the router is built.
    fn shards(&self) -> Vec<Arc<WatchShard>> {
        self.watch.get().map(|shard| shard.siblings()).unwrap_or_default()
    }
}

/// State sampled once per scrape, so that related metrics are consistent.
struct ScrapeSample {
    view: Arc<View>,
    watch: WatchStats,
}

impl Exporter {
    /// Renders the metrics page for a scrape, which it counts.
    pub(crate) fn page(&self) -> String {
        let http = &self.member.metrics.http;
        let _in_flight = http.scrapes_in_flight.enter();
        let page = self.render();
        http.scrapes.add(1);
        page
    }

    /// Renders the metrics page. This reads system files and visits every watch stream, so it must
    /// not run on a network thread.
    fn render(&self) -> String {
        let mut page = MetricsPage::default();
        let sample = self.write_console_metrics(&mut page);
        self.write_leases(&mut page);
        self.write_quoin(&mut page, &sample);
        certificates::write(&mut page, &self.config);
        health::write(&mut page, &self.health, &self.member);
        history::write(&mut page, &self.monitor.histories(), self.member.service());
        self.limiter.write(&mut page);
        process::write(&mut page);
        unused::write(&mut page);
        self.write_http(&mut page);
        page.finish()
    }

    /// Writes the metric groups that both `/metrics` and the web console's charts need. Returns the
    /// sampled state, so that further groups are consistent with them.
    fn write_console_metrics(&self, page: &mut MetricsPage) -> ScrapeSample {
        let sample = ScrapeSample { view: self.member.view(), watch: self.watch() };
        self.write_server(page, &sample);
        self.write_store(page, &sample);
        self.write_watch(page, &sample.watch);
        self.write_disk(page);
        self.write_network(page, &sample);
        witness::write(page, self.witness.status().as_ref(), self.member.is_learner());
        if let Some(backup) = &self.backup {
            backup.write(page);
        }
        self.member.metrics.rpcs.write(page);
        sample
    }

    /// Sums the watch statistics of all network threads.
    fn watch(&self) -> WatchStats {
        let mut all = WatchStats::default();
        for shard in self.client_port_sources.shards() {
            let one = shard.stats();
            all.streams += one.streams;
            all.watchers += one.watchers;
            all.lagging += one.lagging;
            all.queued_bytes += one.queued_bytes;
            all.queued_events += one.queued_events;
            all.taken_events += one.taken_events;
        }
        all
    }
}

/// Formats a member ID as a label value.
fn id_text(id: u64) -> String {
    format!("{id:x}")
}
