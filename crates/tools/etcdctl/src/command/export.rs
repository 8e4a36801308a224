//! `export`: prints the keys with a prefix, at one revision, as JSON lines.

pub(super) mod format;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;

use super::du::next_page_keys;
use super::key::prefix_flag;
use super::scan::Scan;
use super::throttle::Throttled;
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::globals::Globals;

/// The number of values in the first read. It is small because their sizes are still unknown.
const FIRST_KEYS: i64 = 8;

const HELP: &str = "\
Prints keys and their values as JSON lines, which `import` reads.

All keys are read at one revision. The last line has their number, so `import` detects a truncated
file. Users, roles, v2 keys and the history are not exported; `snapshot save` includes them.

$ export --prefix=/app/ > app.jsonl
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "[options]",
    short: "Prints the keys with a prefix as JSON lines",
    long: HELP,
    group: group::INSPECTION,
    flags: &[
        Flag::text("prefix", "export only the keys with this prefix"),
        Flag::int("rev", "revision to export (default: the latest)"),
    ],
    exact_match_only: true,
    ..CtlCommand::new("export", CtlAction::Export)
};

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    if !invocation.arguments.is_empty() {
        let message = "export command takes no arguments: select keys with `--prefix=<prefix>`";
        return Err(Exit::bad_arguments(message));
    }

    let flags = &invocation.flags;
    let prefix = prefix_flag(flags, "prefix")?;
    let client = Throttled(Globals::read(invocation).await?.client().await?);
    let mut scan = Scan::of_prefix(&client, &prefix, flags.int("rev"));
    scan.page_keys = FIRST_KEYS;

    let mut page = scan.page(false).await?;
    output::print(&format::header(scan.revision()))?;

    let mut keys = 0;
    while !page.is_empty() {
        let lines: String = page.iter().map(format::pair).collect();
        output::print(&lines)?;
        keys += page.len() as u64;
        scan.page_keys = next_page_keys(page.len() as u64, lines.len() as u64);
        page = scan.page(false).await?;
    }

    output::print(&format::end(keys))
}
