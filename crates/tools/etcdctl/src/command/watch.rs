//! `watch`: prints key changes as they happen, and optionally runs a command for each.
//!
//! See `line` for argument parsing, and `interactive` for `--interactive`.

mod changes;
mod interactive;
mod line;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process;

use quoin_api::etcdserverpb::WatchResponse;
use quoin_api::mvccpb::Event;
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, Flag};
use quoin_cli::output;
use quoin_client::{Watch, WatchUpdate};
use quoin_gocompat::quote;

use super::child::{describe_exit, describe_spawn_error};
use super::key::KeySelection;
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::globals::Globals;
use crate::key_spaces::{self, KeyUse};
use crate::printer::kv::event_name;
use crate::printer::{CtlFormat, Printer};

use line::{Variables, WatchArgs};

static FLAGS: &[Flag] = &[
    Flag::bool("interactive", "read watch commands from standard input").letter('i'),
    Flag::bool("prefix", "watch all keys with the given prefix"),
    Flag::int("rev", "revision to start watching at (0 means the next revision)"),
    Flag::bool("prev-kv", "print the previous key-value pair of each event"),
    Flag::bool("progress-notify", "request periodic progress notifications from the server"),
];

const HELP: &str = "\
Watches a key or a range of keys for changes.

A command after '--' runs once per event, sequentially. It receives the event in the environment
variables ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE.

The key and range end can also be set with ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END.

With --interactive, each line of standard input is one of these commands, and any number of watches
can run at once:

watch [options] <key> [range_end] [-- program]
progress

With --diff, each event is shown with its arrival time, its revision and a line diff of the value.
Kubernetes objects are compared field by field.
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
    short: "Watches a key or a range of keys for changes",
    long: HELP,
    group: group::KEY_VALUE,
    flags: FLAGS,
    shared_flags: &[changes::FLAG],
    ..CtlCommand::new("watch", CtlAction::Watch)
};

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let variables = Variables::read()?;
    if invocation.flags.bool("interactive") {
        return interactive::run(&Globals::read(invocation).await?, &variables).await;
    }

    let WatchArgs { keys, program } =
        line::read(invocation.arguments.clone(), invocation.dash, &variables)
            .map_err(Exit::bad_arguments)?;

    let globals = Globals::read(invocation).await?;
    let client = globals.client().await?;
    let mut request = line::request(&keys, &invocation.flags).map_err(Exit::bad_arguments)?;
    let watched = KeySelection { key: request.key.clone(), range_end: request.range_end.clone() };
    tokio::spawn(key_spaces::warn_of_v2(watched, KeyUse::Watch));

    if invocation.flags.bool(changes::FLAG.name) {
        if !program.is_empty() || globals.printer.format != CtlFormat::Simple {
            let message = "`--diff` cannot be combined with `--write-out` or a command to run";
            return Err(Exit::bad_arguments(message));
        }
        request.prev_kv = true;
        changes::follow(&mut client.watcher().watch(request).await).await?;
        return Err(Exit::interrupted("watch is canceled by the server"));
    }

    let mut watch = client.watcher().watch(request).await;
    follow(&mut watch, globals.printer, &program).await?;
    // A watch never completes normally: it runs until the user interrupts the process.
    Err(Exit::interrupted("watch is canceled by the server"))
}

/// Prints why a watch was canceled. As in etcdctl, the server's reason is shown verbatim if it
/// rejected the create request.
fn report_cancel(response: &WatchResponse, error: &quoin_client::Error) {
    let is_verbatim = response.created && !response.cancel_reason.is_empty();
    let reason = if is_verbatim { response.cancel_reason.clone() } else { error.to_string() };
    output::eprint(&format!("watch was canceled ({reason})\n"));
}

/// Prints each watch response, and runs `program` for each event, until the watch is canceled.
async fn follow(watch: &mut Watch, printer: Printer, program: &[Argument]) -> Result<(), Exit> {
    while let Some(WatchUpdate { response, error }) = watch.next().await {
        if let Some(error) = error {
            report_cancel(&response, &error);
        } else if response.events.is_empty() {
            let revision = response.header.map_or(0, |header| header.revision);
            output::print(&format!("progress notify: {revision}\n"))?;
        }
        // Also print responses without events, which are visible only in some formats.
        output::with(|output| printer.print(output, &response))?;
        if !program.is_empty() {
            run_for_each(&response, program).await?;
        }
    }
    Ok(())
}

async fn run_for_each(response: &WatchResponse, program: &[Argument]) -> Result<(), Exit> {
    let revision = response.header.map_or(0, |header| header.revision);
    for event in &response.events {
        let mut command = command(program, revision, event);
        // Wait on a blocking thread, so that the runtime can keep the connection alive.
        let status = tokio::task::spawn_blocking(move || command.status()).await;
        let failure = match status.map_err(Exit::failure)? {
            Ok(status) if status.success() => continue,
            Ok(status) => describe_exit(status),
            Err(error) => describe_spawn_error(&program[0], &error),
        };
        let words: Vec<String> = program.iter().map(quote).collect();
        let words = words.join(" ");
        return Err(Exit::line(format!("command [{words}] error ({failure})\n")));
    }
    Ok(())
}

fn command(program: &[Argument], revision: i64, event: &Event) -> process::Command {
    let words: Vec<&OsStr> = program.iter().map(|word| OsStr::from_bytes(word)).collect();
    let (key, value) =
        event.kv.as_ref().map_or((&b""[..], &b""[..]), |pair| (&pair.key, &pair.value));
    let mut command = process::Command::new(words[0]);
    command.args(&words[1..]);
    command.env("ETCD_WATCH_REVISION", revision.to_string());
    // As in etcdctl, the values are Go-quoted strings. Existing scripts expect the quotes.
    command.env("ETCD_WATCH_EVENT_TYPE", quote(event_name(event).as_bytes()));
    command.env("ETCD_WATCH_KEY", quote(key));
    command.env("ETCD_WATCH_VALUE", quote(value));
    command
}
