//! A cluster of server processes on the loopback interface. Dropping it kills the processes.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};

use crate::Error;
use crate::call::call;
use crate::workload::RequestMode;

/// Timeout for a new cluster to serve its first linearizable read.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a single status or readiness request.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between readiness probes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Backend quota for all servers, large enough never to be reached.
const QUOTA: &str = "8589934592";
/// Number of log lines shown when a server exits unexpectedly.
const LOG_LINES: usize = 5;

/// Running member processes and their data directory.
#[derive(Debug)]
pub(crate) struct BenchCluster {
    members: Vec<ServerProcess>,
    endpoints: Vec<SocketAddr>,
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
        let directory = BenchDir::create(parent)?;
        let ports = free_ports(count * 2)?;
        let (client_ports, peer_ports) = ports.split_at(count);
        let peers: Vec<String> = peer_ports.iter().map(|port| url(*port)).collect();
        let names = peers.iter().enumerate();
        let initial: Vec<String> = names.map(|(index, url)| format!("m{index}={url}")).collect();
        let initial = initial.join(",");
        let address = |port: &u16| SocketAddr::from((Ipv4Addr::LOCALHOST, *port));
        let endpoints = client_ports.iter().map(address).collect();
        let mut cluster = Self { members: Vec::with_capacity(count), endpoints, directory };
        for (index, peer) in peers.iter().enumerate() {
            let client = url(client_ports[index]);
            let path = &cluster.directory.path;
            let log = path.join(format!("m{index}.log"));
            let mut command = Command::new(program);
            command
                .args(["--name", &format!("m{index}"), "--quota-backend-bytes", QUOTA])
                .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
                .args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer])
                .args(["--initial-cluster", &initial])
                .args(flags)
                .arg("--data-dir")
                .arg(path.join(format!("m{index}")));
            cluster.members.push(ServerProcess::start(command, log)?);
        }
        cluster.wait_until_ready()?;
        Ok(cluster)
    }

    /// Returns the members' client addresses.
    pub(crate) fn endpoints(&self) -> &[SocketAddr] {
        &self.endpoints
    }

    /// Returns the members' process IDs.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.members.iter().map(|member| member.child.id()).collect()
    }

    /// Returns the leader's client address.
    pub(crate) fn leader(&self) -> Result<SocketAddr, Error> {
        for endpoint in &self.endpoints {
            let path = "/etcdserverpb.Maintenance/Status";
            let status: StatusResponse = call(*endpoint, path, &StatusRequest {}, CALL_TIMEOUT)?;
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return Ok(*endpoint);
            }
        }
        Err(Error::Server("no member reports being the leader".to_owned()))
    }

    /// Returns an error if any member process has exited.
    pub(crate) fn check_running(&mut self) -> Result<(), Error> {
        self.members.iter_mut().try_for_each(ServerProcess::check_running)
    }

    fn wait_until_ready(&mut self) -> Result<(), Error> {
        let deadline = Instant::now() + START_TIMEOUT;
        let probe = RangeRequest { key: b"ready".to_vec().into(), ..Default::default() };
        for endpoint in self.endpoints.clone() {
            let path = RequestMode::RangeLinearizable.path();
            while let Err(error) = call::<RangeResponse>(endpoint, path, &probe, CALL_TIMEOUT) {
                self.check_running()?;
                if Instant::now() > deadline {
                    return Err(error);
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }
}

#[derive(Debug)]
struct ServerProcess {
    child: Child,
    log: PathBuf,
}

impl ServerProcess {
    fn start(mut command: Command, log: PathBuf) -> Result<Self, Error> {
        let mut spawn = || {
            let output = File::create(&log)?;
            let errors = output.try_clone()?;
            command.stdin(Stdio::null()).stdout(output).stderr(errors).spawn()
        };
        let spawned = spawn();
        let child = spawned.map_err(|cause| Error::io(format!("{command:?}"), cause))?;
        Ok(Self { child, log })
    }

    fn check_running(&mut self) -> Result<(), Error> {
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
        // `kill` fails only if the process has already exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// A temporary directory that is removed on drop.
#[derive(Debug)]
struct BenchDir {
    path: PathBuf,
}

impl BenchDir {
    fn create(parent: &Path) -> Result<Self, Error> {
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
fn free_ports(count: usize) -> Result<Vec<u16>, Error> {
    let bind = |_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let listeners: std::io::Result<Vec<TcpListener>> = (0..count).map(bind).collect();
    let ports = listeners.and_then(|listeners| {
        listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
    });
    ports.map_err(|cause| Error::io("free ports", cause))
}

fn url(port: u16) -> String {
    format!("http://{}:{port}", Ipv4Addr::LOCALHOST)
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
