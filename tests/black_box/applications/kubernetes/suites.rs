//! Runs test suites of Kubernetes projects unmodified, first on etcd and then on quoin.
//!
//! A Go test binary succeeds if it runs nothing, so each test also counts what passed.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use quoin_tests::cluster::Cluster;
use quoin_tests::install::{from_conda_forge, go_tests, online, printed, succeed};
use quoin_tests::links::isolated;
use quoin_tests::programs;
use quoin_tests::temp_dir::TempDir;

const APIEXTENSIONS: &str = "k8s.io/apiextensions-apiserver";
/// Its tests mostly wait and have their own key prefixes, so this many processes share them.
const PROCESSES: usize = 4;

/// The API server derives its address from the default route, which the test's namespace lacks.
const API_SERVER_SCRIPT: &str = r#"#!/bin/sh
exec "$KUBEBUILDER_ASSETS/kube-apiserver" \
    --advertise-address=127.0.0.1 --endpoint-reconciler-type=none "$@"
"#;

#[test]
fn apiextensions_integration_suite_passes() {
    check_apiextensions("test/integration", 79);
}

#[test]
fn apiextensions_conversion_suite_passes() {
    check_apiextensions("test/integration/conversion", 4);
}

/// envtest starts the given `etcd` with its own flags, and a released API server on it.
#[test]
fn controller_runtime_cache_suite_passes() {
    let kubernetes = from_conda_forge("kubernetes");
    let suite = go_tests("programs/controller-runtime", "sigs.k8s.io/controller-runtime/pkg/cache");
    isolated(|| {
        for (role, etcd) in programs::both() {
            let dir = TempDir::new("envtest");
            let api_server = dir.join("kube-apiserver");
            std::fs::write(&api_server, API_SERVER_SCRIPT).expect("a new file");
            std::fs::set_permissions(&api_server, PermissionsExt::from_mode(0o755))
                .expect("the test owns the file");

            let mut command = suite_command(&suite, dir.path());
            command.env("KUBEBUILDER_ASSETS", &kubernetes);
            command.env("TEST_ASSET_KUBE_APISERVER", &api_server);
            command.env("TEST_ASSET_ETCD", &etcd);
            command.env("KUBEBUILDER_CONTROLPLANE_START_TIMEOUT", "2m");
            // The other Go tests of the package use no server.
            command.args(["-test.run=^TestSource$", "-ginkgo.no-color", "-ginkgo.seed=1"]);

            let report = run(role, &mut command);
            assert!(report.contains("SUCCESS! -- 276 Passed | 0 Failed"), "{role}: {report}");
        }
    });
}

/// Runs the tests of `package`, each of which starts an API server for custom resources.
fn check_apiextensions(package: &str, tests: usize) {
    let suite = go_tests("programs/apiextensions", &format!("{APIEXTENSIONS}/{package}"));
    // The servers read their certificate from the module's source, which is not in our cache.
    let module = Path::new(env!("CARGO_MANIFEST_DIR")).join("programs/apiextensions");
    succeed(online("go").args(["mod", "download", APIEXTENSIONS]).current_dir(module));

    let listed = printed(Command::new(&suite).arg("-test.list=^Test"));
    let names: Vec<&str> = listed.lines().collect();
    assert_eq!(names.len(), tests, "{listed}");

    isolated(|| {
        for (role, etcd) in programs::both() {
            let (_cluster, url) = Cluster::alone(&etcd, "apiextensions", &[]);
            std::thread::scope(|scope| {
                for share in names.chunks(tests.div_ceil(PROCESSES)) {
                    scope.spawn(|| check_share(role, &suite, &url, share));
                }
            });
        }
    });
}

/// Runs the named tests of an apiextensions suite on the member at `url`.
fn check_share(role: &str, suite: &Path, url: &str, names: &[&str]) {
    let dir = TempDir::new("apiextensions-suite");
    let mut command = suite_command(suite, dir.path());
    // The program's name becomes that of a field manager, which one test checks.
    command.arg0("integration.test");
    command.env("KUBE_INTEGRATION_ETCD_URL", url);
    command.arg(format!("-test.run=^({})$", names.join("|")));

    let report = run(role, &mut command);
    // The results of subtests are indented.
    let passed = report.lines().filter(|line| line.starts_with("--- PASS: ")).count();
    assert_eq!(passed, names.len(), "{role}: {report}");
}

/// Returns a command that runs `suite` with all its files in `dir`.
fn suite_command(suite: &Path, dir: &Path) -> Command {
    let mut command = Command::new(suite);
    command.env_clear().env("HOME", dir).env("TMPDIR", dir).current_dir(dir);
    command.arg("-test.v");
    command
}

/// Runs a suite, which must succeed, and returns its report.
fn run(role: &str, command: &mut Command) -> String {
    let output = command.output().expect("the suite was built");
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{role}: {}\n{log}\n{report}", output.status);
    report
}
