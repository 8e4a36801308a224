//! `tls ca`: creates the two CAs of a cluster.

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use time::OffsetDateTime;

use super::shared::{CA_DAYS, create_and_list, directory_argument, lifetime};
use crate::action::{UtlAction, UtlCommand, UtlInvocation};
use crate::pki::{Authority, AuthorityKind};

const HELP: &str = "\
Creates the two certificate authorities of a cluster in DIR.

ca.crt signs server and client certificates. peer-ca.crt signs peer certificates, so that a client
cannot act as a member. Keep ca.key and peer-ca.key away from the members' hosts.
";

pub(super) const COMMAND: UtlCommand = UtlCommand {
    arguments: "DIR",
    short: "Creates the certificate authorities of a cluster",
    long: HELP,
    flags: &[Flag::int("days", "validity of the CAs, in days").with_default(CA_DAYS)],
    ..UtlCommand::new("ca", UtlAction::TlsCa)
};

pub(in crate::command) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    let dir = directory_argument(invocation)?;
    let lifetime = lifetime(invocation, "days", OffsetDateTime::now_utc())?;
    let mut files = Vec::new();
    for kind in AuthorityKind::ALL {
        files.extend(Authority::create(kind, lifetime).map_err(Exit::failure)?.files());
    }
    create_and_list(&dir, &files)
}
