//! What the program says of itself: `version`, `completion` and `manual`.

use quoin_cli::exit::Exit;
use quoin_cli::manual::Page;
use quoin_cli::{completion, output};

use crate::action::{Action, Command};

pub(super) const VERSION: Command =
    Command { short: "Shows the version of etcdutl", ..Command::new("version", Action::Version) };

pub(super) const COMPLETION: Command = Command {
    arguments: completion::SHELLS,
    short: "Writes a script by which a shell completes command lines",
    ..Command::new("completion", Action::Completion)
};

pub(super) const MANUAL: Command = Command {
    short: "Writes the manual page of etcdutl (etcdutl manual | man -l -)",
    needs_whole_name: true,
    ..Command::new("manual", Action::Manual)
};

/// The release of etcd whose commands and outputs these are.
const ETCD_VERSION: &str = "3.7.1";
/// The version of the API that belongs to it.
const API_VERSION: &str = "3.7";

pub(super) fn version() -> Result<(), Exit> {
    output::print(&format!("etcdutl version: {ETCD_VERSION}\nAPI version: {API_VERSION}\n"))
}

pub(super) fn manual(root: &'static Command) -> Result<(), Exit> {
    let mut page = Page::of_commands(root, concat!("quoin ", env!("CARGO_PKG_VERSION")));
    page.heading("SEE ALSO");
    page.paragraphs("etcd(1), etcdctl(1)");
    output::print(&page.finish())
}
