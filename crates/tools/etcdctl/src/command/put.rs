//! `put`: stores a value.

use std::io::Read;

use bytes::Bytes;
use quoin_api::etcdserverpb::PutRequest;
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, Flag, FlagValues};
use quoin_cli::output;
use quoin_gocompat::{Base, parse_int};

use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;

static FLAGS: &[Flag] = &[
    Flag::text("lease", "ID of the lease to attach to the key, in hexadecimal").with_default("0"),
    Flag::bool("prev-kv", "print the previous key-value pair"),
    Flag::bool("ignore-value", "keep the key's current value"),
    Flag::bool("ignore-lease", "keep the key's current lease"),
];

const HELP: &str = "\
Stores a value under a key.

If <value> is omitted, it is read from standard input:

$ put <key> < file

A value that starts with '-' would be parsed as a flag. Put '--' before it:

$ put <key> -- <value>
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "[options] <key> <value> (<value> can also be given from stdin)",
    short: "Stores a value under a key",
    long: HELP,
    group: group::KEY_VALUE,
    flags: FLAGS,
    ..CtlCommand::new("put", CtlAction::Put)
};

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let request = request(&invocation.flags, &invocation.arguments, &mut std::io::stdin())?;
    let globals = Globals::read(invocation).await?;
    let response = globals.client().await?.put(request).await.map_err(rpc_error)?;
    output::with(|output| globals.printer.print(output, &response))
}

/// Builds a put request from flags and arguments. Reads the value from `input` if it is not an
/// argument.
pub(crate) fn request(
    flags: &FlagValues,
    arguments: &[Argument],
    input: &mut dyn Read,
) -> Result<PutRequest, Exit> {
    const MISSING: &str = "put command needs 1 argument and input from stdin or 2 arguments";
    let [key, more @ ..] = arguments else {
        return Err(Exit::bad_arguments(MISSING));
    };
    let ignore_value = flags.bool("ignore-value");
    let ignore_lease = flags.bool("ignore-lease");
    if ignore_value && !more.is_empty() {
        let message = "put command needs only 1 argument when 'ignore-value' is set";
        return Err(Exit::bad_arguments(message));
    }

    let value = match more.first() {
        _ if ignore_value => Bytes::new(),
        Some(value) => Bytes::copy_from_slice(value),
        None => {
            let mut value = Vec::new();
            match input.read_to_end(&mut value) {
                // Empty input counts as a missing value. To store an empty value, pass it as an
                // argument.
                Ok(1..) => value.into(),
                Ok(0) | Err(_) => return Err(Exit::bad_arguments(MISSING)),
            }
        }
    };

    let lease = parse_int(&flags.text("lease"), Base::Sixteen).map_err(|error| {
        Exit::bad_arguments(format!("bad lease ID ({error}), expecting ID in Hex"))
    })?;
    let key = Bytes::copy_from_slice(key);
    let prev_kv = flags.bool("prev-kv");
    Ok(PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease })
}
