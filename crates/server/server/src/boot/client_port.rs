//! Decides when the client port opens and when the member is ready.
//!
//! A member is ready once it has published itself through Raft, which needs a quorum. If there is
//! no leader or no disk space, the port opens earlier, restricted by `serve::gate`, so that an
//! operator can see why the member is not ready.

use std::io;
use std::time::Duration;

use quoin_cluster::publish;
use quoin_config::{Feature, Url};
use quoin_grpc::Services;
use quoin_log::{self as log, LogRecord, record};
use tokio::sync::watch;
use tokio::time::sleep;

use super::error::BootError;
use super::initial_root;
use super::running::RunningMember;
use quoin_frontend::clock::request_timeout;
use quoin_frontend::serve::{NetworkThreads, Router};
use quoin_frontend::tls::ClientListener;

/// How long a starting member waits for a leader before it opens the client port anyway. A normal
/// restart finds the leader sooner, so clients keep using other endpoints until it is ready.
const EARLY_OPEN: Duration = Duration::from_millis(500);
/// How often startup checks whether the log replay has finished.
const REPLAY_POLL: Duration = Duration::from_millis(2);
const NETWORK_THREADS_MAX: usize = 16;

/// The bound client listeners and, once the port is open, the network threads that serve them.
pub(super) struct ClientPort {
    unopened: Option<(Vec<ClientListener>, watch::Sender<bool>)>,
    router: Router,
    /// The lines that name the listeners once the member is ready.
    serving_records: Vec<LogRecord>,
    /// The value of `--network-threads`.
    threads: u32,
    network: Option<NetworkThreads>,
}

impl ClientPort {
    pub(super) fn new(
        listeners: Vec<ClientListener>,
        router: Router,
        threads: u32,
        stop: watch::Sender<bool>,
    ) -> Self {
        let serving_records = listeners.iter().flat_map(serving_records).collect();
        Self { unopened: Some((listeners, stop)), router, serving_records, threads, network: None }
    }

    /// Returns the network threads, if they were started.
    pub(super) fn into_network(self) -> Option<NetworkThreads> {
        self.network
    }

    /// Starts accepting connections. Does nothing if the port is already open.
    fn open(&mut self) -> io::Result<()> {
        if let Some((listeners, stop)) = self.unopened.take() {
            // One thread per processor: most of an RPC's cost is socket I/O, and fewer threads
            // leave processors idle.
            let threads = match self.threads {
                0 => quoin_gocompat::max_processors().min(NETWORK_THREADS_MAX),
                configured => configured as usize,
            };
            self.network = Some(NetworkThreads::start(listeners, &self.router, threads, stop)?);
        }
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
        let (member, config) = (&self.member, &self.config);
        // Until the log is replayed, the view may not show that authentication is enabled.
        while member.view().applied().index < self.recovered_commit {
            sleep(REPLAY_POLL).await;
        }
        if member.view().v2().has_content() {
            config.check_v2_content().map_err(BootError::Bootstrap)?.inspect(log::write);
        }
        let urls: Vec<String> = config.advertise_client_urls.iter().map(Url::to_string).collect();
        let timeout = request_timeout(config);
        let published = publish::attributes(self.peer_view(), &config.name, &urls, timeout);
        let mut published = std::pin::pin!(published);
        while tokio::time::timeout(EARLY_OPEN, &mut published).await.is_err() {
            if member.is_stuck() && member.view().membership().member(member.id).is_some() {
                port.open()?;
            }
        }
        publish::wait_for_cluster_version(member).await;
        if config.feature_gates.enabled(Feature::InitialCorruptCheck) {
            self.comparison().initial_check(member.view()).await.map_err(|reason| {
                log::error!("checkInitialHashKV failed", "error" => reason.clone());
                BootError::Bootstrap(reason)
            })?;
        }
        initial_root::enable_auth(self.fs.as_ref(), member, config).await?;
        services.limiter.load_rules();
        log::info!("ready to serve client requests");
        log::info!("grpc service status changed", "service" => "", "status" => "SERVING");
        port.serving_records.iter().for_each(log::write);
        port.router.gate().open();
        port.open()?;
        log::write(&config.serving_record(member.id));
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
