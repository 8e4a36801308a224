//! The rounds of a node without data, until it founds a cluster or has been added to one.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quoin_api::replica::replica_id;
use quoin_autopilot::{Newcomer, NewcomerStep, Seat};
use quoin_config::Config;
use quoin_datadir::autopilot::{load_newcomer, save_newcomer};
use quoin_datadir::{Bootstrap, DataDir, RecoverError, kept_directories};
use quoin_log as log;
use quoin_peer::{Dialer, StartupHandler};
use quoin_raft::NodeId;
use quoin_store::{Member, cluster_id, member_id};
use quoin_vfs::FileSystem;
use quoin_wal::WalMetadata;
use serde::{Deserialize, Serialize};

use super::probe::{self, PATH, Prober};
use super::{WaitLog, ms_since, profile, settings};

/// The content of `member/newcomer`.
#[derive(Debug, Default, Serialize, Deserialize)]
struct StoredIdentity {
    /// A random number, from which the ID is derived. It survives a restart, because other nodes
    /// may have founded a cluster with that ID in the meantime.
    nonce: u64,
    /// Whether the node has seen a cluster, after which it never founds one.
    has_seen_cluster: bool,
    /// The decision, which is stored first so that a crash cannot leave a founder without members.
    start: Option<StoredStart>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct StoredStart {
    id: u64,
    cluster: u64,
    /// Empty unless this node founds the cluster.
    founders: Vec<Seat>,
}

/// A blank node's search for its cluster.
pub struct NewcomerRounds<'a> {
    config: &'a Config,
    fs: &'a dyn FileSystem,
    dir: &'a DataDir,
    stored: StoredIdentity,
    newcomer: Arc<Mutex<Newcomer>>,
    started: Instant,
}

/// Returns the stored decision to found or join a cluster, if any, so that a start that was
/// interrupted before its WAL was complete resumes with the same IDs.
///
/// # Errors
/// Fails if the file is unreadable.
pub fn stored_bootstrap(
    fs: &dyn FileSystem,
    dir: &DataDir,
) -> Result<Option<Bootstrap>, RecoverError> {
    Ok(load(fs, dir)?.and_then(|stored| stored.start).map(StoredStart::into_bootstrap))
}

impl<'a> NewcomerRounds<'a> {
    /// Loads or creates the node's identity. `is_permitted` is whether it may found a cluster.
    ///
    /// # Errors
    /// Fails if it cannot be read or stored.
    pub fn new(
        config: &'a Config,
        is_permitted: bool,
        fs: &'a dyn FileSystem,
        dir: &'a DataDir,
    ) -> Result<Self, RecoverError> {
        let stored = load(fs, dir)?;
        let stored =
            stored.unwrap_or_else(|| StoredIdentity { nonce: new_nonce(), ..Default::default() });
        save(fs, dir, &stored)?;

        // Data directories that were set aside prove that a cluster has existed.
        let may_found =
            is_permitted && !stored.has_seen_cluster && kept_directories(fs, dir).is_empty();
        let profile = profile(config, id(config, stored.nonce));
        let newcomer = Arc::new(Mutex::new(Newcomer::new(profile, settings(config), may_found)));
        Ok(Self { config, fs, dir, stored, newcomer, started: Instant::now() })
    }

    /// Returns the handler of other nodes' probes, which must be served during [`Self::run`].
    pub fn handler(&self) -> StartupHandler {
        let newcomer = Arc::clone(&self.newcomer);
        let started = self.started;
        Arc::new(move |request| {
            let newcomer = Arc::clone(&newcomer);
            Box::pin(async move {
                let report = |hello: &_| newcomer.lock().respond(hello, ms_since(started));
                match request.uri().path() {
                    PATH => Some(probe::reply(request, report).await),
                    crate::startup::FOUNDING_PATH => Some(http::Response::new(String::new())),
                    _ => None,
                }
            })
        })
    }

    /// Probes the other nodes until this node, which has no data, can found or join a cluster.
    /// Stores the decision before returning it. There is no time limit.
    ///
    /// # Errors
    /// Fails if the decision cannot be stored.
    pub async fn run(mut self, dialer: &Dialer) -> Result<Bootstrap, RecoverError> {
        let prober = Prober::new(self.config, dialer);
        let mut waits = WaitLog::default();
        let pause = Duration::from_millis(settings(self.config).round_ms());
        let mut could_found = self.newcomer.lock().may_found();

        let (cluster, founders) = loop {
            let (hello, urls) = self.newcomer.lock().probes();
            let probes = prober.probe(&hello, urls).await;
            let step = self.newcomer.lock().round(&probes, ms_since(self.started));

            if could_found && !self.newcomer.lock().may_found() {
                could_found = false;
                self.stored.has_seen_cluster = true;
                save(self.fs, self.dir, &self.stored)?;
            }

            match step {
                NewcomerStep::Wait(reason) => {
                    waits.update(Some(reason));
                }
                // The cluster has already used this node's ID.
                NewcomerStep::RenewId => {
                    self.stored.nonce = new_nonce();
                    save(self.fs, self.dir, &self.stored)?;
                    self.newcomer.lock().renew_id(id(self.config, self.stored.nonce));
                }
                // Another node has founded the planned cluster. Each founder writes the same first
                // entries, and any other node starts with an empty log.
                NewcomerStep::Join { cluster, planned } if founded_id(&planned) == cluster => {
                    let own = id(self.config, self.stored.nonce);
                    let is_founder = planned.iter().any(|seat| seat.id == own);
                    break (cluster, if is_founder { planned } else { Vec::new() });
                }
                NewcomerStep::Join { cluster, .. } => break (cluster, Vec::new()),
                NewcomerStep::Found(seats) => break (founded_id(&seats), seats),
            }

            tokio::time::sleep(pause).await;
        };

        let names: Vec<String> = founders.iter().map(|seat| seat.name.clone()).collect();
        let cluster_text = format!("{cluster:x}");
        if names.is_empty() {
            log::info!("autopilot joins a cluster that has added this node",
                "cluster-id" => cluster_text);
        } else {
            log::info!("autopilot founds a cluster; all known nodes are blank and agree",
                "cluster-id" => cluster_text, "founders" => names);
        }

        let start = StoredStart { id: id(self.config, self.stored.nonce), cluster, founders };
        self.stored.start = Some(start.clone());
        save(self.fs, self.dir, &self.stored)?;
        Ok(start.into_bootstrap())
    }
}

impl std::fmt::Debug for NewcomerRounds<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NewcomerRounds").field("newcomer", &self.newcomer).finish_non_exhaustive()
    }
}

impl StoredStart {
    /// Returns the IDs and initial members of the new WAL. A node that joins has no initial
    /// members.
    fn into_bootstrap(self) -> Bootstrap {
        let member = |Seat { id, name, peer_urls, .. }: Seat| Member {
            id,
            name,
            peer_urls,
            ..Member::default()
        };
        let metadata = WalMetadata { node: NodeId(self.id), cluster: self.cluster };
        Bootstrap { metadata, members: self.founders.into_iter().map(member).collect() }
    }
}

/// Derives the member ID. It includes the name, because machines may be cloned from a waiting node.
fn id(config: &Config, nonce: u64) -> u64 {
    let id = member_id(std::slice::from_ref(&config.name), &nonce.to_string(), None);
    if config.read_replica { replica_id(id) } else { id }
}

/// Derives the cluster ID from everything in the first entries, so that equal IDs mean equal logs.
fn founded_id(founders: &[Seat]) -> u64 {
    let hash = |it: &Seat| member_id(&it.peer_urls, &format!("{:x} {}", it.id, it.name), None);
    cluster_id(&founders.iter().map(hash).collect::<Vec<u64>>())
}

/// Returns a random number to derive the member ID from. `RandomState` supplies the randomness.
fn new_nonce() -> u64 {
    RandomState::new().hash_one(std::process::id())
}

/// Reads this node's identity from `member/newcomer`. Returns `None` if it is missing or
/// unparsable.
fn load(fs: &dyn FileSystem, dir: &DataDir) -> Result<Option<StoredIdentity>, RecoverError> {
    // The checksum is valid, so only another release can have written something else. A new
    // identity is always safe.
    Ok(load_newcomer(fs, dir)?.and_then(|text| serde_json::from_str(&text).ok()))
}

fn save(fs: &dyn FileSystem, dir: &DataDir, stored: &StoredIdentity) -> Result<(), RecoverError> {
    save_newcomer(fs, dir, &serde_json::to_string(stored).expect("an identity serializes to JSON"))
}
