//! Starts the consensus and log threads and the peer transport of a recovered member.
//!
//! The transport is connected before the consensus thread starts, so that it can carry the first
//! messages. [`Disconnect`] stops it again if a later step fails.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quoin_api_v2::V2Watchers;
use quoin_auth::Authenticator;
use quoin_backup::Shipper;
use quoin_cluster::autopilot::Autopilot;
use quoin_cluster::wall_clock::now_ms;
use quoin_cluster::witness::WitnessClient;
use quoin_cluster::{MemberChanges, PeerView, Peers, SendRate, StateMonitor, join};
use quoin_config::{Config, Feature, url_strings, version};
use quoin_datadir::Marker;
use quoin_datadir::budget::{Budget, Writer};
use quoin_datadir::etcd_db::EtcdDb;
use quoin_datadir::{DataDir, Rebuild};
use quoin_frontend::clock::request_timeout;
use quoin_log::{self as log, record};
use quoin_metrics::Metrics;
use quoin_node::RequestIds;
use quoin_node::life::{OwnStart, SurveyFacts};
use quoin_node::recover::Recovered;
use quoin_peer::{self as peer, Dialer, Transport};
use quoin_runtime::{
    CompactionHashes, Dependencies, DiskSettings, InputSender, NodeHandle, NodeThreads,
    PeerNetwork, RequestLimits, RuntimeWaiters, input_channel,
};
use quoin_vfs::FileSystem;
use tokio::runtime::Handle;

use super::db_follower::DbFollower;
use super::error::BootError;
use super::host::Storage;
use super::rebuild;
use crate::network::has_remote_peer_url;

/// The `--metrics` value that enables handler latency histograms. As in etcd, any other value
/// disables them.
const EXTENSIVE: &str = "extensive";

/// A member whose consensus and log threads are running.
pub(super) struct RunningMember {
    pub(super) config: Arc<Config>,
    pub(super) auth: Arc<Authenticator>,
    pub(super) member: Arc<NodeHandle>,
    pub(super) peers: Arc<Peers>,
    pub(super) transport: Arc<Transport>,
    pub(super) changes: MemberChanges,
    pub(super) watchers: Arc<V2Watchers>,
    pub(super) threads: NodeThreads,
    pub(super) inputs: InputSender,
    pub(super) backup: Option<Shipper>,
    pub(super) db: DbFollower,
    /// The commit index recovered from the WAL.
    pub(super) recovered_commit: u64,
    pub(super) own_start: OwnStart,
    /// Whether this startup imported an etcd database.
    pub(super) has_imported: bool,
    pub(super) budget: Arc<Budget>,
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) dir: DataDir,
    pub(super) _disconnect: Disconnect,
}

/// Stops the peer transport when the member is dropped, however far it has started.
pub(super) struct Disconnect {
    peers: Arc<Peers>,
    inputs: InputSender,
}

impl Drop for Disconnect {
    fn drop(&mut self) {
        self.peers.disconnect();
        // An idle consensus thread would notice a closed scope only at its next tick.
        self.inputs.wake();
    }
}

impl RunningMember {
    /// Starts the threads and the transport. The member serves no port yet.
    pub(super) fn start(
        config: &Arc<Config>,
        auth: Arc<Authenticator>,
        recovered: Recovered<RuntimeWaiters>,
        mut db: EtcdDb,
        storage: &Storage,
        dialer: &Dialer,
        runtime: &Handle,
    ) -> Result<Self, BootError> {
        let (inputs, receiver) = input_channel();
        let member = Arc::new(new_member(config, &recovered, inputs.clone()));
        let Recovered { mut node, wal, budget, rebuild, imported, .. } = recovered;
        let recovered_commit = node.raft().commit().0;

        let own_start = OwnStart {
            cluster: member.cluster_id,
            last_entry: node.raft().last_entry(),
            has_voted: !node.raft().status().vote.is_none(),
            is_remote: has_remote_peer_url(config),
            can_rebuild: storage.is_on_disk() && rebuild::is_possible(db.dir()),
            election_timeout: config.election(),
            check_interval: config.state_check_interval.std(),
            seed_urls: contacts(config, rebuild),
            autopilot_urls: url_strings(&config.autopilot_peers),
        };
        node.set_facts(SurveyFacts::PENDING);

        let fs = budget.fs(Writer::Store);
        let dir = db.dir().clone();
        if Marker::FromEtcd.is_set(fs.as_ref(), &dir)? {
            member.set_from_etcd();
        }
        member.is_newcomer.store(own_start.last_entry.index.0 == 0, Ordering::Relaxed);
        db.set_limits(Arc::clone(&budget), config.quota_bytes());
        let view = node.store().view();

        let peers = new_peers(config, &member, &budget, runtime);
        let transport = transport(config, &member, &peers, dialer, runtime)?;
        let changes = connect(config, &member, &peers, &transport, runtime);
        let _disconnect = Disconnect { peers: Arc::clone(&peers), inputs: inputs.clone() };
        log_start(&member);

        let watchers = Arc::new(V2Watchers::new(node.store().v2()));
        let v2_watchers = Arc::clone(&watchers);
        let authenticator = Arc::clone(&auth);
        let parts = Dependencies {
            v2_changes: Box::new(move |changes| v2_watchers.push(changes)),
            auth_changes: Box::new(move |change| authenticator.on_change(change)),
            member: Arc::clone(&member),
            network: Arc::clone(&peers) as Arc<dyn PeerNetwork>,
            inputs: inputs.clone(),
            hashes: Arc::clone(&member.hashes),
            tick: config.heartbeat(),
            slow_apply: config.warning_apply_duration.std(),
        };
        // The leader sends its whole backlog unless the first response reports a full disk.
        budget.sample();
        let threads = quoin_runtime::start(node, wal, receiver, parts, &disk(config, &budget))?;
        dialer.history().set_isolated(has_moved(config, &member));

        let max_age = config.snap_db_max_age.std();
        let db = DbFollower::start(db, &budget, max_age, view, Arc::clone(&member))?;

        Ok(Self {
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
            db,
            recovered_commit,
            own_start,
            has_imported: imported.is_some(),
            budget,
            fs,
            dir,
            _disconnect,
        })
    }

    pub(super) fn peer_view(&self) -> &Arc<PeerView> {
        &self.changes.health().peers
    }
}

/// Builds the member's side of the peer protocol, which has no transport until [`connect`].
fn new_peers(
    config: &Arc<Config>,
    member: &Arc<NodeHandle>,
    budget: &Arc<Budget>,
    runtime: &Handle,
) -> Arc<Peers> {
    let monitor = StateMonitor::new(Arc::clone(member), Arc::clone(config), budget);
    Arc::new(Peers::new(
        Arc::clone(member),
        Arc::clone(budget),
        Arc::new(monitor),
        SendRate::new(config.snapshot_send_rate_bytes),
        runtime.clone(),
    ))
}

/// Returns whether a member with peers is listed at a URL that it does not advertise.
///
/// The process may then run on a copy of the files of a member that is still up. It exchanges no
/// Raft message until the survey has found no such member.
fn has_moved(config: &Config, member: &NodeHandle) -> bool {
    let view = member.view();
    let advertised = url_strings(&config.initial_advertise_peer_urls);
    let mut listed = view.membership().member(member.id).into_iter().flat_map(|it| &it.peer_urls);
    view.membership().members().count() > 1 && listed.any(|url| !advertised.contains(url))
}

/// Attaches the transport, the membership changes and the autopilot to `peers`.
fn connect(
    config: &Arc<Config>,
    member: &Arc<NodeHandle>,
    peers: &Peers,
    transport: &Arc<Transport>,
    runtime: &Handle,
) -> MemberChanges {
    let witness =
        WitnessClient::new(Arc::clone(member), transport.dialer().clone(), runtime.clone());
    let changes = MemberChanges::new(
        Arc::clone(member),
        Arc::clone(transport),
        witness,
        config,
        request_timeout(config),
    );
    let autopilot = Autopilot::new(changes.health().sources.clone(), config, transport);

    peers.connect(Arc::clone(transport), changes.clone(), autopilot);
    changes
}

fn new_member(
    config: &Config,
    recovered: &Recovered<RuntimeWaiters>,
    inputs: InputSender,
) -> NodeHandle {
    let Recovered { node, metadata, .. } = recovered;
    let limits = RequestLimits {
        request_bytes: config.max_request_bytes,
        txn_ops: config.max_txn_ops,
        min_lease_ttl_s: node.options().min_lease_ttl_s(),
        memory: node.options().memory,
    };
    let ids = RequestIds::new(metadata.node, now_ms());
    let metrics = Arc::new(Metrics::new(config.metrics == EXTENSIVE));
    let view = node.store().view();

    let mut member =
        NodeHandle::new(metadata.node.0, metadata.cluster, limits, metrics, ids, inputs, view);
    member.space = Arc::clone(recovered.budget.gauge());
    let has_check = config.feature_gates.enabled(Feature::CompactHashCheck);
    member.hashes = Arc::new(CompactionHashes::new(has_check));
    member
}

fn disk(config: &Config, budget: &Arc<Budget>) -> DiskSettings {
    let scrub_period = config.scrub_interval.std();
    DiskSettings {
        budget: Arc::clone(budget),
        scrub_period: (!scrub_period.is_zero()).then_some(scrub_period),
        keeps_log: config.max_wals == 0,
    }
}

/// Returns the peer URLs of other members. The list saved by a rebuild takes precedence, because it
/// may be newer than the flags.
fn contacts(config: &Config, rebuild: Option<Rebuild>) -> Vec<String> {
    match rebuild {
        Some(rebuild) if !rebuild.contacts.is_empty() => rebuild.contacts,
        Some(_) | None => join::seed_urls(config),
    }
}

fn transport(
    config: &Config,
    member: &NodeHandle,
    peers: &Arc<Peers>,
    dialer: &Dialer,
    runtime: &Handle,
) -> Result<Arc<Transport>, BootError> {
    let mut options =
        peer::TransportOptions::new(member.id, member.cluster_id, version::ETCD_VERSION);
    options.local_peer_urls = url_strings(&config.initial_advertise_peer_urls);
    options.dialer = dialer.clone();
    options.stream_bytes = crate::memory::stream_bytes(member.memory());
    options.verifies_sender = config.peer_verify_sender;
    options.election_timeout = config.election();

    // The transport spawns its tasks on the runtime that is current when it is created.
    let _guard = runtime.enter();
    let transport = Transport::new(options, Arc::clone(peers) as Arc<dyn peer::Inbound>);
    transport.map_err(|error| BootError::Bootstrap(error.to_string()))
}

/// Logs etcd's "starting etcd server" line with the server and cluster versions.
fn log_start(member: &NodeHandle) {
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
