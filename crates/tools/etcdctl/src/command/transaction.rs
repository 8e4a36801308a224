//! `txn`: reads a transaction from standard input and runs it.

use std::io::BufRead;

use bytes::Bytes;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{TxnRequest, TxnResponse};
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;

use super::get::fallback::is_api_unset;
use super::key::KeySelection;
use super::limit;
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;
use crate::key_spaces::{self, KeyUse};
use crate::txn;

static FLAGS: &[Flag] =
    &[Flag::bool("interactive", "prompt for each block of the transaction").letter('i')];

const HELP: &str = "\
Runs several requests as one conditional transaction.

Standard input has three blocks, each with one item per line and terminated by an empty line: the
comparisons, the requests to run if all comparisons succeed, and the requests to run otherwise.

A comparison tests a key's mod (or m), create (c), version (ver), value (val) or lease against a
quoted value, using =, !=, < or >. A request is a put, get or del with its flags:

version(\"config\") > \"0\"

get config

put config \"first value\"
put created --lease=1f2e3d yes

";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "[options]",
    short: "Runs several requests as one conditional transaction",
    long: HELP,
    group: group::KEY_VALUE,
    flags: FLAGS,
    ..CtlCommand::new("txn", CtlAction::Txn)
};

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    if !invocation.arguments.is_empty() {
        return Err(Exit::bad_arguments("txn command does not accept argument"));
    }
    let globals = Globals::read(invocation).await?;
    let client = globals.client().await?;
    let request = read(invocation.flags.bool("interactive"), &mut std::io::stdin().lock())?;
    let response = client.txn(request.clone()).await.map_err(rpc_error)?;
    if may_have_deleted_limits(&request, &response) {
        let revision = response.header.unwrap_or_default().revision;
        limit::warn_if_deleted(&client, revision - 1, revision).await;
    }
    output::with(|output| globals.printer.print(output, &response))?;

    let executed = if response.succeeded { request.success } else { request.failure };
    let compared = request.compare.into_iter().map(|it| (it.key, it.range_end, KeyUse::Read));
    let used = executed.into_iter().filter_map(|operation| match operation.request? {
        Request::RequestRange(range) => Some((range.key, range.range_end, KeyUse::Read)),
        Request::RequestPut(put) => Some((put.key, Bytes::new(), KeyUse::Write)),
        Request::RequestDeleteRange(delete) => Some((delete.key, delete.range_end, KeyUse::Delete)),
        Request::RequestTxn(_) => None,
    });
    // One lookup spares those of all keys in a cluster without v2 keys.
    if is_api_unset() && globals.servers().has_entries(b"/").await {
        let checks = compared
            .chain(used)
            .map(|(key, range_end, usage)| (KeySelection { key, range_end }, usage));
        key_spaces::warn_of_all_v2(checks).await;
    }
    Ok(())
}

fn may_have_deleted_limits(request: &TxnRequest, response: &TxnResponse) -> bool {
    let branch = if response.succeeded { &request.success } else { &request.failure };
    branch.iter().zip(&response.responses).any(|(op, done)| match (&op.request, &done.response) {
        (Some(Request::RequestDeleteRange(delete)), Some(Response::ResponseDeleteRange(done))) => {
            done.deleted > 0 && limit::may_contain_limits(&delete.key, &delete.range_end)
        }
        _ => false,
    })
}

fn read(interactive: bool, input: &mut dyn BufRead) -> Result<TxnRequest, Exit> {
    let prompt = |text: &str| {
        if !interactive {
            return Ok(());
        }
        output::with(|output| Ok(writeln!(output, "{text}")?))
    };
    prompt("compares:")?;
    let compare = txn::read_block(input, txn::parse_compare)?;
    prompt("success requests (get, put, del):")?;
    let success = txn::read_block(input, txn::parse_operation)?;
    prompt("failure requests (get, put, del):")?;
    let failure = txn::read_block(input, txn::parse_operation)?;
    Ok(TxnRequest { compare, success, failure })
}
