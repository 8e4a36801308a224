//! Runs the common operations of `python-etcd`, a v2-only client, against a cluster.

use std::path::Path;
use std::process::Command;

use quoin_tests::cluster::Cluster;
use quoin_tests::install::{from_pypi, printed};
use quoin_tests::programs;

const MEMBERS: usize = 3;

#[test]
fn python_etcd_client_works() {
    let program = programs::subject_etcd();
    let cluster = Cluster::start_with(&program, MEMBERS, "python", &[("enable-v2", "true")]);
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/python/v2_client.py");
    let mut command = Command::new(from_pypi("clients/python").join("python3"));
    let stdout = printed(command.arg(script).args(cluster.endpoints()));
    assert_eq!(stdout, "python-etcd: all done\n");
}
