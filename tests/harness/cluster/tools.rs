//! An operator's tools, pointed at a member or a cluster.

use std::path::{Path, PathBuf};

use super::{Cluster, Member};
use crate::blocking::BlockingClient;
use crate::ctl::{Etcdctl, Outcome};
use crate::indicators::{Indicators, ObservedMachine};
use crate::metrics;
use crate::programs::{reference_etcdctl, subject_etcd, subject_etcdctl, subject_etcdutl};

/// Makes a restored member keep the member ID and the cluster ID that its settings imply.
pub const SAME_IDS: &str = "--initial-cluster-token=quoin-tests";

impl Member {
    /// Returns quoin's `etcdctl` for this member.
    pub fn ctl(&self) -> Etcdctl {
        Etcdctl::new(&subject_etcdctl(), std::slice::from_ref(&self.client_url))
    }

    /// Returns etcd's `etcdctl` for this member.
    pub fn reference_ctl(&self) -> Etcdctl {
        Etcdctl::new(&reference_etcdctl(), std::slice::from_ref(&self.client_url))
    }

    /// Returns a new client of this member.
    pub fn client(&self) -> BlockingClient {
        BlockingClient::new(&self.client_url)
    }

    /// Returns the value of a metric.
    pub fn metric(&self, name: &str) -> f64 {
        metrics::page(self.metrics_url()).value(name, &[])
    }

    /// Gives the member a port for its metrics and probes, which stays open while it is withdrawn.
    pub fn add_metrics_url(&mut self) {
        self.set("listen-metrics-urls", &format!("http://127.0.0.1:{}", crate::ports::free_port()));
    }

    /// Returns the URL of [`Self::add_metrics_url`], or else the client URL.
    pub fn metrics_url(&self) -> &str {
        let settings = self.settings.iter().filter(|(flag, _)| *flag == "listen-metrics-urls");
        let mut plain = settings.map(|(_, url)| url).filter(|url| url.starts_with("http://"));
        plain.next().unwrap_or(&self.client_url)
    }

    /// Returns whether nothing listens at the client URL.
    pub fn refuses_connections(&self) -> bool {
        crate::ports::is_refused(&self.client_url)
    }

    /// Runs `snapshot restore` of `tool` to create this member's data directory.
    pub fn restore(&self, tool: &Path, snapshot: impl AsRef<Path>, flags: &[&str]) -> Outcome {
        let args = [
            "snapshot",
            "restore",
            &snapshot.as_ref().display().to_string(),
            &format!("--name={}", self.name),
            &format!("--data-dir={}", self.data_dir.display()),
            &format!("--initial-cluster={}", self.initial_cluster),
            &format!("--initial-advertise-peer-urls={}", self.advertised_peer_url),
        ];
        Etcdctl::bare(tool).run(&[&args, flags].concat())
    }
}

impl Cluster {
    /// Returns quoin's `etcdctl` for one member.
    pub fn ctl(&self, position: usize) -> Etcdctl {
        self.members[position].ctl()
    }

    /// Returns etcd's `etcdctl` for one member.
    pub fn reference_ctl(&self, position: usize) -> Etcdctl {
        self.members[position].reference_ctl()
    }

    /// Returns quoin's `etcdctl` for all members.
    pub fn ctl_all(&self) -> Etcdctl {
        Etcdctl::new(&subject_etcdctl(), &self.endpoints())
    }

    /// Returns the health indicators of all members, which must serve clients without TLS.
    pub fn indicators(&self) -> Indicators {
        let observe = |(member, program): (&Member, &PathBuf)| ObservedMachine {
            endpoint: member.client_url.clone(),
            metrics_url: member.client_url.clone(),
            peer_url: member.advertised_peer_url.clone(),
            is_foreign: *program != subject_etcd(),
        };
        let machines = self.members.iter().zip(&self.programs).map(observe).collect();
        Indicators { ctl: self.ctl_all(), machines, dir: self.dir().to_owned() }
    }

    /// Kills a member, and replaces its data with a snapshot.
    #[track_caller]
    pub fn restore(&mut self, position: usize, snapshot: impl AsRef<Path>, flags: &[&str]) {
        self.wipe(position);
        self.members[position].restore(&subject_etcdutl(), snapshot, flags).success();
    }

    /// Converts the data directory of a stopped member to etcd's format.
    ///
    /// # Panics
    /// If the export fails.
    pub fn export(&mut self, position: usize, flags: &[&str]) {
        let source = self.members[position].data_dir.display().to_string();
        let target = format!("{source}.exported");
        let args = ["export", "--data-dir", &source, "--output-dir", &target];
        Etcdctl::bare(&subject_etcdutl()).ok(&[&args, flags].concat());

        self.wipe(position);
        std::fs::rename(target, source).expect("the export exists");
    }
}
