//! `tls`: creates CAs, and issues, renews and shows certificates. See `pki` for their contents.

pub(super) mod ca;
pub(super) mod issue;
pub(super) mod renew;
pub(super) mod shared;
pub(super) mod show;

use crate::action::{UtlAction, UtlCommand, group};

pub(super) const COMMAND: UtlCommand = UtlCommand {
    short: "Creates a CA, and issues, renews and shows certificates",
    subcommands: &[ca::COMMAND, issue::COMMAND, renew::COMMAND, show::COMMAND],
    exact_match_only: true,
    group: group::SETUP,
    ..UtlCommand::new("tls", UtlAction::Group)
};
