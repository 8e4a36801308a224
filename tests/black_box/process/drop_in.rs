//! Tests quoin as a drop-in replacement for etcd, with realistic hosts, certificates, terminals and
//! HTTP clients.

mod commands;
mod forms;
mod hosts;
mod http;
mod names;
mod process;
mod terminal;
mod wire;

use std::path::Path;
use std::process::Command;

use quoin_tests::install::printed;
use quoin_tests::links::isolated;

/// Runs a script that must succeed, and returns its standard output.
fn bash(dir: &Path, script: &str) -> String {
    let mut bash = Command::new("bash");
    printed(bash.args(["-euo", "pipefail", "-c", script]).current_dir(dir))
}
