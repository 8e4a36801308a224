//! A cluster of server processes on the loopback interface. Dropping it kills the processes.

use std::ffi::OsStr;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use prost::Message;
use quoin_api::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberRemoveRequest, MemberRemoveResponse, MoveLeaderRequest, MoveLeaderResponse, RangeRequest,
    RangeResponse, StatusRequest, StatusResponse,
};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::certificates::BenchCertificates;
use crate::Error;
use crate::access::ClientSecurity;
use crate::call::call_with;
use crate::channel::ClientTarget;
use crate::workload::RequestMode;

/// Timeout for a new cluster to serve its first linearizable read.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a restarted or replaced member, which may have to load many gigabytes.
const RECOVERY_TIMEOUT: Duration = Duration::from_mins(30);
/// Timeout for a status request or a membership change, which may arrive under overload.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for one attempt to transfer the leadership.
const MOVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a single readiness request.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between attempts of an administrative request.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Delay between the probes that time a start or a stop.
const PROBE_INTERVAL: Duration = Duration::from_millis(1);
/// Backend quota for all servers, large enough never to be reached.
const QUOTA: &str = "8589934592";
/// A quota of 128 GiB, for the scenarios with large stores.
pub(crate) const LARGE_QUOTA: &str = "--quota-backend-bytes=137438953472";
/// Number of log lines shown when a server exits unexpectedly.
const LOG_LINES: usize = 5;

/// Running member processes and their data directory.
#[derive(Debug)]
pub(crate) struct BenchCluster {
    members: Vec<ServerProcess>,
    endpoints: Vec<SocketAddr>,
    peer_urls: Vec<String>,
    access: ClientSecurity,
    certificates: Option<BenchCertificates>,
    /// Declared after `members` so that the processes are killed before the directory is removed.
    directory: BenchDir,
}

impl BenchCluster {
    /// Starts `count` members with the extra `flags` and waits until each serves requests.
    pub(crate) fn start(
        program: &Path,
        count: usize,
        parent: &Path,
        flags: &[&str],
    ) -> Result<Self, Error> {
        Self::start_with(program, count, parent, flags, false, &|_, command| command)
    }

    /// Like [`Self::start`]. If `tls` is set, clients and peers must use mutual TLS. `adapt` gets
    /// each member's index and command, and returns the command to run.
    pub(crate) fn start_with(
        program: &Path,
        count: usize,
        parent: &Path,
        flags: &[&str],
        tls: bool,
        adapt: &dyn Fn(usize, Command) -> Command,
    ) -> Result<Self, Error> {
        let directory = BenchDir::create(parent)?;
        let certificates = tls.then(|| BenchCertificates::generate(&directory.path)).transpose()?;
        let access = certificates.as_ref().map(BenchCertificates::client).transpose()?;

        let scheme = if tls { "https" } else { "http" };
        let url = |port: u16| format!("{scheme}://{}:{port}", Ipv4Addr::LOCALHOST);
        let ports = free_ports(count * 2)?;
        let (client_ports, peer_ports) = ports.split_at(count);
        let peers: Vec<String> = peer_ports.iter().map(|port| url(*port)).collect();
        let initial = initial_cluster(&peers);
        let address = |port: &u16| SocketAddr::from((Ipv4Addr::LOCALHOST, *port));
        let mut cluster = Self {
            members: Vec::with_capacity(count),
            endpoints: client_ports.iter().map(address).collect(),
            peer_urls: peers.clone(),
            access: access.unwrap_or_default(),
            certificates,
            directory,
        };

        for (index, peer) in peers.iter().enumerate() {
            let client = url(client_ports[index]);
            let log = cluster.directory.path.join(format!("m{index}.log"));
            let mut command = Command::new(program);
            command
                .args(["--name", &format!("m{index}"), "--quota-backend-bytes", QUOTA])
                .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
                .args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer])
                .args(["--initial-cluster", &initial])
                .args(cluster.certificates.iter().flat_map(BenchCertificates::server_flags))
                .args(flags)
                .arg("--data-dir")
                .arg(cluster.data_directory(index));
            cluster.members.push(ServerProcess::start(adapt(index, command), log)?);
        }

        cluster.wait_until_ready(START_TIMEOUT)?;
        Ok(cluster)
    }

    /// Returns the members' client addresses.
    pub(crate) fn endpoints(&self) -> &[SocketAddr] {
        &self.endpoints
    }

    /// Returns the members' process IDs.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.members.iter().map(ServerProcess::pid).collect()
    }

    /// Returns the settings that clients need to connect.
    pub(crate) fn access(&self) -> &ClientSecurity {
        &self.access
    }

    /// Returns all members as a target for clients.
    pub(crate) fn target(&self) -> ClientTarget {
        ClientTarget { endpoints: self.endpoints.clone(), access: self.access.clone() }
    }

    /// Returns the members' client URLs.
    pub(crate) fn client_urls(&self) -> Vec<String> {
        let scheme = if self.certificates.is_some() { "https" } else { "http" };
        self.endpoints.iter().map(|endpoint| format!("{scheme}://{endpoint}")).collect()
    }

    /// Returns the certificate files, if the cluster uses TLS.
    pub(crate) fn certificates(&self) -> Option<&BenchCertificates> {
        self.certificates.as_ref()
    }

    /// Returns a path on the members' disk that is removed with the cluster.
    pub(crate) fn scratch_path(&self, name: &str) -> PathBuf {
        self.directory.path.join(name)
    }

    /// Returns the data directory of member `index`.
    pub(crate) fn data_directory(&self, index: usize) -> PathBuf {
        self.directory.path.join(format!("m{index}"))
    }

    /// Returns the status of member `index`.
    pub(crate) fn status(&self, index: usize) -> Result<StatusResponse, Error> {
        let path = "/etcdserverpb.Maintenance/Status";
        call_with(&self.access, self.endpoints[index], path, &StatusRequest {}, ADMIN_TIMEOUT)
    }

    /// Returns the leader's client address.
    pub(crate) fn leader(&self) -> Result<SocketAddr, Error> {
        for (index, endpoint) in self.endpoints.iter().enumerate() {
            let status = self.status(index)?;
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return Ok(*endpoint);
            }
        }
        Err(Error::Server("no member reports being the leader".to_owned()))
    }

    /// Makes member `index` the leader, and waits until every member serves requests.
    pub(crate) fn move_leader(&mut self, index: usize) -> Result<(), Error> {
        let target_id = self.status(index)?.header.unwrap_or_default().member_id;
        let request = MoveLeaderRequest { target_id };
        let path = "/etcdserverpb.Maintenance/MoveLeader";

        // A transfer to a slow member can time out, or end with another leader.
        let deadline = Instant::now() + ADMIN_TIMEOUT;
        loop {
            let moved: Result<MoveLeaderResponse, Error> = self
                .leader()
                .and_then(|leader| call_with(&self.access, leader, path, &request, MOVE_TIMEOUT));
            self.wait_until_ready(START_TIMEOUT)?;
            if self.status(index)?.leader == target_id {
                return Ok(());
            }
            if Instant::now() > deadline {
                moved?;
                return Err(Error::Server(format!("m{index} does not remain the leader")));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Kills member `index` and starts it again on the same data. Returns the new process ID.
    pub(crate) fn restart(&mut self, index: usize) -> Result<u32, Error> {
        self.members[index].kill();
        self.members[index].respawn()?;
        Ok(self.members[index].pid())
    }

    /// Stops member `index` with SIGTERM. Its CPU clock stays readable until its next start.
    pub(crate) fn terminate(&self, index: usize) -> Result<(), Error> {
        let pid = Pid::from_child(&self.members[index].child);
        let failed = |cause: rustix::io::Errno| Error::io("SIGTERM", cause.into());
        kill_process(pid, Signal::TERM).map_err(failed)?;

        let deadline = Instant::now() + ADMIN_TIMEOUT;
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        while Instant::now() < deadline {
            let Some(status) = waitid(WaitId::Pid(pid), options).map_err(failed)? else {
                std::thread::sleep(PROBE_INTERVAL);
                continue;
            };

            // etcd raises the signal again once it has stopped.
            let is_raised = status.terminating_signal() == Some(Signal::TERM.as_raw());
            if is_raised || status.exit_status() == Some(0) {
                return Ok(());
            }
            return Err(Error::Server(format!("m{index} failed to stop: {status:?}")));
        }
        Err(Error::Server(format!("m{index} does not stop")))
    }

    /// Kills member `index`, and deletes its data.
    pub(crate) fn wipe(&mut self, index: usize) -> Result<(), Error> {
        self.members[index].kill();
        let directory = self.data_directory(index);
        std::fs::remove_dir_all(&directory)
            .map_err(|cause| Error::io(directory.display().to_string(), cause))
    }

    /// Returns the flags with which a restore writes the data of member `index`.
    pub(crate) fn restore_flags(&self, index: usize) -> [String; 3] {
        [
            format!("--name=m{index}"),
            format!("--initial-cluster={}", initial_cluster(&self.peer_urls)),
            format!("--data-dir={}", self.data_directory(index).display()),
        ]
    }

    /// Returns the peer URL of member `index`.
    pub(crate) fn peer_url(&self, index: usize) -> &str {
        &self.peer_urls[index]
    }

    /// Runs member `index` with etcd's `program` on `data`, and waits until it serves.
    pub(crate) fn take_over(
        &mut self,
        index: usize,
        program: &Path,
        data: &Path,
    ) -> Result<(), Error> {
        let mut command = Command::new(program);
        let is_known = |flag: &&OsStr| !flag.as_encoded_bytes().starts_with(b"--backup-");
        command.args(self.members[index].command.get_args().filter(is_known));
        command.arg("--data-dir").arg(data);
        self.members[index].command = command;
        self.restart(index)?;
        self.wait_until_caught_up()
    }

    /// Kills member `index`, deletes its data, and adds it again through the member at `other`.
    pub(crate) fn replace(&mut self, index: usize, other: SocketAddr) -> Result<(), Error> {
        self.readmit(index, other)?;
        self.restart(index).map(drop)
    }

    /// Like [`Self::replace`], without starting the member.
    pub(crate) fn readmit(&mut self, index: usize, other: SocketAddr) -> Result<(), Error> {
        let id = self.status(index)?.header.unwrap_or_default().member_id;
        self.wipe(index)?;
        self.change::<MemberRemoveResponse>(other, "MemberRemove", &MemberRemoveRequest { id })?;
        let peer_ur_ls = vec![self.peer_urls[index].clone()];
        let add = MemberAddRequest { peer_ur_ls, is_learner: false };
        self.change::<MemberAddResponse>(other, "MemberAdd", &add)?;
        // The new member checks its configuration against any peer, so all must have applied it.
        let list = MemberListRequest { linearizable: true };
        for endpoint in self.endpoints.iter().filter(|it| **it != self.endpoints[index]) {
            self.change::<MemberListResponse>(*endpoint, "MemberList", &list)?;
        }
        self.members[index].command.arg("--initial-cluster-state=existing");
        Ok(())
    }

    /// Adds a read replica to a cluster without TLS, and waits until it serves requests. `route`
    /// maps the address of its peer listener to the address that the other members dial.
    pub(crate) fn add_replica(
        &mut self,
        etcdctl: &Path,
        route: impl FnOnce(SocketAddr) -> std::io::Result<SocketAddr>,
    ) -> Result<(), Error> {
        let index = self.members.len();
        let ports = free_ports(2)?;
        let [client, peer] = [0, 1].map(|at| SocketAddr::from((Ipv4Addr::LOCALHOST, ports[at])));
        let advertised = route(peer).map_err(|cause| Error::io("peer proxy", cause))?;
        let name = format!("m{index}");
        let url = format!("http://{advertised}");

        let mut add = Command::new(etcdctl);
        add.args(["member", "add", &name, "--read-replica", "--peer-urls", &url]);
        run_until_success(add.arg(format!("--endpoints={}", self.leader()?)))?;
        self.wait_until_ready(START_TIMEOUT)?;

        self.endpoints.push(client);
        self.peer_urls.push(url.clone());
        let initial = initial_cluster(&self.peer_urls);

        // Later flags override those of the first member.
        let first = &self.members[0].command;
        let mut command = Command::new(first.get_program());
        command
            .args(first.get_args())
            .args(["--name", &name, "--read-replica", "--initial-cluster-state=existing"])
            .args(["listen", "advertise"].map(|it| format!("--{it}-client-urls=http://{client}")))
            .arg(format!("--listen-peer-urls=http://{peer}"))
            .args(["--initial-advertise-peer-urls", &url, "--initial-cluster", &initial])
            .arg("--data-dir")
            .arg(self.data_directory(index));

        let log = self.directory.path.join(format!("{name}.log"));
        self.members.push(ServerProcess::start(command, log)?);
        self.wait_until_ready(START_TIMEOUT)
    }

    /// Stops the process of member `index` with SIGSTOP.
    pub(crate) fn freeze(&self, index: usize) -> Result<(), Error> {
        kill_process(Pid::from_child(&self.members[index].child), Signal::STOP)
            .map_err(|cause| Error::io("SIGSTOP", cause.into()))
    }

    /// Waits until every member serves a linearizable read, even one that must recover first.
    pub(crate) fn wait_until_caught_up(&mut self) -> Result<(), Error> {
        self.wait_until_ready(RECOVERY_TIMEOUT)
    }

    /// Returns an error if any member process has exited.
    pub(crate) fn check_running(&mut self) -> Result<(), Error> {
        self.members.iter_mut().try_for_each(ServerProcess::check_running)
    }

    /// Calls a membership method with retries: servers reject changes while peers are new.
    fn change<R: Message + Default>(
        &self,
        endpoint: SocketAddr,
        method: &str,
        request: &impl Message,
    ) -> Result<R, Error> {
        let path = format!("/etcdserverpb.Cluster/{method}");
        let deadline = Instant::now() + ADMIN_TIMEOUT;
        loop {
            match call_with(&self.access, endpoint, &path, request, ADMIN_TIMEOUT) {
                Err(_) if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
                outcome => return outcome,
            }
        }
    }

    fn wait_until_ready(&mut self, timeout: Duration) -> Result<(), Error> {
        let (deadline, access) = (Instant::now() + timeout, self.access.clone());
        self.endpoints.clone().into_iter().try_for_each(|endpoint| {
            wait_for_read(&access, endpoint, deadline, || self.check_running())
        })
    }
}

/// Repeats a linearizable read until it succeeds, or `check` fails.
fn wait_for_read(
    access: &ClientSecurity,
    endpoint: SocketAddr,
    deadline: Instant,
    mut check: impl FnMut() -> Result<(), Error>,
) -> Result<(), Error> {
    let probe = RangeRequest { key: b"ready".to_vec().into(), ..Default::default() };
    let path = RequestMode::RangeLinearizable.path();
    while let Err(error) = call_with::<RangeResponse>(access, endpoint, path, &probe, CALL_TIMEOUT)
    {
        check()?;
        if Instant::now() > deadline {
            return Err(error);
        }
        std::thread::sleep(PROBE_INTERVAL);
    }
    Ok(())
}

/// A process that logs to a file and is killed on drop.
#[derive(Debug)]
pub(crate) struct ServerProcess {
    command: Command,
    child: Child,
    log: PathBuf,
}

impl ServerProcess {
    pub(crate) fn start(mut command: Command, log: PathBuf) -> Result<Self, Error> {
        let child = spawn(&mut command, &log)?;
        Ok(Self { command, child, log })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until the process serves a linearizable read at `endpoint`, without TLS.
    pub(crate) fn wait_until_serving(&mut self, endpoint: SocketAddr) -> Result<(), Error> {
        let deadline = Instant::now() + START_TIMEOUT;
        wait_for_read(&ClientSecurity::default(), endpoint, deadline, || self.check_running())
    }

    fn respawn(&mut self) -> Result<(), Error> {
        self.child = spawn(&mut self.command, &self.log)?;
        Ok(())
    }

    fn kill(&mut self) {
        // `kill` fails only if the process has already exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }

    pub(crate) fn check_running(&mut self) -> Result<(), Error> {
        let path = self.log.display().to_string();
        let exit_status = self.child.try_wait().map_err(|cause| Error::io(path, cause))?;
        let Some(status) = exit_status else { return Ok(()) };
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().rev().take(LOG_LINES).collect();
        let lines: Vec<&str> = lines.into_iter().rev().collect();
        Err(Error::Server(format!("a server exited with {status}:\n{}", lines.join("\n"))))
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns the value of `--initial-cluster` for the members with these peer URLs.
fn initial_cluster(peer_urls: &[String]) -> String {
    let members = peer_urls.iter().enumerate().map(|(index, url)| format!("m{index}={url}"));
    members.collect::<Vec<_>>().join(",")
}

/// Starts `command` and appends its output to the file `log`.
fn spawn(command: &mut Command, log: &Path) -> Result<Child, Error> {
    let spawned = File::options().create(true).append(true).open(log).and_then(|output| {
        let errors = output.try_clone()?;
        command.stdin(Stdio::null()).stdout(output).stderr(errors).spawn()
    });
    spawned.map_err(|cause| Error::io(format!("{command:?}"), cause))
}

/// Runs a membership command with retries: servers reject changes while peers are new.
pub(crate) fn run_until_success(command: &mut Command) -> Result<(), Error> {
    let deadline = Instant::now() + ADMIN_TIMEOUT;
    loop {
        let output = command.output().map_err(|cause| Error::io(format!("{command:?}"), cause))?;
        if output.status.success() {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(Error::Server(String::from_utf8_lossy(&output.stderr).into_owned()));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// A temporary directory that is removed on drop.
#[derive(Debug)]
pub(crate) struct BenchDir {
    pub(crate) path: PathBuf,
}

impl BenchDir {
    pub(crate) fn create(parent: &Path) -> Result<Self, Error> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let path = parent.join(format!("quoin-bench-{}-{number}", std::process::id()));
        std::fs::create_dir(&path).map_err(|cause| Error::io(path.display().to_string(), cause))?;
        Ok(Self { path })
    }
}

impl Drop for BenchDir {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            eprintln!("{}: {error}", self.path.display());
        }
    }
}

/// Returns `count` unused ports. All are bound at the same time, which makes them distinct.
pub(crate) fn free_ports(count: usize) -> Result<Vec<u16>, Error> {
    let bind = |_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let listeners: std::io::Result<Vec<TcpListener>> = (0..count).map(bind).collect();
    let ports = listeners.and_then(|listeners| {
        listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
    });
    ports.map_err(|cause| Error::io("free ports", cause))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_ports_are_distinct() {
        let mut ports = free_ports(6).unwrap();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 6);
    }

    #[test]
    fn server_exit_is_reported_and_cleaned_up() {
        let parent = BenchDir::create(&std::env::temp_dir()).unwrap();
        let error = BenchCluster::start(Path::new("false"), 1, &parent.path, &[]).unwrap_err();
        assert!(error.to_string().starts_with("a server exited with exit status: 1"), "{error}");
        assert_eq!(std::fs::read_dir(&parent.path).unwrap().count(), 0);
        assert!(BenchCluster::start(Path::new("/no/such/program"), 1, &parent.path, &[]).is_err());
        assert_eq!(std::fs::read_dir(&parent.path).unwrap().count(), 0);
    }
}
