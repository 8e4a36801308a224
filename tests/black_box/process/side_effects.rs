//! Guards against side effects that would surprise an operator: of in-flight writes on the quota
//! and limits, of `etcdctl` commands on limits and leases, and of lost responses on the audit log.

use std::time::Duration;

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs::{subject_etcd, subject_etcdctl};

mod audit;
mod limits;
mod tools;

const PATIENCE: Duration = Duration::from_secs(60);

/// Starts one member. Returns the cluster, its client URL and an `etcdctl` for it.
fn start(settings: &[(&'static str, &str)]) -> (Cluster, String, Etcdctl) {
    let settings = [&[("bcrypt-cost", "4")], settings].concat();
    let cluster = Cluster::start_with(&subject_etcd(), 1, "side-effects", &settings);
    let urls = cluster.endpoints();
    (cluster, urls[0].clone(), Etcdctl::new(&subject_etcdctl(), &urls))
}

/// Runs a command line that must succeed. Returns its standard output and standard error.
#[track_caller]
fn run(ctl: &Etcdctl, line: &str) -> (String, String) {
    let outcome = ctl.run(&line.split(' ').collect::<Vec<_>>());
    assert_eq!(outcome.code, 0, "{line}: {outcome:?}");
    (outcome.stdout, outcome.stderr)
}
