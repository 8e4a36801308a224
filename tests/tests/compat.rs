//! Data directories, snapshots and backups that released builds wrote must open whole.

use std::path::Path;
use std::process::Command;

use quoin_tests::{install, programs};

#[test]
fn data_of_every_release_opens_whole() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/compat.py");
    let mut check = Command::new("python3");
    check.arg(script).env("ETCD", programs::subject_etcd());
    check.env("ETCDCTL", programs::subject_etcdctl()).env("ETCDUTL", programs::subject_etcdutl());
    install::succeed(&mut check);
}
