//! The harness for members on one machine: configures, starts, stops and resizes them.
//!
//! A member has one data directory and, by default, one YAML configuration file with exactly the
//! keys that an operator writes for a small static cluster. Ports are chosen when the cluster is
//! created; if another process takes one before the first start, the whole cluster is retried on
//! new ports.

mod membership;
mod tools;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quoin_api::etcdserverpb::{MoveLeaderRequest, StatusRequest, StatusResponse};
use tonic::Response;

pub use membership::retry_until_ready;
pub use tools::SAME_IDS;

use crate::certificates::CertificateAuthority;
use crate::load::runtime;
use crate::ports::free_port;
use crate::rpc;
use crate::server::{Launch, READY, START_TIMEOUT, Server};
use crate::temp_dir::TempDir;
use crate::wait;

/// Maximum attempts to start a cluster when a port is already in use.
const PORT_ATTEMPTS: usize = 5;
/// Timeout of a `Status` RPC, which a member serves from memory.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The configuration of one member.
#[derive(Clone, Debug)]
pub struct Member {
    /// `name`
    pub name: String,
    /// `data-dir`
    pub data_dir: PathBuf,
    /// `listen-client-urls` and `advertise-client-urls`
    pub client_url: String,
    /// `listen-peer-urls`
    pub peer_url: String,
    /// `initial-advertise-peer-urls`
    pub advertised_peer_url: String,
    /// `initial-cluster`
    pub initial_cluster: String,
    /// Additional settings. They override the fields above.
    pub settings: Vec<(&'static str, String)>,
    /// The environment variables.
    pub env: Vec<(&'static str, String)>,
}

impl Member {
    /// Configures a single-member cluster on free ports, with its data under `dir`.
    pub fn single_member(dir: &Path, name: &str) -> Self {
        let peer_url = format!("http://127.0.0.1:{}", free_port());
        Self {
            name: name.to_owned(),
            data_dir: dir.join(format!("{name}.etcd")),
            client_url: format!("http://127.0.0.1:{}", free_port()),
            advertised_peer_url: peer_url.clone(),
            initial_cluster: format!("{name}={peer_url}"),
            peer_url,
            settings: Vec::new(),
            env: Vec::new(),
        }
    }

    /// Creates the directory `home` and configures a separate member there with the same IDs and
    /// settings as this one, so that their responses are comparable.
    ///
    /// # Panics
    /// If the directory cannot be created.
    #[must_use]
    pub fn twin(&self, home: &Path) -> Self {
        std::fs::create_dir(home).expect("a new directory");
        Self {
            advertised_peer_url: self.advertised_peer_url.clone(),
            initial_cluster: self.initial_cluster.clone(),
            settings: self.settings.clone(),
            ..Self::single_member(home, &self.name)
        }
    }

    /// Starts a [`Self::twin`] in `home`, and returns it with its client URL.
    pub fn start_twin(&self, program: &Path, home: &Path) -> (Server, String) {
        let twin = self.twin(home);
        (twin.launch(program, home).start(), twin.client_url)
    }

    /// Sets a flag for the next start, in place of an earlier value.
    pub fn set(&mut self, flag: &'static str, value: &str) {
        self.unset(flag);
        self.settings.push((flag, value.to_owned()));
    }

    /// Sets several flags.
    pub fn set_all(&mut self, settings: &[(&'static str, impl AsRef<str>)]) {
        settings.iter().for_each(|(flag, value)| self.set(flag, value.as_ref()));
    }

    /// Returns a flag to its default.
    pub fn unset(&mut self, flag: &str) {
        self.settings.retain(|(other, _)| *other != flag);
    }

    /// Returns this member with other settings.
    #[must_use]
    pub fn with(&self, settings: &[(&'static str, &str)]) -> Self {
        let mut member = self.clone();
        member.set_all(settings);
        member
    }

    /// Changes the peer URLs, of this member and of its initial cluster, to HTTPS.
    pub fn secure_peer_urls(&mut self) {
        for url in [&mut self.peer_url, &mut self.advertised_peer_url, &mut self.initial_cluster] {
            *url = url.replace("http:", "https:");
        }
    }

    /// Serves clients over HTTPS with the certificate `name`. These settings exist only as flags.
    pub fn secure_clients(&mut self, authority: &CertificateAuthority, name: &str) {
        let [certificate, key] = authority.files(name);
        self.client_url = self.client_url.replace("http:", "https:");
        self.set_all(&[("cert-file", certificate), ("key-file", key)]);
    }

    /// Like [`Self::secure_clients`] for peers, which must present a certificate of `authority`.
    pub fn secure_peers(&mut self, authority: &CertificateAuthority, name: &str) {
        let [certificate, key] = authority.files(name);
        self.secure_peer_urls();
        self.set_all(&[("peer-cert-file", certificate), ("peer-key-file", key)]);
        self.set("peer-trusted-ca-file", &authority.path("ca.pem"));
        self.set("peer-client-cert-auth", "true");
    }

    /// Returns all settings as name-value pairs.
    fn all_settings(&self) -> Vec<(&'static str, String)> {
        let mut all = vec![
            ("name", self.name.clone()),
            ("data-dir", self.data_dir.display().to_string()),
            ("listen-client-urls", self.client_url.clone()),
            ("advertise-client-urls", self.client_url.clone()),
            ("listen-peer-urls", self.peer_url.clone()),
            ("initial-advertise-peer-urls", self.advertised_peer_url.clone()),
            ("initial-cluster", self.initial_cluster.clone()),
            ("initial-cluster-token", "quoin-tests".to_owned()),
            ("initial-cluster-state", "new".to_owned()),
        ];
        all.retain(|(key, _)| self.settings.iter().all(|(given, _)| given != key));
        all.extend(self.settings.iter().cloned());
        all
    }

    /// Renders the configuration file.
    pub fn yaml(&self) -> String {
        let mut text = String::new();
        for (key, value) in self.all_settings() {
            writeln!(text, "{key}: {value}").expect("writing to a String cannot fail");
        }
        text
    }

    /// Returns a command that configures the member with flags, for settings that a configuration
    /// file cannot express.
    pub fn launch_by_flags(&self, program: &Path, dir: &Path) -> Launch {
        let settings = self.all_settings();
        let flags = settings.iter().map(|(flag, value)| format!("--{flag}={value}"));
        let flags: Vec<String> = flags.collect();
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        self.command(program, dir).args(&flags)
    }

    /// Writes the configuration file to `dir` and returns the command that starts the member with
    /// it.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn launch(&self, program: &Path, dir: &Path) -> Launch {
        let file = dir.join(format!("{}.yaml", self.name));
        std::fs::write(&file, self.yaml()).unwrap_or_else(|error| panic!("{file:?}: {error}"));
        self.command(program, dir).args(&["--config-file", &file.display().to_string()])
    }

    fn command(&self, program: &Path, dir: &Path) -> Launch {
        let launch = Launch::new(program, dir, &self.name);
        self.env.iter().fold(launch, |launch, (name, value)| launch.env(name, value))
    }
}

/// A cluster. Members are addressed by zero-based index.
#[derive(Debug)]
pub struct Cluster {
    /// The configuration of each member.
    pub members: Vec<Member>,
    /// Whether the members get flags instead of a configuration file.
    pub uses_flags: bool,
    servers: Vec<Option<Server>>,
    programs: Vec<PathBuf>,
    // Declared last, so that the processes are killed before their files are removed.
    dir: TempDir,
}

impl Cluster {
    /// Starts `size` members running `program` and waits until all are ready.
    ///
    /// # Panics
    /// If startup fails for any reason other than a port conflict, which is retried.
    pub fn start(program: &Path, size: usize, label: &str) -> Self {
        Self::start_with(program, size, label, &[])
    }

    /// Like `start`, but runs one member with each of `programs`.
    ///
    /// # Panics
    /// See [`Cluster::start`].
    pub fn start_mixed(programs: &[PathBuf], label: &str) -> Self {
        Self::start_prepared(|| Self::prepare_mixed(programs, label), &[])
    }

    /// Like `start`, but adds `settings` to every member's configuration.
    ///
    /// # Panics
    /// See [`Cluster::start`].
    pub fn start_with(
        program: &Path,
        size: usize,
        label: &str,
        settings: &[(&'static str, &str)],
    ) -> Self {
        Self::start_prepared(|| Self::prepare(program, size, label), settings)
    }

    /// Starts one member with a configuration file, and returns it with its client URL.
    pub fn alone(program: &Path, label: &str, settings: &[(&'static str, &str)]) -> (Self, String) {
        let cluster = Self::start_with(program, 1, label, settings);
        let url = cluster.members[0].client_url.clone();
        (cluster, url)
    }

    /// Like `alone`, but with flags.
    pub fn alone_by_flags(
        program: &Path,
        label: &str,
        settings: &[(&'static str, &str)],
    ) -> (Self, String) {
        let prepare = || Self { uses_flags: true, ..Self::prepare(program, 1, label) };
        let cluster = Self::start_prepared(prepare, settings);
        let url = cluster.members[0].client_url.clone();
        (cluster, url)
    }

    fn start_prepared(prepare: impl Fn() -> Self, settings: &[(&'static str, &str)]) -> Self {
        for attempt in 1.. {
            let mut cluster = prepare();
            cluster.set_all(settings);
            match cluster.start_all() {
                Ok(()) => return cluster,
                Err(error) => {
                    let taken = error.contains("address already in use");
                    assert!(taken && attempt < PORT_ATTEMPTS, "{error}");
                }
            }
        }
        unreachable!("the assertion above bounds the attempts")
    }

    /// Configures a cluster without writing configuration files or starting any member.
    pub fn prepare(program: &Path, size: usize, label: &str) -> Self {
        Self::prepare_mixed(&vec![program.to_owned(); size], label)
    }

    /// Like `prepare`, but with one member for each of `programs`.
    pub fn prepare_mixed(programs: &[PathBuf], label: &str) -> Self {
        let (dir, size) = (TempDir::new(label), programs.len());
        let names = (1..=size).map(|number| format!("m{number}"));
        let mut members: Vec<Member> =
            names.map(|name| Member::single_member(dir.path(), &name)).collect();
        let everyone: Vec<String> =
            members.iter().map(|member| member.initial_cluster.clone()).collect();
        for member in &mut members {
            member.initial_cluster = everyone.join(",");
        }
        let servers = members.iter().map(|_| None).collect();
        Self { members, uses_flags: false, servers, programs: programs.to_owned(), dir }
    }

    /// Sets flags for the next start of every member.
    pub fn set_all(&mut self, settings: &[(&'static str, &str)]) {
        self.members.iter_mut().for_each(|member| member.set_all(settings));
    }

    /// Starts every stopped member and waits until all are ready. A quorum must start together,
    /// because no member is ready until there is a leader.
    ///
    /// # Errors
    /// If a member is not ready in time. The error includes its log.
    pub fn start_all(&mut self) -> Result<(), String> {
        for position in 0..self.members.len() {
            if self.servers[position].is_none() {
                self.spawn(position);
            }
        }
        (0..self.members.len()).try_for_each(|position| self.wait_ready(position, START_TIMEOUT))
    }

    /// Selects the program that a member runs from its next start.
    pub fn set_program(&mut self, position: usize, program: &Path) {
        program.clone_into(&mut self.programs[position]);
    }

    /// Returns the command that starts a member.
    pub fn launch(&self, position: usize) -> Launch {
        let launch = if self.uses_flags { Member::launch_by_flags } else { Member::launch };
        launch(&self.members[position], &self.programs[position], self.dir.path())
    }

    /// Starts one member without waiting for it to be ready.
    pub fn spawn(&mut self, position: usize) {
        self.spawn_as(position, &self.launch(position));
    }

    /// Like `spawn`, with another command. A position after the members holds a witness.
    pub fn spawn_as(&mut self, position: usize, launch: &Launch) {
        self.servers.resize_with(self.servers.len().max(position + 1), || None);
        self.servers[position] = Some(Server::spawn(launch));
    }

    /// Kills a member if it runs, starts it, and waits until it is ready.
    ///
    /// # Panics
    /// If the member is not ready in time.
    #[track_caller]
    pub fn restart(&mut self, position: usize) {
        self.kill(position);
        self.spawn(position);
        self.wait_log(position, READY);
    }

    /// Stops a member if it runs, and restarts it with `program` on the same directory.
    #[track_caller]
    pub fn switch(&mut self, position: usize, program: &Path) {
        if self.is_up(position) {
            self.stop(position);
        }
        self.set_program(position, program);
        self.restart(position);
    }

    /// Starts all members, which must be stopped, with `program`.
    ///
    /// # Panics
    /// If a member is not ready in time.
    pub fn switch_all(&mut self, program: &Path) {
        self.programs.fill(program.to_owned());
        self.start_all().unwrap_or_else(|error| panic!("{error}"));
    }

    /// Waits until a started member is ready to serve clients.
    ///
    /// # Errors
    /// If the member is not ready in time.
    pub fn wait_ready(&mut self, position: usize, within: Duration) -> Result<(), String> {
        let name = self.members[position].name.clone();
        let error = |text| format!("{name}: {text}");
        self.server(position).wait_ready(within).map_err(error)
    }

    /// Returns the process of a running member.
    ///
    /// # Panics
    /// If the member is not running.
    pub fn server(&mut self, position: usize) -> &mut Server {
        self.servers[position].as_mut().expect("the member was started")
    }

    /// Kills a member with SIGKILL. Does nothing if the member is not running.
    pub fn kill(&mut self, position: usize) {
        if let Some(mut server) = self.servers.get_mut(position).and_then(Option::take) {
            server.kill();
        }
    }

    /// Kills a member, and deletes its data directory if it exists.
    ///
    /// # Panics
    /// If the directory cannot be deleted.
    pub fn wipe(&mut self, position: usize) {
        self.kill(position);
        let dir = &self.members[position].data_dir;
        if dir.exists() {
            std::fs::remove_dir_all(dir).unwrap_or_else(|error| panic!("{dir:?}: {error}"));
        }
    }

    /// Stops a member with SIGTERM.
    ///
    /// # Panics
    /// If the member is not running, or does not exit in time.
    pub fn stop(&mut self, position: usize) {
        self.server(position).stop();
        self.servers[position] = None;
    }

    /// Waits until the log of a running member contains `text`.
    ///
    /// # Panics
    /// If the member exits first, or the wait times out.
    #[track_caller]
    pub fn wait_log(&mut self, position: usize, text: &str) {
        self.server(position).expect_log(text);
    }

    /// Returns the log of a member's latest start.
    pub fn log(&self, position: usize) -> String {
        self.servers[position].as_ref().expect("the member was started").log_text()
    }

    /// Returns the first log line that shows that a member did not start from its files as they
    /// were.
    pub fn logged_repair(&self, position: usize) -> Option<String> {
        const REPAIRS: [&str; 3] = ["corrupt", "incomplete", "rebuild"];
        let is_repair = |line: &&str| {
            !line.contains("\"info\"") && REPAIRS.iter().any(|word| line.contains(word))
        };
        self.log(position).lines().find(is_repair).map(str::to_owned)
    }

    /// Returns whether a member has been started and not killed since.
    pub fn is_up(&self, position: usize) -> bool {
        self.servers.get(position).is_some_and(Option::is_some)
    }

    /// Returns whether a member has been started and has not exited.
    pub fn is_running(&mut self, position: usize) -> bool {
        self.is_up(position) && self.server(position).try_exit().is_none()
    }

    /// Returns the client URLs of all members, in order.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client_url.clone()).collect()
    }

    /// Waits until the first member knows a leader, and returns its index.
    ///
    /// # Panics
    /// If no leader is elected in time.
    pub async fn leader(&self) -> usize {
        wait::until_ok_async("there is a leader", async || {
            leader_known_to(&self.endpoints(), 0).await.ok_or_else(|| self.logs())
        })
        .await
    }

    /// Like `leader`, outside a runtime.
    pub fn leader_blocking(&self) -> usize {
        runtime().block_on(self.leader())
    }

    /// Returns the cluster's temporary directory.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the log tails of all running members, for failure messages.
    pub fn logs(&self) -> String {
        let running = self.servers.iter().flatten();
        running.map(Server::log_tail).collect::<Vec<String>>().join("\n")
    }
}

/// Returns the index of the leader according to member `asked`, or `None` if that member or the
/// leader does not respond.
pub async fn leader_known_to(urls: &[String], asked: usize) -> Option<usize> {
    let known = status(&urls[asked]).await?.leader;
    for (position, url) in urls.iter().enumerate() {
        let header = status(url).await.and_then(|status| status.header);
        if header.is_some_and(|header| header.member_id == known) {
            return Some(position);
        }
    }
    None
}

/// Waits until member `asked` knows a leader that responds, and returns the leader's index.
///
/// # Panics
/// If no leader is elected in time.
pub async fn wait_for_leader(urls: &[String], asked: usize) -> usize {
    wait::until_ok_async(&format!("member {asked} knows a leader"), async || {
        leader_known_to(urls, asked).await.ok_or("no leader")
    })
    .await
}

/// Transfers leadership to the member at `to`, and waits until all members report it as the leader.
///
/// # Panics
/// If that does not happen in time.
pub async fn make_leader(urls: &[String], to: usize) {
    wait::until_ok_async(&format!("member {to} leads"), async || {
        let mut known = Vec::new();
        for asked in 0..urls.len() {
            known.push(leader_known_to(urls, asked).await);
        }
        if known.iter().all(|leader| *leader == Some(to)) {
            return Ok(());
        }

        let header = status(&urls[to]).await.and_then(|status| status.header);
        let (Some(from), Some(header)) = (known[to].filter(|from| *from != to), header) else {
            return Err(format!("{known:?}"));
        };
        // The request can race with an election, so retry on any error.
        let mut leader = rpc::maintenance(rpc::channel(&urls[from], STATUS_TIMEOUT));
        let moved = leader.move_leader(MoveLeaderRequest { target_id: header.member_id }).await;
        Err(format!("{known:?}, then {moved:?}"))
    })
    .await;
}

async fn status(url: &str) -> Option<StatusResponse> {
    let mut member = rpc::maintenance(rpc::channel(url, STATUS_TIMEOUT));
    member.status(StatusRequest {}).await.ok().map(Response::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_file_has_exactly_the_static_cluster_keys() {
        let cluster = Cluster::prepare(Path::new("none"), 3, "keys");
        let yaml = cluster.members[1].yaml();
        let keys: Vec<&str> = yaml.lines().filter_map(|line| line.split(": ").next()).collect();
        assert_eq!(
            keys,
            [
                "name",
                "data-dir",
                "listen-client-urls",
                "advertise-client-urls",
                "listen-peer-urls",
                "initial-advertise-peer-urls",
                "initial-cluster",
                "initial-cluster-token",
                "initial-cluster-state",
            ]
        );
        assert_eq!(cluster.members[1].initial_cluster.matches("http://127.0.0.1:").count(), 3);
    }
}
