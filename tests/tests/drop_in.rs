//! Tests quoin as a drop-in replacement for etcd, with realistic hosts, certificates, terminals and
//! HTTP clients.
#![expect(clippy::unwrap_used, reason = "helpers of tests")]

#[path = "drop_in/commands.rs"]
mod commands;
#[path = "drop_in/forms.rs"]
mod forms;
#[path = "drop_in/hosts.rs"]
mod hosts;
#[path = "drop_in/http.rs"]
mod http;
#[path = "drop_in/process.rs"]
mod process;
#[path = "drop_in/terminal.rs"]
mod terminal;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use quoin_tests::links;
use quoin_tests::server::START_TIMEOUT;

/// Runs a script that must succeed, and returns its standard output.
fn bash(dir: &Path, script: &str) -> String {
    let mut bash = Command::new("bash");
    let output = bash.args(["-euo", "pipefail", "-c", script]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Re-executes the calling test in its own network and mount namespaces, and runs `test` there.
fn isolated(test: impl FnOnce()) {
    if links::is_inside() {
        bash(Path::new("/"), "ip link set lo up");
        test();
    } else {
        let name = std::thread::current().name().expect("the test's name").to_owned();
        assert!(links::run_inside(&name), "this machine does not allow namespaces");
    }
}

fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let deadline = Instant::now() + START_TIMEOUT;
    while !is_done() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}
