//! `version`: prints the etcd version that this program emulates.

use quoin_cli::exit::Exit;
use quoin_cli::output;

use crate::action::{CtlAction, CtlCommand, group};

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    short: "Shows the version of etcdctl",
    group: group::UTILITY,
    ..CtlCommand::new("version", CtlAction::Version)
};

/// The etcd release whose commands and output this program matches.
const ETCD_VERSION: &str = "3.7.1";

pub(super) fn run() -> Result<(), Exit> {
    let api = quoin_client::API_VERSION;
    output::print(&format!("etcdctl version: {ETCD_VERSION}\nAPI version: {api}\n"))
}
