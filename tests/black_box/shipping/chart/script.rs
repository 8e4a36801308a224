//! Runs the Python programs in `tests/scenarios/chart` and `tests/scenarios/containers`.

use std::process::Command;

use quoin_tests::install::{from_conda_forge, path_of};
use quoin_tests::programs::subject_etcd;
use quoin_tests::temp_dir::TempDir;

/// Runs `tests/scenarios/chart/<name>.py` with Helm and Kubernetes in `PATH`.
pub(crate) fn run(name: &str) {
    let mut python = python(&format!("chart/{name}.py"), &["helm", "kubernetes"]);
    python.env("QUOIN_ETCD", subject_etcd());
    run_in_new_directory(name, python);
}

/// Returns a command for a script in `tests/scenarios`, with the programs of `packages` in `PATH`.
pub(crate) fn python(script: &str, packages: &[&str]) -> Command {
    let scenarios = path_of("scenarios");
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let installed = packages.iter().copied().map(from_conda_forge);
    let path = std::env::join_paths(installed.chain(std::env::split_paths(&inherited)));

    let mut python = Command::new("python3");
    python.arg("-B").arg(scenarios.join(script));
    python.env("PATH", path.expect("no colons"));
    python.env("PYTHONPATH", scenarios.join("chart"));
    python
}

/// Passes a temporary directory as the last argument. The script must succeed.
pub(crate) fn run_in_new_directory(name: &str, mut python: Command) {
    let dir = TempDir::new(name);
    let status = python.arg(dir.path()).status().expect("python3 runs");
    assert!(status.success(), "{name}.py: {status}");
}
