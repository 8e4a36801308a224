//! Runs `etcd grpc-proxy` in front of a cluster.

use std::path::Path;

use crate::cluster::Cluster;
use crate::ctl::Etcdctl;
use crate::ports::free_port;
use crate::programs::{subject_etcd, subject_etcdctl};
use crate::server::{Launch, START_TIMEOUT, Server};

/// A running gRPC proxy.
#[derive(Debug)]
pub struct Proxy {
    /// The `host:port` that the proxy listens on.
    pub address: String,
    /// The proxy process.
    pub server: Server,
}

impl Proxy {
    /// Starts a proxy on a free port.
    ///
    /// # Panics
    /// If the proxy is not ready in time.
    pub fn start(program: &Path, dir: &Path, endpoints: &[String], flags: &[&str]) -> Self {
        let address = format!("127.0.0.1:{}", free_port());
        let endpoints = format!("--endpoints={}", endpoints.join(","));
        let listen = format!("--listen-addr={address}");
        let advertise = format!("--advertise-client-url={address}");
        let arguments = ["grpc-proxy", "start", &endpoints, &listen, &advertise];
        let launch = Launch::new(program, dir, "proxy").args(&arguments).args(flags);
        let mut server = Server::spawn(&launch);
        let ready = server.wait_log("started gRPC proxy", START_TIMEOUT);
        ready.unwrap_or_else(|error| panic!("{error}"));
        Self { address, server }
    }

    /// Starts quoin's proxy for all members of `cluster`.
    pub fn of(cluster: &Cluster, flags: &[&str]) -> Self {
        Self::start(&subject_etcd(), cluster.dir(), &cluster.endpoints(), flags)
    }

    /// Returns quoin's `etcdctl` for the proxy.
    pub fn ctl(&self) -> Etcdctl {
        Etcdctl::new(&subject_etcdctl(), std::slice::from_ref(&self.address))
    }

    /// Returns the proxy's `http://` URL.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Sends SIGTERM and waits for the proxy to exit.
    ///
    /// # Panics
    /// If the proxy does not exit in time.
    pub fn stop(mut self) {
        self.server.terminate(START_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
    }
}
