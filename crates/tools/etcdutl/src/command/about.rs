//! The informational commands: `version`, `completion` and `manual`.

use quoin_cli::exit::Exit;
use quoin_cli::manual::ManPage;
use quoin_cli::{completion, output};

use crate::action::{UtlAction, UtlCommand, group};

pub(super) const VERSION: UtlCommand = UtlCommand {
    short: "Prints the version of etcdutl",
    group: group::UTILITY,
    ..UtlCommand::new("version", UtlAction::Version)
};

pub(super) const COMPLETION: UtlCommand = UtlCommand {
    arguments: completion::SHELLS,
    short: "Generates a shell completion script",
    group: group::UTILITY,
    ..UtlCommand::new("completion", UtlAction::Completion)
};

pub(super) const MANUAL: UtlCommand = UtlCommand {
    short: "Prints the etcdutl man page (etcdutl manual | man -l -)",
    exact_match_only: true,
    group: group::UTILITY,
    ..UtlCommand::new("manual", UtlAction::Manual)
};

/// The etcd release whose commands and output this tool matches.
const ETCD_VERSION: &str = "3.7.1";
/// The API version of that release.
const API_VERSION: &str = "3.7";

pub(super) fn version() -> Result<(), Exit> {
    output::print(&format!("etcdutl version: {ETCD_VERSION}\nAPI version: {API_VERSION}\n"))
}

pub(super) fn manual(root: &'static UtlCommand) -> Result<(), Exit> {
    let mut page = ManPage::of_commands(root, concat!("quoin ", env!("CARGO_PKG_VERSION")));
    page.heading("SEE ALSO");
    page.paragraphs("etcd(1), etcdctl(1)");
    output::print(&page.finish())
}
