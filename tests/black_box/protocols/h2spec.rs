//! Runs h2spec, the HTTP/2 conformance suite, against the client port.

use std::process::Command;

use quoin_tests::cluster::Cluster;
use quoin_tests::programs::{h2spec, subject_etcd};
use quoin_tests::rpc::http_get;

/// The path that h2spec requests.
const PATH: &str = "/metrics";
/// HTTP/2's initial flow-control window. The response must be larger, so that the stream is still
/// open when h2spec's invalid frame arrives.
const FIRST_WINDOW_BYTES: usize = 65_535;

#[test]
fn client_port_passes_h2spec() {
    // One case opens one stream more than the server allows, so keep the limit small.
    let settings = [("max-concurrent-streams", "100")];
    let (_cluster, url) = Cluster::alone(&subject_etcd(), "h2spec", &settings);
    let (_, response) = http_get(&url, PATH);
    assert!(response.len() > FIRST_WINDOW_BYTES, "{PATH} has only {} bytes", response.len());

    let (_, port) = url.rsplit_once(':').expect("an address with a port");
    let mut command = Command::new(h2spec());
    command.args(["--strict", "--timeout", "10", "--port", port, "--path", PATH]);
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let report = String::from_utf8_lossy(&output.stdout);
    // h2spec also exits with success when it skips a case.
    let is_passed = report.trim_end().ends_with(" 0 skipped, 0 failed");
    assert!(output.status.success() && is_passed, "{command:?}: {}\n{report}", output.status);
}
