//! Checks that the data directories, snapshots and backups written by earlier releases open without
//! data loss.

use std::path::Path;
use std::process::Command;

use quoin_tests::{install, programs};

#[test]
fn data_from_every_release_opens_intact() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/compat/compat.py");
    let mut check = Command::new("python3");
    check.arg(script).env("ETCD", programs::subject_etcd());
    check.env("ETCDCTL", programs::subject_etcdctl()).env("ETCDUTL", programs::subject_etcdutl());
    install::succeed(&mut check);
}
