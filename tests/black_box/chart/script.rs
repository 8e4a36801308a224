//! Runs the Python programs in `tests/chart`.

use std::path::Path;
use std::process::Command;

use quoin_tests::install::from_conda_forge;
use quoin_tests::programs::{subject_etcd, subject_etcdctl, subject_etcdutl};
use quoin_tests::temp_dir::TempDir;

/// Runs `tests/chart/<name>.py` with Helm, Compose and Kubernetes in `PATH`.
pub(crate) fn run(name: &str) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("chart/{name}.py"));
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let installed = ["chart", "kubernetes"].map(from_conda_forge);
    let path = std::env::join_paths(installed.into_iter().chain(std::env::split_paths(&inherited)));
    let dir = TempDir::new(name);
    let mut python = Command::new("python3");
    python.arg("-B").arg(script).arg(dir.path()).env("PATH", path.expect("no colons"));
    python.env("QUOIN_ETCD", subject_etcd()).env("QUOIN_ETCDCTL", subject_etcdctl());
    let status = python.env("QUOIN_ETCDUTL", subject_etcdutl()).status().expect("python3 runs");
    assert!(status.success(), "{name}.py: {status}");
}
