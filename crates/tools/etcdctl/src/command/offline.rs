//! The offline commands that `etcdctl` had until etcd 3.5. Many runbooks still use them, so they
//! are forwarded to `etcdutl`. As in etcd, connection flags are accepted and ignored.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;

use crate::action::{CtlAction, CtlCommand, CtlInvocation};

pub(super) const STATUS: CtlCommand = CtlCommand {
    arguments: "<filename>",
    short: "Runs `etcdutl snapshot status`",
    exact_match_only: true,
    ..CtlCommand::new("status", CtlAction::Offline)
};

pub(super) const RESTORE: CtlCommand = CtlCommand {
    arguments: "<filename> [options]",
    short: "Runs `etcdutl snapshot restore`",
    flags: &[
        Flag::text("data-dir", SEE_ETCDUTL_HELP),
        Flag::text("wal-dir", SEE_ETCDUTL_HELP),
        Flag::text("initial-cluster", SEE_ETCDUTL_HELP),
        Flag::text("initial-cluster-token", SEE_ETCDUTL_HELP),
        Flag::text("initial-advertise-peer-urls", SEE_ETCDUTL_HELP),
        Flag::text("name", SEE_ETCDUTL_HELP),
        Flag::bool("skip-hash-check", SEE_ETCDUTL_HELP),
        Flag::int("bump-revision", SEE_ETCDUTL_HELP),
        Flag::bool("mark-compacted", SEE_ETCDUTL_HELP),
    ],
    exact_match_only: true,
    ..CtlCommand::new("restore", CtlAction::Offline)
};

const SEE_ETCDUTL_HELP: &str = "see `etcdutl snapshot restore --help`";

/// Runs the `etcdutl` command of the same name, forwarding the command's own flags.
pub(super) fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let (path, flags) = (&invocation.path, &invocation.flags);
    let mut words: Vec<OsString> = path.iter().skip(1).map(|command| command.name.into()).collect();
    // The last value of a repeated flag wins, so a later `--write-out` overrides the variable.
    if let Some(form) = std::env::var_os("ETCDCTL_WRITE_OUT").filter(|form| !form.is_empty()) {
        words.extend(["--write-out".into(), form]);
    }
    let own = path.last().into_iter().flat_map(|command| command.flags).map(|flag| flag.name);
    for name in own.chain(["write-out"]).filter(|name| flags.is_set(name)) {
        words.push(format!("--{name}={}", flags.value(name)).into());
    }
    words.push("--".into());
    words.extend(invocation.arguments.iter().cloned().map(OsString::from_vec));
    crate::v2::run_etcdutl(&words)
}
