//! `options`: lists the global flags.

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::{output, usage};

use crate::action::{CtlAction, CtlCommand, group};
use crate::globals;

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    short: "Lists the global flags",
    group: group::UTILITY,
    ..CtlCommand::new("options", CtlAction::Options)
};

pub(super) fn run() -> Result<(), Exit> {
    let flags: Vec<&Flag> = globals::FLAGS.iter().collect();
    let intro = "The following options can be passed to any command:";
    output::print(&format!("{intro}\n\n{}", usage::flag_lines(&flags)))
}
