//! `watch`: shows changes of keys as they happen, and runs a program for each if asked to.
//!
//! Not here: what the words of the line mean (see `line`), and lines from standard input (see
//! `interactive`).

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

use super::child::{ending, not_started};
use crate::action::{Action, Command, Invocation, group};
use crate::globals::Globals;
use crate::printer::kv::event_name;
use crate::printer::{Format, Printer};

use line::{Line, Variables};

static FLAGS: &[Flag] = &[
    Flag::bool("interactive", "read what to watch from standard input").letter('i'),
    Flag::bool("prefix", "watch all keys that begin with the key"),
    Flag::int("rev", "first revision to show (0 means what comes next)"),
    Flag::bool("prev-kv", "show what the key held before"),
    Flag::bool("progress-notify", "let the server tell from time to time how far the watch is"),
];

const HELP: &str = "\
Shows changes of keys as they happen.

A program behind '--' is run for each change, one after the other. It finds the change in the
variables ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE.

Key and end of the range may be given as ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END instead.

With --interactive the lines of standard input are commands, of which any number may run:

watch [options] <key> [range_end] [-- program]
progress

With --diff each change is shown with the time of its arrival, its revision, and the lines of the
value that differ; objects of Kubernetes by their fields.
";

pub(crate) const COMMAND: Command = Command {
    arguments: "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
    short: "Shows changes of keys as they happen",
    long: HELP,
    group: group::KEY_VALUE,
    flags: FLAGS,
    shared_flags: &[changes::FLAG],
    ..Command::new("watch", Action::Watch)
};

pub(super) async fn run(invocation: &Invocation) -> Result<(), Exit> {
    let variables = Variables::read()?;
    if invocation.flags.bool("interactive") {
        return interactive::run(&Globals::read(invocation).await?, &variables).await;
    }
    let (arguments, dash) = (invocation.arguments.clone(), invocation.dash);
    let Line { keys, program } =
        line::read(arguments, dash, &variables).map_err(Exit::bad_arguments)?;
    let globals = Globals::read(invocation).await?;
    let client = globals.client().await?;
    let mut request = line::request(&keys, &invocation.flags).map_err(Exit::bad_arguments)?;
    if invocation.flags.bool(changes::FLAG.name) {
        if !program.is_empty() || globals.printer.format != Format::Simple {
            let message = "`--diff` has an output of its own: no `--write-out`, and no program";
            return Err(Exit::bad_arguments(message));
        }
        request.prev_kv = true;
        changes::follow(&mut client.watcher().watch(request).await).await?;
        return Err(Exit::interrupted("watch is canceled by the server"));
    }
    let mut watch = client.watcher().watch(request).await;
    follow(&mut watch, globals.printer, &program).await?;
    // A watch has no regular end: a user ends it with the program.
    Err(Exit::interrupted("watch is canceled by the server"))
}

/// etcdctl shows the server's reason verbatim if a watch was never created.
fn report_cancel(response: &WatchResponse, error: &quoin_client::Error) {
    let is_verbatim = response.created && !response.cancel_reason.is_empty();
    let reason = if is_verbatim { response.cancel_reason.clone() } else { error.to_string() };
    output::complain(&format!("watch was canceled ({reason})\n"));
}

/// Shows what happens until the watch ends.
async fn follow(watch: &mut Watch, printer: Printer, program: &[Argument]) -> Result<(), Exit> {
    while let Some(WatchUpdate { response, error }) = watch.next().await {
        if let Some(error) = error {
            report_cancel(&response, &error);
        } else if response.events.is_empty() {
            let revision = response.header.map_or(0, |header| header.revision);
            output::print(&format!("progress notify: {revision}\n"))?;
        }
        // Also a response without events is shown, which only some forms make visible.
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
        // The runtime keeps the connection alive meanwhile.
        let status = tokio::task::spawn_blocking(move || command.status()).await;
        let failure = match status.map_err(Exit::failure)? {
            Ok(status) if status.success() => continue,
            Ok(status) => ending(status),
            Err(error) => not_started(&program[0], &error),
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
    // etcdctl writes the values as Go's source would, with their quotes, and programs expect them.
    command.env("ETCD_WATCH_EVENT_TYPE", quote(event_name(event).as_bytes()));
    command.env("ETCD_WATCH_KEY", quote(key));
    command.env("ETCD_WATCH_VALUE", quote(value));
    command
}
