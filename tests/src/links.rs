//! A network of the test's own, in which each member has an address and each direction between two
//! of them can be cut.
//!
//! The test runs again as a process in a new network namespace. A rule of its routing drops the
//! packets from one address to another; connections stay as they are and are silent, as when a
//! cable is pulled.

use std::process::Command;

use crate::cluster::Member;
use crate::install::succeed;

/// Set in the process that has a network of its own.
const INSIDE: &str = "QUOIN_OWN_NETWORK";
/// The priority of a cut. The local addresses come after it, and not first as usual.
const CUT: &str = "1";
const LOCAL: &str = "100";

/// Whether this process may cut links.
pub fn is_inside() -> bool {
    std::env::var_os(INSIDE).is_some()
}

/// Runs a test of this program again in a network of its own. Returns false if this machine allows
/// no such thing.
///
/// # Panics
/// If the test fails there.
pub fn run_inside(test: &str) -> bool {
    let program = std::env::current_exe().expect("a test knows its program");
    for own_network in
        [&["--net", "--mount"][..], &["--user", "--map-root-user", "--net", "--mount"]]
    {
        let command = || {
            let mut command = Command::new("unshare");
            command.args(own_network);
            command
        };
        if !command().arg("true").output().is_ok_and(|output| output.status.success()) {
            continue;
        }
        let mut inside = command();
        inside.arg(&program).args([test, "--exact", "--nocapture"]).env(INSIDE, "1");
        let status = inside.status().expect("the program of this test can be started");
        assert!(status.success(), "{test} in a network of its own: {status}");
        return true;
    }
    false
}

/// Gives each member an address of its own for other members.
///
/// # Panics
/// If the network cannot be set up.
pub fn connect(members: &mut [Member]) {
    ip(&["link", "set", "lo", "up"]);
    ip(&["rule", "add", "pref", LOCAL, "lookup", "local"]);
    ip(&["rule", "del", "pref", "0"]);
    let mut everyone = Vec::new();
    for (position, member) in members.iter_mut().enumerate() {
        ip(&["addr", "add", &format!("{}/32", address(position)), "dev", "lo"]);
        member.peer_url = format!("http://{}:2380", address(position));
        member.advertised_peer_url.clone_from(&member.peer_url);
        everyone.push(format!("{}={}", member.name, member.peer_url));
        // Or all would call each other from one address.
        member.settings.push(("feature-gates", "SetMemberLocalAddr=true".to_owned()));
    }
    for member in members {
        member.initial_cluster = everyone.join(",");
    }
}

/// Loses everything that one member sends to another.
///
/// # Panics
/// If the network cannot be changed.
pub fn cut(from: usize, to: usize) {
    ip(&["rule", "add", "pref", CUT, "from", &address(from), "to", &address(to), "blackhole"]);
}

/// Mends what [`cut`] did.
///
/// # Panics
/// If the link was not cut.
pub fn mend(from: usize, to: usize) {
    ip(&["rule", "del", "pref", CUT, "from", &address(from), "to", &address(to), "blackhole"]);
}

/// Loses some of the packets that other members send to one, at random.
///
/// # Panics
/// If the network cannot be changed.
pub fn lose_packets(to: usize, percent: u32) {
    // On arrival: the kernel would tell the sender of a packet that is dropped on its way out.
    let rule = format!("ip daddr {} numgen random mod 100 < {percent} drop", address(to));
    let chain = format!("chain input {{ type filter hook input priority 0; {rule}; }}");
    succeed(Command::new("nft").arg(format!("table ip loss {{ {chain}; }}")));
}

/// Ends what [`lose_packets`] began.
///
/// # Panics
/// If no packets were being lost.
pub fn lose_no_packets() {
    succeed(Command::new("nft").arg("delete table ip loss"));
}

fn address(position: usize) -> String {
    format!("10.9.0.{}", position + 1)
}

fn ip(args: &[&str]) {
    let output = Command::new("ip").args(args).output().expect("the package iproute2");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "ip {args:?}: {errors}");
}
