//! `hashkv`: prints the hash of the key-value history in a database file, without modifying the
//! file.

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::usage;
use quoin_store::DbImport;

use crate::action::{UtlAction, UtlCommand, UtlInvocation, group};
use crate::files::{check_exists, path_of};
use crate::printer::{self, HashKvOutput, UtlFormat};

pub(super) const COMMAND: UtlCommand = UtlCommand {
    arguments: "<filename>",
    short: "Prints the hash of the key-value history in a database file",
    flags: &[Flag::int("rev", "last revision to include in the hash (0 means the latest)")],
    group: group::DATABASE,
    ..UtlCommand::new("hashkv", UtlAction::HashKv)
};

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    let [path] = invocation.arguments.as_slice() else {
        let message = format!("accepts 1 arg(s), received {}", invocation.arguments.len());
        return Err(Exit::usage(&message, &usage::usage(&invocation.path)));
    };
    let format = UtlFormat::read(&invocation.flags)?;

    let fs = invocation.fs.as_ref();
    let path = path_of(path);
    check_exists(fs, &path).map_err(Exit::failure)?;
    let import = DbImport::read(fs, &path).map_err(Exit::failure)?;
    let membership = import.membership().clone();
    let view = import.into_loaded_with_members(0, membership).store.view();

    let hash = view.hash_kv(invocation.flags.int("rev")).map_err(|error| {
        // Like etcdutl, print the server's error message without its `etcdserver:` prefix.
        let message = error.message();
        Exit::failure(message.strip_prefix("etcdserver: ").unwrap_or(message))
    })?;

    let hash = HashKvOutput {
        hash: hash.hash,
        revision: hash.hash_revision,
        compact_revision: hash.compact_revision,
    };
    printer::hash(format, &hash)
}
