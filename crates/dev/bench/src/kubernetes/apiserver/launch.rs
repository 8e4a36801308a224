//! A kube-apiserver process on the loopback interface. Dropping it kills the process.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::{Duration, Instant};

use super::ApiServerOptions;
use crate::Error;
use crate::access::ClientSecurity;
use crate::compare::{BenchCluster, ServerProcess, free_ports};
use crate::rest::{self, RestClient};

/// Timeout for readiness, which includes loading all pods into the watch cache.
const START_TIMEOUT: Duration = Duration::from_mins(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const FLAGS: [&str; 6] = [
    "--bind-address=127.0.0.1",
    "--advertise-address=127.0.0.1",
    "--endpoint-reconciler-type=none",
    "--service-cluster-ip-range=10.0.0.0/24",
    "--service-account-issuer=https://localhost",
    // No controller creates service accounts, and the generated pods have their token volumes.
    "--disable-admission-plugins=ServiceAccount",
];

/// A running API server.
pub(super) struct KubeApiServer {
    process: ServerProcess,
    endpoint: SocketAddr,
    access: ClientSecurity,
}

impl KubeApiServer {
    /// Starts an API server with the certificates of `cluster`, and waits until it is ready.
    pub(super) fn start(options: &ApiServerOptions, cluster: &BenchCluster) -> Result<Self, Error> {
        let certificates = cluster.certificates().expect("the cluster uses TLS");
        let port = free_ports(1)?[0];
        let mut command = Command::new(&options.program);
        command
            .args(FLAGS)
            .arg(format!("--secure-port={port}"))
            .arg(format!("--etcd-servers={}", cluster.client_urls().join(",")))
            .arg(format!("--etcd-compaction-interval={}s", options.compaction_interval.as_secs()))
            .args(certificates.flags("etcd-cafile", "etcd-certfile", "etcd-keyfile"))
            .args(certificates.flags("client-ca-file", "tls-cert-file", "tls-private-key-file"))
            .arg(format!("--service-account-key-file={}", certificates.certificate.display()))
            .arg(format!("--service-account-signing-key-file={}", certificates.key.display()));

        let mut server = Self {
            process: ServerProcess::start(command, cluster.scratch_path("kube-apiserver.log"))?,
            endpoint: SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
            access: cluster.access().clone(),
        };

        let deadline = Instant::now() + START_TIMEOUT;
        let probe = rest::request("GET", "/readyz", rest::JSON, &[]);
        while let Err(error) = server.client().call(&probe) {
            server.check_running()?;
            if Instant::now() > deadline {
                return Err(error);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(server)
    }

    pub(super) fn client(&self) -> RestClient {
        RestClient::new(self.endpoint, &self.access)
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Returns an error if the process has exited.
    pub(super) fn check_running(&mut self) -> Result<(), Error> {
        self.process.check_running()
    }
}
