//! Runs the Python programs in `tests/chart` and `tests/containers`.

use std::path::Path;
use std::process::Command;

use quoin_tests::install::from_conda_forge;
use quoin_tests::programs::subject_etcd;
use quoin_tests::temp_dir::TempDir;

/// Runs `tests/chart/<name>.py` with Helm and Kubernetes in `PATH`.
pub(crate) fn run(name: &str) {
    let mut python = python(&format!("chart/{name}.py"), &["chart", "kubernetes"]);
    python.env("QUOIN_ETCD", subject_etcd());
    run_in_new_directory(name, python);
}

/// Returns a command for a script in `tests`, with the programs of `packages` in `PATH`.
pub(crate) fn python(script: &str, packages: &[&str]) -> Command {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let installed = packages.iter().copied().map(from_conda_forge);
    let path = std::env::join_paths(installed.chain(std::env::split_paths(&inherited)));

    let mut python = Command::new("python3");
    python.arg("-B").arg(tests.join(script));
    python.env("PATH", path.expect("no colons"));
    python.env("PYTHONPATH", tests.join("chart"));
    python
}

/// Passes a temporary directory as the last argument. The script must succeed.
pub(crate) fn run_in_new_directory(name: &str, mut python: Command) {
    let dir = TempDir::new(name);
    let status = python.arg(dir.path()).status().expect("python3 runs");
    assert!(status.success(), "{name}.py: {status}");
}
