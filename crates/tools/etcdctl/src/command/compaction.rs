//! `compaction`: compacts the key history.

use quoin_api::etcdserverpb::CompactionRequest;
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_cli::progress::{Measure, ProgressGuard};
use quoin_gocompat::{Base, parse_int};

use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;

static FLAGS: &[Flag] = &[Flag::bool("physical", "wait until old revisions are removed from disk")];

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "[options] <revision>",
    short: "Compacts the key history before a revision",
    group: group::KEY_VALUE,
    flags: FLAGS,
    ..CtlCommand::new("compaction", CtlAction::Compaction)
};

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let [revision] = invocation.arguments.as_slice() else {
        return Err(Exit::bad_arguments("compaction command needs 1 argument"));
    };
    let revision =
        parse_int(&String::from_utf8_lossy(revision), Base::Ten).map_err(Exit::failure)?;
    let physical = invocation.flags.bool("physical");
    let client = Globals::read(invocation).await?.client().await?;
    let _progress = ProgressGuard::start("compacting", Measure::Time);
    client.compact(CompactionRequest { revision, physical }).await.map_err(rpc_error)?;
    output::print(&format!("compacted revision {revision}\n"))
}
