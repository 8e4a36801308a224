//! Serves peers and clients until the member is stopped or removed.
//!
//! The peer ports open first, because the member needs a quorum to become ready. `client_port`
//! decides when the client port follows, and `shutdown` orders the stop.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use quoin_api_v2::V2Service;
use quoin_backup::Shipper;
use quoin_cluster::{ClientLists, LeaseRouter, MemberStates};
use quoin_config::Config;
use quoin_frontend::clock::request_timeout;
use quoin_frontend::exporter::Exporter;
use quoin_frontend::http::MetricsServer;
use quoin_frontend::serve::Router;
use quoin_grpc::limits::Limiter;
use quoin_grpc::quota::Quota;
use quoin_grpc::watch::WatchShard;
use quoin_grpc::{RevisionSampler, Services};
use quoin_log as log;
use quoin_node::life::Departure;
use quoin_peer as peer;
use quoin_response_budget::ResponseBudget;
#[cfg(feature = "telemetry")]
use quoin_telemetry::trace::Tracing;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::client_port::ClientPort;
use super::error::BootError;
use super::host::Progress;
use super::listeners::{Listeners, PeerListeners};
use super::revision_times;
use super::running::RunningMember;
use super::stop_source::{StopReason, StopSource};
use super::{autopilot, election};
use crate::notify::{ServiceManager, Watchdog};

impl RunningMember {
    /// Serves until this member is stopped or removed, then shuts down.
    pub(super) async fn serve(
        self,
        listeners: Listeners,
        watchdog: &Watchdog,
        report: &dyn Fn(Progress),
    ) -> Result<StopReason, BootError> {
        let (stop_peers, peers_stopped) = watch::channel(false);
        let member_states = self.member_states();
        self.peers.serve_states(Arc::clone(&member_states));
        let peer_addresses = self.serve_peers(listeners.peer, &peers_stopped)?;

        let first_election = election::advance_ticks(
            Arc::clone(&self.member),
            Arc::clone(&self.transport),
            Arc::clone(&self.config),
        );
        tokio::spawn(first_election);

        let mut stop_source = StopSource::new()?;
        let quota = Arc::new(Quota::new(self.config.quota_bytes()));
        quota.log_config();
        let mut tasks = self.start_tasks(&quota)?;

        let (stop, stopped) = watch::channel(false);
        let (times, sampling) =
            revision_times::open(&self.member, &self.fs, &self.dir, self.has_imported);
        tasks.push(quoin_critical_task::spawn(sampling));
        let services = self.services(quota, times, member_states, stopped);
        tasks.push(quoin_critical_task::spawn(Arc::clone(&services.limiter).run()));
        tasks.push(self.spawn_memory_monitor(&services.response_budget));

        let exporter = self.exporter(&services);
        tasks.push(quoin_critical_task::spawn(exporter.clone().record_recent()));
        let metrics = MetricsServer::start(listeners.metrics, &exporter)?;

        let v2 = self.v2_service(&services);
        let router = Router::new(services.clone(), exporter, v2, &self.config);
        #[cfg(feature = "telemetry")]
        let tracing = tracing(&self.config)?;
        #[cfg(feature = "telemetry")]
        let router = router.with_tracing(tracing.clone());
        let mut port = ClientPort::new(
            listeners.client.into_inner(),
            router,
            self.config.network_threads,
            stop,
        );

        let manager = ServiceManager::from_env();
        let start = async {
            self.become_ready(&mut port, &services).await?;
            manager.ready();
            report(Progress::Ready);
            Ok(())
        };
        let stopped_by = self.run_until_stopped(start, watchdog, &mut stop_source).await?;
        // An embedded member whose scope has closed skips the graceful shutdown.
        if quoin_critical_task::is_closed() {
            return Ok(stopped_by);
        }

        // The service manager would kill a process that restarts after announcing its stop.
        if !restarts(stopped_by, &self.config) {
            log_removal(stopped_by);
            manager.stopping();
        }

        watchdog.release();
        tasks.iter().for_each(JoinHandle::abort);
        self.stop(stopped_by, port.into_network(), metrics, &stop_peers, &peer_addresses).await;

        #[cfg(feature = "telemetry")]
        if let Some(tracing) = tracing {
            // Block on another thread, because the collector connection runs on this event loop.
            tokio::task::spawn_blocking(move || tracing.shut_down()).await.ok();
        }
        Ok(stopped_by)
    }

    /// Runs `start` and feeds the watchdog until the member has a reason to stop, which may come
    /// before `start` completes.
    async fn run_until_stopped(
        &self,
        start: impl Future<Output = Result<(), BootError>>,
        watchdog: &Watchdog,
        stop_source: &mut StopSource,
    ) -> Result<StopReason, BootError> {
        let mut start = pin!(start);
        let mut watching = pin!(watchdog.watch(&self.member));
        let mut is_ready = false;

        loop {
            tokio::select! {
                started = &mut start, if !is_ready => {
                    started?;
                    is_ready = true;
                }
                never = &mut watching => never,
                reason = stop_source.wait() => return Ok(reason),
                () = self.peers.removed.notified() => return Ok(StopReason::Removed),
                departure = self.peers.departure.wait() => return depart(*departure),
            }
        }
    }

    /// Spawns the tasks that serve peer connections until `stopped` becomes true. Returns their
    /// addresses.
    fn serve_peers(
        &self,
        listeners: PeerListeners,
        stopped: &watch::Receiver<bool>,
    ) -> io::Result<Vec<String>> {
        let addresses = listeners.addresses();
        for (listener, address) in listeners.open()?.into_iter().zip(&addresses) {
            log::info!("serving peer traffic", "address" => address);
            let mut stopped = stopped.clone();
            let stop = Box::pin(async move { drop(stopped.wait_for(|stopped| *stopped).await) });
            quoin_critical_task::spawn(peer::serve(listener, Arc::clone(&self.transport), stop));
        }
        Ok(addresses)
    }

    fn member_states(&self) -> Arc<MemberStates> {
        let sources = self.changes.health().sources.clone();
        let peers = Arc::clone(self.peer_view());
        let backup = self.backup.as_ref().map(crate::backup::progress);
        Arc::new(MemberStates::new(sources, peers, self.config.quota_bytes(), backup))
    }

    /// Builds the dependencies of the gRPC handlers.
    fn services(
        &self,
        quota: Arc<Quota>,
        times: Arc<RevisionSampler>,
        member_states: Arc<MemberStates>,
        stopped: watch::Receiver<bool>,
    ) -> Services {
        let member = Arc::clone(&self.member);
        let config = Arc::clone(&self.config);
        let transport = Arc::clone(&self.transport);
        let leases = LeaseRouter::new(Arc::clone(&member), transport, request_timeout(&config));
        let response_budget = Arc::new(ResponseBudget::new(member.memory().response_bytes()));
        let watch = Arc::new(WatchShard::new(&member, &config));
        let limiter = Arc::new(Limiter::new(Arc::clone(&member)));

        let clients = Arc::default();
        let local = quoin_grpc::clients::lister(&clients, &member, &watch, &response_budget);
        let dialer = self.transport.dialer().clone();
        let client_lists = ClientLists::new(Arc::clone(&member), dialer, local);
        self.peers.serve_clients(client_lists.clone());

        Services {
            member,
            config,
            auth: Arc::clone(&self.auth),
            leases,
            changes: self.changes.clone(),
            member_states,
            clients,
            client_lists,
            monitor: Arc::clone(&self.peers.monitor),
            watch,
            times,
            quota,
            limiter,
            response_budget,
            stopped,
        }
    }

    fn v2_service(&self, services: &Services) -> Arc<V2Service> {
        Arc::new(V2Service::new(
            Arc::clone(self.peer_view()),
            Arc::clone(&self.config),
            Arc::clone(&self.watchers),
            Arc::clone(&self.transport),
            self.changes.clone(),
            Arc::clone(&services.response_budget),
            Arc::clone(&services.monitor),
        ))
    }

    fn exporter(&self, services: &Services) -> Exporter {
        Exporter {
            member: Arc::clone(&services.member),
            config: Arc::clone(&services.config),
            quota: Arc::clone(&services.quota),
            limiter: Arc::clone(&services.limiter),
            response_budget: Arc::clone(&services.response_budget),
            transport: Arc::clone(&self.transport),
            client_port_sources: Arc::default(),
            witness: Arc::clone(services.changes.witness()),
            monitor: Arc::clone(&services.monitor),
            health: Arc::clone(services.changes.health()),
            checks_host: true,
            db: Arc::clone(&self.db.status),
            backup: self.backup.as_ref().map(Shipper::metrics),
            recent: Arc::default(),
        }
    }
}

/// Logs why the survey stops the member, and returns the reason for the stop.
fn depart(departure: Departure) -> Result<StopReason, BootError> {
    match departure {
        Departure::Superseded => {
            log::warn!(
                "another history has removed this member, as after a forced start; move its data \
                 away and add it again, or stop that history's members to keep this one"
            );
            Ok(StopReason::Superseded)
        }
        Departure::Outlasted => {
            log::fatal!(
                "the cluster that this member has conceded to has stopped; the next start serves \
                 this member's own data, unless that cluster is back"
            );
            Err(BootError::Logged)
        }
        Departure::Refounded => {
            log::warn!("this member has lost its data, and has bootstrapped again; rejoining");
            Ok(StopReason::Discarded)
        }
        Departure::Discarded => {
            log::warn!("the operator has discarded this member's history");
            Ok(StopReason::Discarded)
        }
    }
}

/// Logs etcd's explanation if the member stops because it was removed.
fn log_removal(reason: StopReason) {
    if matches!(reason, StopReason::Removed | StopReason::Superseded) {
        log::warn!("server error",
            "error" => "the member has been permanently removed from the cluster");
        log::warn!("data-dir used by this member must be removed");
    }
}

/// Returns whether the process starts the member again after this stop.
fn restarts(reason: StopReason, config: &Config) -> bool {
    match reason {
        StopReason::Discarded => true,
        StopReason::Removed => autopilot::rejoins(config),
        StopReason::Signal(_) | StopReason::Requested | StopReason::Superseded => false,
    }
}

/// Starts exporting RPC spans if distributed tracing is enabled.
#[cfg(feature = "telemetry")]
fn tracing(config: &Config) -> Result<Option<Arc<Tracing>>, BootError> {
    if !config.enable_distributed_tracing {
        return Ok(None);
    }

    let settings = quoin_telemetry::trace::TracingSettings {
        address: config.distributed_tracing_address.clone(),
        service_name: config.distributed_tracing_service_name.clone(),
        instance_id: config.distributed_tracing_instance_id.clone(),
        sampling_per_million: u32::try_from(config.distributed_tracing_sampling_rate).unwrap_or(0),
    };
    let tracing = Tracing::start(&settings).map_err(BootError::Bootstrap)?;

    log::debug!("distributed tracing enabled", "address" => settings.address,
        "service-name" => settings.service_name, "service-instance-id" => settings.instance_id,
        "sampling-rate" => settings.sampling_per_million);
    Ok(Some(Arc::new(tracing)))
}
