//! Starts a member from its configuration, runs it, and shuts it down.
//!
//! Startup follows etcd's order: bind the sockets, recover the data directory, start consensus and
//! the peer transport, publish this member through the log, log "ready to serve client requests",
//! and serve. Shutdown drains client requests, transfers leadership, and stops the threads.

mod bootstrap;
mod client_port;
mod data_dir;
mod discovery;
mod election;
mod error;
mod etcd_db;
mod listeners;
mod rebuild;
mod sockets;
mod srv;
mod stop;

use std::io;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::mpsc::{self, SyncSender};
use std::time::Duration;

use quoin_audit::AuditLog;
use quoin_auth::Authenticator;
use quoin_backup::Shipper;
use quoin_cli::process::Signal;
use quoin_cluster::{
    Comparison, Leases, MemberChanges, PeerVersions, Peers, SendRate, downgrade, join, publish,
    rebuild as rebuilding, states,
};
use quoin_config::{Config, Feature, Url, version};
use quoin_critical_task as vital;
use quoin_gocompat::size;
use quoin_grpc::Services;
use quoin_grpc::limits::Limiter;
use quoin_grpc::quota::{self, Quota};
use quoin_grpc::watch::{PROGRESS_PERIOD_MIN, Shard};
use quoin_log::{self as log, record};
use quoin_metrics::Metrics;
use quoin_node::etcd_db::EtcdDb;
use quoin_node::recover::{Others, Rebuild, Recovered, recover_with};
use quoin_node::{DataDir, Options, RecoverError, RequestIds, wal};
use quoin_peer::{self as peer, Dialer, Transport};
use quoin_runtime::{INPUTS_MAX, Limits, Member, Parts, PeerNetwork, Queued, Threads, Waiters};
use quoin_telemetry::trace::Tracing;
use quoin_vfs::{FileSystem, OsFs};
use tokio::runtime::{Handle, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::client_port::ClientPort;
pub use self::error::BootError;
use self::etcd_db::DbKeeper;
use self::listeners::{Listeners, PeerListeners, bind};
use crate::backup;
use crate::clock::{now_ms, request_timeout, request_timeout_ticks, ticks_of};
use crate::compactor;
use crate::exporter::Exporter;
use crate::http::Listening;
use crate::memory;
use crate::notify::ServiceManager;
use crate::serve::Router;
use quoin_api_v2::{self as v2, V2, Watchers};

/// The `--metrics` value that enables handler latency histograms. As in etcd, any other value
/// disables them.
const EXTENSIVE: &str = "extensive";

/// The largest `--max-request-bytes` that etcd recommends.
const RECOMMENDED_REQUEST_BYTES: usize = 10 << 20;

/// Runs a member until it receives a shutdown signal or is removed from the cluster. Returns the
/// signal, if any.
///
/// # Errors
/// Fails if the member cannot start. A failure after startup terminates the process.
pub fn run(mut config: Config) -> Result<Option<i32>, BootError> {
    let auth = Arc::new(authenticator(&config).map_err(BootError::Bootstrap)?);
    data_dir::identify(&config.data_dir).map_err(|data_dir::Unusable| BootError::Logged)?;
    let backup = backup::Prepared::new(&config)?;
    let listeners = bind(&config)?;
    let _audit_log = audit_log(&config).map_err(BootError::Bootstrap)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let fs: Arc<dyn FileSystem> = Arc::new(OsFs);
    let dir = DataDir::new(Path::new(&config.data_dir))
        .with_wal(&data_dir::follow_links(config.wal_path()));
    let has_log = wal::Wal::exists(fs.as_ref(), &dir.wal()).map_err(RecoverError::from)?;
    // A member that is being rebuilt may briefly have no WAL, but it must not bootstrap as a new
    // member.
    let rebuild = Rebuild::read(fs.as_ref(), &dir).map_err(RecoverError::from)?;
    let has_run = has_log || rebuild.is_some();
    if !config.discovery_srv.is_empty() {
        config.initial_cluster = bootstrap::cluster_of_domain(&config, has_run, &runtime)?;
    }
    let config = Arc::new(config);
    let (mut recovered, db) =
        recover_member(&config, has_run, &fs, &dir, &listeners.peer, &runtime)?;
    if backup.is_some() {
        // WAL segments buffer entries while the backup repository is unavailable. With only one
        // retained segment, any rotation could leave a gap in the backup.
        recovered.wal.keep_segments(config.max_wals.max(2));
    }
    let dialer = &listeners.peer.tls.dialer;
    let mut running = Running::start(&config, auth, recovered, db, dialer, runtime.handle())?;
    running.backup = backup.map(|backup| backup.start(&running.member)).transpose()?;
    runtime.block_on(running.serve(listeners))
}

/// Opens the audit log if one is configured. Dropping the result closes it.
fn audit_log(config: &Config) -> Result<Option<AuditLog>, String> {
    let path = &config.audit_log;
    if path.is_empty() {
        return Ok(None);
    }
    let opened = AuditLog::open(Path::new(path), config.audit_log_rotation()?);
    opened.map(Some).map_err(|error| format!("cannot open --audit-log {path}: {error}"))
}

/// Builds the authenticator from the token and bcrypt settings, and loads its signing keys.
fn authenticator(config: &Config) -> Result<Authenticator, String> {
    Authenticator::new(quoin_auth::Settings {
        tokens: &config.auth_token,
        token_ttl: Duration::from_secs(config.auth_token_ttl as u64),
        bcrypt_cost: config.bcrypt_cost,
    })
}

fn recover_member(
    config: &Config,
    initialized: bool,
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
    peer_listeners: &PeerListeners,
    runtime: &Runtime,
) -> Result<(Recovered<Waiters>, EtcdDb), BootError> {
    if initialized {
        log::info!("server has already been initialized",
            "data-dir" => &config.data_dir, "dir-type" => "member");
    }
    log::write(&config.starting_record(initialized));
    warn_of_settings(config);
    let prepared = data_dir::prepare(Path::new(&config.data_dir)).map_err(BootError::Bootstrap);
    let bootstrap = prepared
        .and_then(|()| bootstrap::bootstrap(config, initialized, peer_listeners, runtime))
        .map_err(|error| not_begun(config, error))?;
    let ticks = u32::try_from(config.election_ticks()).unwrap_or(u32::MAX);
    let options = Options {
        id: bootstrap.metadata.node,
        election_ticks: ticks,
        heartbeat_ticks: 1,
        lease_checkpoint_ticks: ticks_of(config, LEASE_CHECKPOINT),
        // Lease checkpoints are on by default, unlike in etcd. An explicit feature gate overrides
        // that.
        lease_checkpoints: config.feature_gates.named(Feature::LeaseCheckpoint).unwrap_or(true),
        tick_ms: u64::try_from(config.heartbeat().as_millis()).unwrap_or(u64::MAX),
        request_timeout_ticks: request_timeout_ticks(config),
        read_retry_ticks: ticks_of(config, READ_RETRY),
        snapshot_count: config.snapshot_count,
        memory_budget: config.memory_budget_bytes,
        catchup_entries: config.snapshot_catchup_entries,
        pre_vote: config.pre_vote,
        seed: now_ms(),
        start_ms: now_ms(),
    };
    let others = if config.force_new_cluster { Others::Removed } else { Others::Kept };
    let wal_options = wal::Options::default();
    let mut db = EtcdDb::lock(fs, dir)?;
    let recover = || recover_with(fs, dir, &wal_options, options.clone(), &bootstrap, others);
    let is_forced = rebuild::is_forced(config, fs.as_ref(), dir);
    let recovered = match recover() {
        Err(error) if error.is_damage() && is_forced => {
            return Err(rebuild::unrepaired(config, error));
        }
        Err(error) if error.is_damage() => {
            rebuild::prepare(config, error, fs.as_ref(), dir, peer_listeners, runtime)?;
            recover()?
        }
        other => other?,
    };
    // A full disk must not prevent startup. The next refresh retries the update.
    if let Err(error) = db.recovered() {
        log::warn!("failed to update member/snap", "error" => error.to_string());
    }
    log_recovery(&recovered);
    rebuild::log_kept(fs.as_ref(), dir);
    log_member(&recovered, initialized);
    Ok((recovered, db))
}

/// Logs the imports, repairs and cleanups that recovery performed.
fn log_recovery(recovered: &Recovered<Waiters>) {
    if let Some(imported) = &recovered.imported {
        log::info!("imported the existing etcd database",
            "path" => imported.database.display().to_string(),
            "index" => imported.index, "revision" => imported.revision);
    }
    if let Some(repair) = &recovered.repaired {
        log::warn!("cut off the unsynced end of the log",
            "file" => repair.file.display().to_string(), "offset" => repair.offset,
            "dropped-bytes" => repair.dropped_bytes);
    }
    if let Some(id) = recovered.received.adopted {
        log::info!("Recovering from snapshot backend",
            "snapshot-index" => id.index, "snapshot-term" => id.term);
        log::info!("finished installing a snapshot after an interrupted run",
            "snapshot-index" => id.index, "snapshot-term" => id.term);
    }
    for id in &recovered.received.discarded {
        log::info!("removed a received snapshot that the WAL does not reference",
            "snapshot-index" => id.index, "snapshot-term" => id.term);
    }
}

/// Logs a bootstrap failure and returns the error to report.
fn not_begun(config: &Config, error: BootError) -> BootError {
    log::error!("bootstrap failed", "error" => error.to_string());
    if !matches!(error, BootError::Discovery(_)) {
        return error;
    }
    let endpoints: Vec<String> = config.discovery_endpoints.iter().cloned().collect();
    log::warn!("failed to bootstrap; discovery token was already used",
        "discovery-token" => &config.discovery_token, "discovery-endpoints" => endpoints,
        "error" => error.to_string());
    log::warn!("do not reuse discovery token; generate a new one to bootstrap a cluster");
    BootError::Logged
}

/// Warns about settings outside the recommended range, with etcd's messages.
fn warn_of_settings(config: &Config) {
    if config.max_request_bytes > RECOMMENDED_REQUEST_BYTES {
        log::warn!("exceeded recommended request limit",
            "max-request-bytes" => config.max_request_bytes,
            "max-request-size" => size(config.max_request_bytes as u64),
            "recommended-request-bytes" => RECOMMENDED_REQUEST_BYTES,
            "recommended-request-size" => size(RECOMMENDED_REQUEST_BYTES as u64));
    }
    let interval = config.watch_progress_notify_interval.std();
    if !interval.is_zero() && interval < PROGRESS_PERIOD_MIN {
        log::warn!("adjusting watch progress notify interval to minimum period",
            "min-watch-progress-notify-interval" => PROGRESS_PERIOD_MIN);
    }
}

/// Logs the member and cluster IDs at startup, with etcd's messages.
fn log_member(recovered: &Recovered<Waiters>, initialized: bool) {
    let member = format!("{:x}", recovered.metadata.node.0);
    let cluster = format!("{:x}", recovered.metadata.cluster);
    let commit = recovered.node.raft().commit().0;
    if let Some(before) = recovered.forced_from {
        log::info!("forcing restart member", "cluster-id" => cluster, "local-member-id" => member,
            "wal-commit-index" => before.0, "commit-index" => commit);
    } else if initialized {
        log::info!("restarting local member", "cluster-id" => cluster,
            "local-member-id" => member, "commit-index" => commit);
    } else {
        log::info!("starting local member", "local-member-id" => member, "cluster-id" => cluster);
    }
}

/// Logs etcd's "starting etcd server" line with the server and cluster versions.
fn log_start(member: &Member) {
    let mut started = record!(
        Info, "starting etcd server",
        "local-member-id" => format!("{:x}", member.id),
        "local-server-version" => version::ETCD_VERSION,
    );
    let version = match member.view().membership().version() {
        Some(version) => {
            started = started.with("cluster-id", format!("{:x}", member.cluster_id));
            format!("{}.{}", version.major, version.minor)
        }
        None => "to_be_decided".to_owned(),
    };
    log::write(&started.with("cluster-version", version));
}

/// How long to wait for a read index confirmation before retrying, as in etcd.
const READ_RETRY: Duration = Duration::from_millis(500);
/// The minimum interval between checkpoints of a lease's remaining TTL. Checkpoints keep a leader
/// change from resetting the lease to its full TTL.
const LEASE_CHECKPOINT: Duration = Duration::from_secs(10);

fn new_member(
    config: &Config,
    recovered: &Recovered<Waiters>,
    inputs: SyncSender<Queued>,
) -> Member {
    let Recovered { node, metadata, .. } = recovered;
    let limits = Limits {
        request_bytes: config.max_request_bytes,
        txn_ops: config.max_txn_ops,
        min_lease_ttl_s: node.options().min_lease_ttl_s(),
    };
    let ids = RequestIds::new(metadata.node, now_ms());
    let metrics = Arc::new(Metrics::new(config.metrics == EXTENSIVE));
    let view = node.store().view();
    Member::new(metadata.node.0, metadata.cluster, limits, metrics, ids, inputs, view)
}

/// A member whose consensus and log threads are running.
struct Running {
    config: Arc<Config>,
    auth: Arc<Authenticator>,
    member: Arc<Member>,
    peers: Arc<Peers>,
    transport: Arc<Transport>,
    changes: MemberChanges,
    watchers: Arc<Watchers>,
    threads: Threads,
    inputs: SyncSender<Queued>,
    backup: Option<Shipper>,
    db: DbKeeper,
    /// The commit index recovered from the WAL.
    recovered_commit: u64,
    can_rebuild: bool,
}

impl Running {
    fn start(
        config: &Arc<Config>,
        auth: Arc<Authenticator>,
        recovered: Recovered<Waiters>,
        db: EtcdDb,
        dialer: &Dialer,
        runtime: &Handle,
    ) -> Result<Self, BootError> {
        let (inputs, receiver) = mpsc::sync_channel(INPUTS_MAX);
        let member = Arc::new(new_member(config, &recovered, inputs.clone()));
        let Recovered { node, wal, rebuild, .. } = recovered;
        let recovered_commit = node.raft().commit().0;
        let can_rebuild = rebuild::is_possible(db.dir());
        let (fs, dir, view) = (Arc::clone(db.fs()), db.dir().clone(), node.store().view());
        let peers = Peers::new(
            Arc::clone(&member),
            Arc::clone(&fs),
            dir.clone(),
            contacts(config, rebuild),
            dialer.clone(),
            SendRate::new(config.snapshot_send_rate_bytes),
            runtime.clone(),
        );
        let peers = Arc::new(peers);
        let transport = transport(config, &member, &peers, dialer, runtime)?;
        let changes = MemberChanges::new(
            Arc::clone(&member),
            Arc::clone(&transport),
            config,
            request_timeout(config),
        );
        peers.connect(Arc::clone(&transport), changes.clone());
        log_start(&member);
        let watchers = Arc::new(Watchers::new(node.store().v2()));
        let inbox = Arc::clone(&watchers);
        let changed = Arc::clone(&auth);
        let parts = Parts {
            v2_changes: Box::new(move |changes| inbox.push(changes)),
            auth_changes: Box::new(move |change| changed.changed(change)),
            member: Arc::clone(&member),
            network: Arc::clone(&peers) as Arc<dyn PeerNetwork>,
            inputs: inputs.clone(),
            fs,
            data_dir: dir,
            scrub_period: Some(config.scrub_interval.std()).filter(|period| !period.is_zero()),
            hashes: Arc::clone(&member.hashes),
            tick: config.heartbeat(),
            slow_apply: config.warning_apply_duration.std(),
            keeps_log: config.max_wals == 0,
        };
        let threads = quoin_runtime::start(node, wal, receiver, parts)?;
        Ok(Self {
            db: DbKeeper::start(db, config.snap_db_max_age.std(), view, Arc::clone(&member))?,
            config: Arc::clone(config),
            auth,
            member,
            peers,
            transport,
            changes,
            watchers,
            threads,
            inputs,
            backup: None,
            recovered_commit,
            can_rebuild,
        })
    }

    /// Spawns the tasks that serve peer connections until `stopped` becomes true.
    fn serve_peers(
        &self,
        listeners: PeerListeners,
        stopped: &watch::Receiver<bool>,
    ) -> io::Result<()> {
        for (listener, (socket, _)) in listeners.open()?.into_iter().zip(&listeners.sockets) {
            log::info!("serving peer traffic", "address" => socket.address());
            let mut stopped = stopped.clone();
            let stop = async move { drop(stopped.wait_for(|stopped| *stopped).await) };
            vital::spawn(peer::serve(listener, Arc::clone(&self.transport), stop));
        }
        Ok(())
    }

    /// Serves until a shutdown signal arrives or this member is removed, then shuts down.
    async fn serve(self, listeners: Listeners) -> Result<Option<i32>, BootError> {
        let (stop_peers, peers_stopped) = watch::channel(false);
        self.serve_peers(listeners.peer, &peers_stopped)?;
        let first_election = election::hasten(
            Arc::clone(&self.member),
            Arc::clone(&self.transport),
            Arc::clone(&self.config),
        );
        tokio::spawn(first_election);
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let _intercepted = [Signal::Terminate, Signal::Interrupt].map(Signal::intercept);
        let peer_versions =
            Arc::new(PeerVersions::new(Arc::clone(&self.member), self.transport.dialer().clone()));
        let quota = Arc::new(Quota::new(self.config.quota_bytes()));
        quota.announce();
        let mut tasks = self.start_tasks(&peer_versions, &quota)?;
        let (stop, stopped) = watch::channel(false);
        let services = self.services(quota, stopped);
        tasks.push(vital::spawn(Arc::clone(&services.limiter).run()));
        let exporter = self.exporter(&services);
        let metrics = Listening::start(listeners.metrics, &exporter)?;
        let v2 = Arc::new(V2::new(
            Arc::clone(&peer_versions),
            Arc::clone(&self.config),
            Arc::clone(&self.watchers),
            Arc::clone(&self.transport),
            self.changes.clone(),
            Arc::clone(&services.room),
        ));
        let manager = ServiceManager::of_environment();
        // The watchdog task is not aborted with the others, because shutdown can be slow too.
        tokio::spawn(manager.clone().give_signs_of_life(Arc::clone(&self.member)));
        let tracing = tracing(&self.config)?;
        let router = Router::new(services.clone(), exporter, v2, &self.config, tracing.clone());
        let mut port = ClientPort::new(listeners.client, router, stop);
        let stopped_by = {
            let mut ready = pin!(self.become_ready(&mut port, &peer_versions, &services));
            let mut is_ready = false;
            loop {
                tokio::select! {
                    started = &mut ready, if !is_ready => {
                        started?;
                        is_ready = true;
                        manager.ready();
                    }
                    _ = terminate.recv() => break Some((SignalKind::terminate(), "terminated")),
                    _ = interrupt.recv() => break Some((SignalKind::interrupt(), "interrupt")),
                    () = self.peers.removed.notified() => break None,
                }
            }
        };
        if let Some((_, name)) = stopped_by {
            log::info!("received signal; shutting down", "signal" => name);
        }
        manager.stopping();
        tasks.iter().for_each(JoinHandle::abort);
        self.stop(port.into_network(), metrics, &stop_peers).await;
        if let Some(tracing) = tracing {
            // Block on another thread, because the collector connection runs on this event loop.
            tokio::task::spawn_blocking(move || tracing.shut_down()).await.ok();
        }
        Ok(stopped_by.map(|(kind, _)| kind.as_raw_value()))
    }

    /// Spawns the background tasks, which run until they are aborted.
    fn start_tasks(
        &self,
        peer_versions: &Arc<PeerVersions>,
        quota: &Arc<Quota>,
    ) -> Result<Vec<JoinHandle<()>>, BootError> {
        let retention = self.config.auto_compaction().map_err(BootError::Bootstrap)?;
        let auto_disarm = self.config.auto_disarm;
        let mut tasks = self.watch_cluster(peer_versions);
        tasks.extend([
            vital::spawn(Arc::clone(&self.watchers).run()),
            vital::spawn(v2::sync::run(Arc::clone(peer_versions))),
            vital::spawn(compactor::run(Arc::clone(&self.member), retention)),
            vital::spawn(quota::watch(Arc::clone(&self.member), Arc::clone(quota), auto_disarm)),
            vital::spawn(memory::give_back()),
        ]);
        Ok(tasks)
    }

    /// Builds the dependencies of the gRPC handlers.
    fn services(&self, quota: Arc<Quota>, stopped: watch::Receiver<bool>) -> Services {
        let (member, config) = (Arc::clone(&self.member), Arc::clone(&self.config));
        let transport = Arc::clone(&self.transport);
        let leases = Leases::new(Arc::clone(&member), transport, request_timeout(&config));
        let (auth, changes, room) = (Arc::clone(&self.auth), self.changes.clone(), Arc::default());
        let watch = Arc::new(Shard::new(&member, &config));
        let limiter = Arc::new(Limiter::new(Arc::clone(&member)));
        Services { member, config, auth, leases, changes, watch, quota, limiter, room, stopped }
    }

    fn comparison(&self) -> Comparison {
        let Member { id, cluster_id, .. } = *self.member;
        let (dialer, timeout) = (self.transport.dialer().clone(), request_timeout(&self.config));
        Comparison { id, cluster_id, dialer, timeout }
    }

    /// Spawns the cluster maintenance tasks: version and downgrade monitoring, learner promotion,
    /// rebuilds, and the enabled consistency checks.
    fn watch_cluster(&self, peer_versions: &Arc<PeerVersions>) -> Vec<JoinHandle<()>> {
        let (member, config, comparison) = (&self.member, &self.config, self.comparison());
        let period = config.downgrade_check_time.std();
        let mut tasks = vec![
            vital::spawn(publish::cluster_version(Arc::clone(peer_versions))),
            vital::spawn(self.changes.clone().admit_deferred_learners()),
            vital::spawn(downgrade::watch(Arc::clone(peer_versions), period)),
            vital::spawn(rebuilding::watch(
                Arc::clone(&self.peers),
                comparison.dialer.clone(),
                self.can_rebuild,
            )),
        ];
        if config.auto_promote {
            tasks.push(vital::spawn(self.changes.clone().auto_promote()));
        }
        let period = config.state_check_interval.std();
        if !period.is_zero() {
            let dialer = comparison.dialer.clone();
            tasks.push(vital::spawn(states::watch(Arc::clone(member), dialer, period)));
        }
        let period = config.corrupt_check_time.std();
        if !period.is_zero() {
            log::info!("enabled corruption checking",
                "local-member-id" => format!("{:x}", member.id), "interval" => period);
            tasks.push(vital::spawn(comparison.clone().watch_data(Arc::clone(member), period)));
        }
        if config.feature_gates.enabled(Feature::CompactHashCheck) {
            let period = config.compact_hash_check_time.std();
            tasks.push(vital::spawn(comparison.watch_compactions(Arc::clone(member), period)));
        }
        tasks
    }

    fn exporter(&self, services: &Services) -> Exporter {
        Exporter {
            member: Arc::clone(&services.member),
            config: Arc::clone(&services.config),
            quota: Arc::clone(&services.quota),
            limiter: Arc::clone(&services.limiter),
            room: Arc::clone(&services.room),
            transport: Arc::clone(&self.transport),
            serving: Arc::default(),
            checks_host: true,
            db: Arc::clone(&self.db.status),
            backup: self.backup.as_ref().map(Shipper::metrics),
        }
    }
}

/// Returns the peer URLs of other members. The list saved by a rebuild takes precedence, because it
/// may be newer than the flags.
fn contacts(config: &Config, rebuild: Option<Rebuild>) -> Vec<String> {
    let noted = rebuild.map(|rebuild| rebuild.contacts).filter(|contacts| !contacts.is_empty());
    noted.unwrap_or_else(|| join::contacts(config))
}

/// Starts exporting RPC spans if distributed tracing is enabled.
fn tracing(config: &Config) -> Result<Option<Arc<Tracing>>, BootError> {
    if !config.enable_distributed_tracing {
        return Ok(None);
    }
    let settings = quoin_telemetry::trace::Settings {
        address: config.distributed_tracing_address.clone(),
        service_name: config.distributed_tracing_service_name.clone(),
        instance_id: config.distributed_tracing_instance_id.clone(),
        sampling_per_million: u32::try_from(config.distributed_tracing_sampling_rate).unwrap_or(0),
    };
    let tracing = Tracing::begin(&settings).map_err(BootError::Bootstrap)?;
    log::debug!("distributed tracing enabled", "address" => settings.address,
        "service-name" => settings.service_name, "service-instance-id" => settings.instance_id,
        "sampling-rate" => settings.sampling_per_million);
    Ok(Some(Arc::new(tracing)))
}

fn transport(
    config: &Config,
    member: &Member,
    peers: &Arc<Peers>,
    dialer: &Dialer,
    runtime: &Handle,
) -> Result<Arc<Transport>, BootError> {
    let mut options = peer::Options::new(member.id, member.cluster_id, version::ETCD_VERSION);
    let urls = config.initial_advertise_peer_urls.iter();
    options.local_peer_urls = urls.map(Url::to_string).collect();
    options.dialer = dialer.clone();
    options.verifies_sender = config.peer_verify_sender;
    options.election_timeout = Duration::from_millis(config.election_timeout as u64);
    // The transport spawns its tasks on the runtime that is current when it is created.
    let _guard = runtime.enter();
    let transport = Transport::new(options, Arc::clone(peers) as Arc<dyn peer::Inbound>);
    transport.map_err(|error| BootError::Bootstrap(error.to_string()))
}
