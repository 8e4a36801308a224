//! `del`: deletes keys.

use std::time::Duration;

use quoin_api::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, RangeRequest, RangeResponse,
};
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, Flag, FlagValues};
use quoin_cli::output;
use quoin_cli::plural::counted;
use quoin_client::Client;
use quoin_gocompat::{parse_bool, quote};

use super::key::{KeySelection, check_range_flags};
use super::{confirm, limit};
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::{ASK_VARIABLE, Globals};
use crate::printer::CtlFormat;

const PREFIX: Flag = Flag::bool("prefix", "delete all keys with the given prefix");
const PREV_KV: Flag = Flag::bool("prev-kv", "print the deleted key-value pairs");
const FROM_KEY: Flag = Flag::bool("from-key", "delete all keys greater than or equal to the key");
const RANGE: Flag = Flag::bool("range", "delete a range without the 2-second safety delay");

/// The flags that `del` also accepts inside a transaction.
static REQUEST_FLAGS: &[Flag] = &[PREFIX, PREV_KV, FROM_KEY, RANGE];

static FLAGS: &[Flag] = &[
    PREFIX,
    PREV_KV,
    FROM_KEY,
    RANGE,
    Flag::bool("dry-run", "show what would be deleted without deleting it"),
    Flag::bool("ask", "on a terminal, ask for confirmation before deleting a range"),
    Flag::bool("yes", "never ask for confirmation; overrides ETCDCTL_ASK").letter('y'),
];

const HELP: &str = "\
Deletes a key or a range of keys [key, range_end).

With --ask or ETCDCTL_ASK=true, the command counts the keys in the range and asks for confirmation
before deleting them. It does not ask if standard input or output is not a terminal.
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "[options] <key> [range_end]",
    short: "Deletes a key or a range of keys [key, range_end)",
    long: HELP,
    group: group::KEY_VALUE,
    flags: FLAGS,
    ..CtlCommand::new("del", CtlAction::Del)
};

/// The definition of `del` as an operation inside `txn`.
pub(crate) const IN_TXN: CtlCommand = CtlCommand { flags: REQUEST_FLAGS, ..COMMAND };

/// The delay that lets the user cancel a range delete given without `--range`.
const RANGE_DELETE_DELAY: Duration = Duration::from_secs(2);

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let flags = &invocation.flags;
    let should_confirm = should_confirm(flags)? && confirm::is_possible();
    let (request, is_implicit_range) = read(flags, &invocation.arguments)?;
    if flags.bool("dry-run") {
        return preview(invocation, request).await;
    }

    if is_implicit_range && !should_confirm {
        warn_and_delay(&invocation.arguments);
    }

    let globals = Globals::read(invocation).await?;
    let client = globals.client().await?;
    if should_confirm && !request.range_end.is_empty() {
        confirm_range(&client, &request).await?;
    }

    let may_delete_limits = limit::may_contain_limits(&request.key, &request.range_end);
    let response = client.delete_range(request).await.map_err(rpc_error)?;
    if may_delete_limits && response.deleted > 0 {
        let revision = response.header.unwrap_or_default().revision;
        limit::warn_if_deleted(&client, revision - 1, revision).await;
    }
    output::with(|output| globals.printer.print(output, &response))
}

/// Prints the response that `request` would get, without deleting anything.
async fn preview(invocation: &CtlInvocation, request: DeleteRangeRequest) -> Result<(), Exit> {
    let globals = Globals::read(invocation).await?;
    let client = globals.client().await?;

    let limits = limit::count_in(&client, &request.key, &request.range_end, 0).await;
    let mut response = would_delete(&client, request).await?;
    if limits > 0 {
        output::eprint(&format!("Warning: this includes {}.\n", counted(limits, "limit")));
    }

    // Escape newlines, so that a key or value cannot forge an entry in the preview.
    if globals.printer.format == CtlFormat::Simple && !globals.printer.style.hex {
        for pair in &mut response.prev_kvs {
            pair.key = output::display_key(&pair.key).into();
            pair.value = output::display_key(&pair.value).into();
        }
    }
    output::with(|output| globals.printer.print(output, &response))
}

/// Asks the user to confirm the deletion of a range that has keys. Fails if the user declines.
async fn confirm_range(client: &Client, request: &DeleteRangeRequest) -> Result<(), Exit> {
    let counting = DeleteRangeRequest { prev_kv: false, ..request.clone() };
    let count = would_delete(client, counting).await?.deleted;

    let mut what = counted(count, "key");
    let limits = limit::count_in(client, &request.key, &request.range_end, 0).await;
    if limits > 0 {
        what = format!("{what}, including {}", counted(limits, "limit"));
    }

    if count > 0 && !confirm::confirm(&format!("Delete {what}?")).await? {
        return Err(Exit::failure("nothing was deleted"));
    }
    Ok(())
}

/// Returns whether the flags or the environment request a confirmation prompt.
fn should_confirm(flags: &FlagValues) -> Result<bool, Exit> {
    if flags.bool("yes") || flags.is_set("ask") {
        return Ok(flags.bool("ask") && !flags.bool("yes"));
    }
    match std::env::var(ASK_VARIABLE) {
        Ok(text) if !text.is_empty() => parse_bool(&text).map_err(|error| {
            let text = quote(text.as_bytes());
            Exit::bad_arguments(format!("invalid value {text} for {ASK_VARIABLE}: {error}"))
        }),
        Ok(_) | Err(_) => Ok(false),
    }
}

/// Returns the response that `request` would get now, without deleting anything. Fetches the keys
/// only if `prev_kv` is set.
async fn would_delete(
    client: &Client,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Exit> {
    let DeleteRangeRequest { key, range_end, prev_kv } = request;
    let range = RangeRequest { key, range_end, count_only: !prev_kv, ..RangeRequest::default() };
    let RangeResponse { header, kvs, count, .. } = client.range(range).await.map_err(rpc_error)?;
    Ok(DeleteRangeResponse { header, deleted: count, prev_kvs: kvs })
}

/// Builds a delete request from flags and arguments. Warns and sleeps first if a range end is given
/// without `--range`.
pub(crate) fn request(
    flags: &FlagValues,
    arguments: &[Argument],
) -> Result<DeleteRangeRequest, Exit> {
    let (request, is_implicit_range) = read(flags, arguments)?;
    if is_implicit_range {
        warn_and_delay(arguments);
    }
    Ok(request)
}

/// Builds a delete request. The boolean is true if a range end is given without `--range`, which
/// may be a mistake.
fn read(flags: &FlagValues, arguments: &[Argument]) -> Result<(DeleteRangeRequest, bool), Exit> {
    let ([key, more @ ..], 1 | 2) = (arguments, arguments.len()) else {
        return Err(Exit::bad_arguments(
            "del command needs one argument as key and an optional argument as range_end",
        ));
    };
    check_range_flags(flags)?;
    let KeySelection { key, range_end } = KeySelection::read(key, more, flags)?;
    let is_implicit_range = !more.is_empty() && !flags.bool("range");
    Ok((DeleteRangeRequest { key, range_end, prev_kv: flags.bool("prev-kv") }, is_implicit_range))
}

/// Warns that a range will be deleted, then sleeps so that the user can interrupt.
fn warn_and_delay(arguments: &[Argument]) {
    let [key, end] = arguments else {
        return;
    };
    output::eprint(&format!(
        "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next \
         2 seconds to cancel. You can provide `--range` flag to avoid the delay.\n",
        quote(key),
        quote(end)
    ));
    std::thread::sleep(RANGE_DELETE_DELAY);
}
