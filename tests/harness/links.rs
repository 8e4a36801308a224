//! An isolated network in which each member has its own address, and each direction of a link
//! between two members can be cut.
//!
//! The test re-executes itself in a new network namespace. A routing rule drops the packets from
//! one address to another, so connections stay open but go silent, as if a cable were unplugged.

use std::process::Command;

use crate::cluster::Member;
use crate::install::succeed;

/// Environment variable that is set in the re-executed process.
const INSIDE: &str = "QUOIN_OWN_NETWORK";
/// Priority of the blackhole rules. `connect` moves the local routing rule, normally the first,
/// behind them.
const CUT: &str = "1";
const LOCAL: &str = "100";

/// Re-executes the calling test in its own network and mount namespaces, and runs `test` there.
///
/// # Panics
/// If this machine does not allow namespaces, or the re-executed test fails.
pub fn isolated(test: impl FnOnce()) {
    if is_isolated() {
        ip(&["link", "set", "lo", "up"]);
        return test();
    }

    let status = isolated_command().status().expect("unshare is installed");
    assert!(status.success(), "the test in its own network namespace: {status}");
}

/// Returns whether this process is the re-executed test.
pub fn is_isolated() -> bool {
    std::env::var_os(INSIDE).is_some()
}

/// Returns the command with which [`isolated`] re-executes the calling test.
///
/// # Panics
/// If the calling thread is not that of a test.
pub fn isolated_command() -> Command {
    let name = std::thread::current().name().expect("the test's name").to_owned();
    let program = std::env::current_exe().expect("the test binary has a path");
    // The test harness succeeds if a filter matches nothing.
    let listed = Command::new(&program).args([&name, "--exact", "--list"]).output();
    let listed = listed.expect("the test binary can be started").stdout;
    assert!(listed.starts_with(name.as_bytes()), "no test is named {name}");

    let mut inside = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        inside.args(["--user", "--map-root-user"]);
    }
    inside.args(["--net", "--mount"]).arg(&program);
    inside.args([&name, "--exact", "--nocapture"]).env(INSIDE, "1");
    inside
}

/// Sets up the network and gives each member its own peer IP address.
///
/// # Panics
/// If the network cannot be set up.
pub fn connect(members: &mut [Member]) {
    ip(&["link", "set", "lo", "up"]);
    ip(&["rule", "add", "pref", LOCAL, "lookup", "local"]);
    ip(&["rule", "del", "pref", "0"]);
    let mut everyone = Vec::new();
    for (position, member) in members.iter_mut().enumerate() {
        add_address(position);
        member.peer_url = format!("http://{}:2380", address(position));
        member.advertised_peer_url.clone_from(&member.peer_url);
        everyone.push(format!("{}={}", member.name, member.peer_url));
        // Without this, all members would dial from the same source address.
        member.settings.push(("feature-gates", "SetMemberLocalAddr=true".to_owned()));
    }
    for member in members {
        member.initial_cluster = everyone.join(",");
    }
}

/// Adds the IP address of the party at `position`, which [`connect`] does for the members.
///
/// # Panics
/// If the address cannot be added.
pub fn add_address(position: usize) {
    ip(&["addr", "add", &format!("{}/32", address(position)), "dev", "lo"]);
}

/// Drops all packets from member `from` to member `to`.
///
/// # Panics
/// If the routing rule cannot be added.
pub fn cut(from: usize, to: usize) {
    ip(&["rule", "add", "pref", CUT, "from", &address(from), "to", &address(to), "blackhole"]);
}

/// Restores a link that [`cut`] blocked.
///
/// # Panics
/// If the link was not cut.
pub fn heal(from: usize, to: usize) {
    ip(&["rule", "del", "pref", CUT, "from", &address(from), "to", &address(to), "blackhole"]);
}

/// Randomly drops `percent` percent of the peer packets sent to member `to`.
///
/// # Panics
/// If the firewall rule cannot be added.
pub fn lose_packets(to: usize, percent: u32) {
    // Drop on input, because the kernel reports a drop on output to the sender.
    let rule = format!("ip daddr {} numgen random mod 100 < {percent} drop", address(to));
    let chain = format!("chain input {{ type filter hook input priority 0; {rule}; }}");
    succeed(Command::new("nft").arg(format!("table ip loss {{ {chain}; }}")));
}

/// Runs `during` while a firewall resets every connection from member `from` to member `to`.
///
/// # Panics
/// If the firewall rule cannot be added.
pub fn rejecting(from: usize, to: usize, during: impl FnOnce()) {
    let (from, to) = (address(from), address(to));
    let rule = format!("ip saddr {from} ip daddr {to} tcp dport 2380 reject with tcp reset");
    let chain = format!("chain input {{ type filter hook input priority 0; {rule}; }}");
    succeed(Command::new("nft").arg(format!("table ip firewall {{ {chain}; }}")));
    during();
    succeed(Command::new("nft").arg("delete table ip firewall"));
}

/// Stops the packet loss started by [`lose_packets`].
///
/// # Panics
/// If no packet loss is configured.
pub fn lose_no_packets() {
    succeed(Command::new("nft").arg("delete table ip loss"));
}

/// Returns the IP address of the party at `position`.
pub fn address(position: usize) -> String {
    format!("10.9.0.{}", position + 1)
}

fn ip(args: &[&str]) {
    succeed(Command::new("ip").args(args));
}
