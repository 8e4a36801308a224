//! Decides when the client port opens and when the member is ready.
//!
//! A member is ready once it has published itself through Raft, which needs a quorum. If there is
//! no leader, the port opens earlier, restricted by `serve::gate`, so that an operator can see why
//! the member is not ready. If the member is withdrawn, that makes the port refuse connections.
//!
//! Invariant: a withdrawn member does not become ready, or a rolling restart would stop the next
//! one.

use std::pin::pin;
use std::time::Duration;

use quoin_cluster::publish;
use quoin_config::{Feature, url_strings};
use quoin_frontend::clock::request_timeout;
use quoin_frontend::serve::{NetworkThreads, Router};
use quoin_frontend::tls::ClientListener;
use quoin_grpc::Services;
use quoin_log::{self as log, LogRecord, record};
use quoin_runtime::Obstacle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::client_sockets::ClientSockets;
use super::error::BootError;
use super::initial_root;
use super::running::RunningMember;
use crate::notify::StatusLine;

/// How long a starting member waits for a leader before it opens the client port anyway. A normal
/// restart finds the leader sooner, so clients keep using other endpoints until it is ready.
const EARLY_OPEN: Duration = Duration::from_millis(500);
/// How often startup checks whether the log replay has finished.
const REPLAY_POLL: Duration = Duration::from_millis(2);
/// How often startup checks whether a withdrawn member serves again.
const WITHDRAWN_POLL: Duration = Duration::from_millis(100);
/// The status of a member that has yet to publish itself.
const JOINING: &str = "waiting for a quorum";
/// The maximum number of network threads, unless `--network-threads` is set.
const NETWORK_THREADS_MAX: usize = 16;

/// The bound client listeners and, once the port is open, the network threads that serve them.
pub(super) struct ClientPort {
    unopened: Option<UnopenedPort>,
    router: Router,
    /// The lines that name the listeners once the member is ready.
    serving_records: Vec<LogRecord>,
    /// The value of `--network-threads`.
    threads: u32,
    network: Option<NetworkThreads>,
}

/// The parts of a [`ClientPort`] that move to the network threads.
struct UnopenedPort {
    sockets: ClientSockets,
    stop: watch::Sender<bool>,
}

impl ClientPort {
    pub(super) fn new(
        sockets: ClientSockets,
        router: Router,
        threads: u32,
        stop: watch::Sender<bool>,
    ) -> Self {
        let unopened = Some(UnopenedPort { sockets, stop });
        Self { unopened, router, serving_records: Vec::new(), threads, network: None }
    }

    /// Returns the network threads, if they were started.
    pub(super) fn into_network(self) -> Option<NetworkThreads> {
        self.network
    }

    /// Starts accepting connections. Does nothing if the port is already open.
    fn open(&mut self) -> Result<(), BootError> {
        let Some(UnopenedPort { sockets, stop }) = self.unopened.take() else { return Ok(()) };
        let listeners = sockets.into_listeners()?;
        self.serving_records = listeners.iter().flat_map(serving_records).collect();

        // One thread per processor: most of an RPC's cost is socket I/O, and fewer threads leave
        // processors idle.
        let threads = match self.threads {
            0 => quoin_gocompat::max_processors().min(NETWORK_THREADS_MAX),
            configured => configured as usize,
        };
        self.network = Some(NetworkThreads::start(listeners, &self.router, threads, stop)?);
        Ok(())
    }
}

impl RunningMember {
    /// Publishes this member, runs the startup checks, and admits clients.
    pub(super) async fn become_ready(
        &self,
        port: &mut ClientPort,
        services: &Services,
    ) -> Result<(), BootError> {
        let Self { member, config, .. } = self;

        // Until the log is replayed, the view may not show that authentication is enabled.
        while member.view().applied().index < self.recovered_commit {
            sleep(REPLAY_POLL).await;
        }
        if member.view().v2().has_content() {
            let warning = config.check_v2_content().map_err(BootError::Bootstrap)?;
            warning.inspect(log::write);
        }

        self.publish_attributes(port).await?;
        publish::wait_for_cluster_version(member).await;

        if config.feature_gates.enabled(Feature::InitialCorruptCheck)
            && let Err(error) = self.corruption_checker().initial_check(member.view()).await
        {
            log::error!("checkInitialHashKV failed", "error" => error.to_string());
            return Err(error.into());
        }
        initial_root::enable_auth(self.fs.as_ref(), member, config).await?;
        services.limiter.load_rules();
        self.wait_until_serving(port).await?;

        log::info!("ready to serve client requests");
        log::info!("grpc service status changed", "service" => "", "status" => "SERVING");
        port.router.gate().open();
        port.open()?;
        port.serving_records.iter().for_each(log::write);
        log::write(&config.serving_record(member.id));
        Ok(())
    }

    /// Publishes this member's name and client URLs through Raft. Opens `port` early if the member
    /// is stuck meanwhile.
    async fn publish_attributes(&self, port: &mut ClientPort) -> Result<(), BootError> {
        let Self { member, config, .. } = self;
        let urls = url_strings(&config.advertise_client_urls);
        let published =
            publish::attributes(self.peer_view(), &config.name, &urls, request_timeout(config));

        let mut published = pin!(published);
        let mut status = StatusLine::from_env();
        while timeout(EARLY_OPEN, &mut published).await.is_err() {
            let is_listed = member.view().membership().member(member.id).is_some();
            if member.is_withdrawn() || (member.leader() == 0 && is_listed) {
                port.open()?;
            }
            status.show(member.service().to_serving.map_or(JOINING, Obstacle::message));
        }
        Ok(())
    }

    /// Waits until the member is not withdrawn. It has forgotten at its restart whether it differs
    /// from the others, so it first compares itself with them.
    async fn wait_until_serving(&self, port: &mut ClientPort) -> Result<(), BootError> {
        let monitor = &self.peers.monitor;
        monitor.compare().await;

        let mut status = StatusLine::from_env();
        while self.member.is_withdrawn() || monitor.has_diverged() {
            if let Some(obstacle) = self.member.service().to_serving {
                port.open()?;
                status.show(obstacle.message());
            }
            sleep(WITHDRAWN_POLL).await;
        }
        Ok(())
    }
}

/// Returns etcd's lines for a listener. They have the bound address, from which programs that
/// configure port 0 read the port.
fn serving_records(listener: &ClientListener) -> Vec<LogRecord> {
    let mut records = Vec::new();
    if listener.accepts_plaintext {
        records.push(record!(
            Info,
            "serving client traffic insecurely; this is strongly discouraged!"
        ));
    }
    if listener.tls.is_some() {
        records.push(record!(Info, "serving client traffic securely"));
    }

    let complete = |record: LogRecord| {
        record.with("traffic", listener.traffic.name()).with("address", listener.socket.address())
    };
    records.into_iter().map(complete).collect()
}
