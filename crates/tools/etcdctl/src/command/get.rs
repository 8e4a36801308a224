//! `get`: reads keys.

mod documents;
pub(crate) mod fallback;

use quoin_api::etcdserverpb::RangeRequest;
use quoin_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, Flag, FlagValues};
use quoin_cli::output;
use quoin_gocompat::quote;

use super::key::{KeySelection, check_range_flags};
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;
use crate::key_spaces::{self, KeyUse};
use crate::printer::{CtlFormat, Printer, Style};

use documents::DocumentFormat;

static FLAGS: &[Flag] = &[
    Flag::text("consistency", "read consistency: l (linearizable) or s (serializable)")
        .with_default("l"),
    Flag::text("order", "sort order: ASCEND or DESCEND"),
    Flag::text("sort-by", "sort target: KEY, VERSION, CREATE, MODIFY or VALUE"),
    Flag::int("limit", "maximum number of keys (0 means no limit)"),
    Flag::bool("prefix", "get all keys with the given prefix"),
    Flag::bool("from-key", "get all keys greater than or equal to the key"),
    Flag::int("rev", "revision to read at (0 means the latest)"),
    Flag::bool("keys-only", "get only the keys, without their values"),
    Flag::bool("count-only", "get only the number of keys"),
    Flag::bool("print-value-only", "print only the values (simple format only)"),
    Flag::int("min-create-rev", "minimum create revision"),
    Flag::int("max-create-rev", "maximum create revision"),
    Flag::int("min-mod-rev", "minimum modification revision"),
    Flag::int("max-mod-rev", "maximum modification revision"),
    Flag::bool("stream", "stream the result from the server in chunks"),
];

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "[options] <key> [range_end]",
    short: "Gets a key or a range of keys",
    group: group::KEY_VALUE,
    flags: FLAGS,
    shared_flags: &[documents::FLAG],
    ..CtlCommand::new("get", CtlAction::Get)
};

/// The definition of `get` as an operation inside `txn`, which does not support `--output`.
pub(crate) const IN_TXN: CtlCommand = CtlCommand { shared_flags: &[], ..COMMAND };

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let flags = &invocation.flags;
    let request = request(flags, &invocation.arguments)?;
    let form = DocumentFormat::read(flags)?;
    let mut globals = Globals::read(invocation).await?;
    globals.reads_locally = request.serializable;
    let client = globals.client().await?;
    let keys = KeySelection { key: request.key.clone(), range_end: request.range_end.clone() };
    let may_be_v2 = form.is_none() && fallback::applies(&globals, &request);
    let response = if flags.bool("stream") {
        client.range_stream(request).await.map_err(rpc_error)?
    } else if may_be_v2 {
        let silent = client.without_observer();
        tokio::select! {
            response = client.range(request.clone()) => response.map_err(rpc_error)?,
            value = fallback::without_quorum(&globals, &silent, &request) => {
                return output::print(&format!("{value}\n"));
            }
        }
    } else {
        client.range(request).await.map_err(rpc_error)?
    };
    if let Some(form) = form {
        form.print(&response.kvs)?;
    } else {
        // As in etcdctl, validate these flags only after the response, so that server errors take
        // precedence.
        let printer = printer(flags, globals.printer)?;
        output::with(|output| printer.print(output, &response))?;
    }

    let is_missing = keys.range_end.is_empty() && response.kvs.is_empty() && response.count == 0;
    if is_missing && may_be_v2 {
        let value = globals.servers().value(&keys.key).await;
        return value.map_or(Ok(()), |value| output::print(&format!("{value}\n")));
    }
    if is_missing && !fallback::is_api_unset() {
        globals.servers().hint(&keys.key).await;
    }
    key_spaces::warn_of_v2(keys, KeyUse::Read).await;
    Ok(())
}

/// Validates `--count-only` and `--print-value-only` against the output format, and returns the
/// adjusted printer.
fn printer(flags: &FlagValues, printer: Printer) -> Result<Printer, Exit> {
    if flags.bool("count-only") && printer.format != CtlFormat::Fields {
        let message = "--count-only is only for `--write-out=fields`";
        return Err(Exit::bad_arguments(message));
    }
    let value_only = flags.bool("print-value-only");
    if value_only && printer.format != CtlFormat::Simple {
        let message = "print-value-only is only for `--write-out=simple`";
        return Err(Exit::bad_arguments(message));
    }
    Ok(Printer { style: Style { value_only, ..printer.style }, ..printer })
}

/// Builds a range request from flags and arguments.
pub(crate) fn request(flags: &FlagValues, arguments: &[Argument]) -> Result<RangeRequest, Exit> {
    let [key, more @ ..] = arguments else {
        return Err(Exit::bad_arguments(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    };
    check_range_flags(flags)?;
    if flags.bool("keys-only") && flags.bool("count-only") {
        return Err(Exit::bad_arguments(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        ));
    }

    let serializable = is_serializable(flags)?;
    let KeySelection { key, range_end } = KeySelection::read(key, more, flags)?;
    let (sort_target, sort_order) = sorting(flags)?;
    let (min_create_revision, max_create_revision) =
        bounds(flags, "min-create-rev", "max-create-rev", "CreateRev")?;
    let (min_mod_revision, max_mod_revision) =
        bounds(flags, "min-mod-rev", "max-mod-rev", "ModRev")?;

    Ok(RangeRequest {
        key,
        range_end,
        limit: flags.int("limit"),
        revision: flags.int("rev").max(0),
        sort_order: sort_order.into(),
        sort_target: sort_target.into(),
        serializable,
        keys_only: flags.bool("keys-only"),
        count_only: flags.bool("count-only"),
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    })
}

/// Parses `--consistency` and returns whether the read is serializable.
pub(crate) fn is_serializable(flags: &FlagValues) -> Result<bool, Exit> {
    match flags.text("consistency").as_str() {
        "s" => Ok(true),
        "l" => Ok(false),
        other => {
            let other = quote(other.as_bytes());
            Err(Exit::bad_feature(format!("unknown consistency flag {other}")))
        }
    }
}

fn sorting(flags: &FlagValues) -> Result<(SortTarget, SortOrder), Exit> {
    let order = flags.text("order");
    let sort_order = match order.to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(Exit::bad_feature(format!("bad sort order {order}"))),
    };

    let target = flags.text("sort-by");
    let sort_target = match target.to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "VERSION" => SortTarget::Version,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        _ => return Err(Exit::bad_feature(format!("bad sort target {target}"))),
    };

    // Keys are already in ascending order, so spare the server the sort.
    if (sort_target, sort_order) == (SortTarget::Key, SortOrder::Ascend) {
        return Ok((sort_target, SortOrder::None));
    }
    Ok((sort_target, sort_order))
}

/// Parses a pair of minimum and maximum revision flags. Zero or a negative value means no bound.
fn bounds(flags: &FlagValues, min: &str, max: &str, what: &str) -> Result<(i64, i64), Exit> {
    let (min, max) = (flags.int(min), flags.int(max));
    if max > 0 && min > max {
        let message = format!("getMin{what}(={min}) > getMax{what}(={max})");
        return Err(Exit::bad_feature(message));
    }
    Ok((min.max(0), max.max(0)))
}

#[cfg(test)]
mod tests;
