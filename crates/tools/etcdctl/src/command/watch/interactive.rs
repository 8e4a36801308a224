//! `watch --interactive`: reads one command per line from stdin.
//!
//! All watches share one stream, so that `progress` applies to all of them.

use quoin_cli::exit::Exit;
use quoin_cli::flags::{self, Argument, ParsedArgs};
use quoin_cli::output;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::line::{self, Variables, WatchArgs};
use super::{FLAGS, follow};
use crate::globals::Globals;
use crate::input_line::read_line;
use crate::txn;

/// The number of input lines to read ahead.
const LINE_QUEUE_CAPACITY: usize = 1;

pub(super) async fn run(globals: &Globals, variables: &Variables) -> Result<(), Exit> {
    let watcher = globals.client().await?.watcher();
    let mut lines = lines();
    let mut watches: JoinSet<Result<(), Exit>> = JoinSet::new();

    loop {
        let line = tokio::select! {
            // As in etcdctl, EOF is an error even after a complete line.
            line = lines.recv() => line.unwrap_or_else(|| Err("EOF".to_owned())),
            Some(finished) = watches.join_next() => {
                finished.map_err(Exit::failure)??;
                continue;
            }
        };
        let line = line.map_err(|error| {
            Exit::invalid_input(format!("error reading watch request line: {error}"))
        })?;
        let words = txn::words(&line).ok_or_else(|| Exit::invalid_input("invalid syntax"))?;

        let report_invalid = |colon: &str, reason: &str| {
            let line = String::from_utf8_lossy(&line);
            output::eprint(&format!("Invalid command{colon} {line} ({reason})\n"));
        };
        match words.split_first() {
            None => report_invalid(":", "watch and progress supported"),
            Some((name, _)) if name == b"progress" => watcher.request_progress().await,
            Some((name, rest)) if name == b"watch" => {
                if rest.is_empty() && variables.key.is_empty() {
                    report_invalid("", "command type or key is not provided");
                    continue;
                }
                let (line, flags) = read(rest.to_vec(), variables)?;
                match line::request(&line.keys, &flags) {
                    Ok(request) => {
                        let mut watch = watcher.watch(request).await;
                        let printer = globals.printer;
                        watches
                            .spawn(async move { follow(&mut watch, printer, &line.program).await });
                    }
                    Err(reason) => report_invalid("", &reason),
                }
            }
            Some(_) => report_invalid("", "only support watch"),
        }
    }
}

/// Parses the words after `watch`. An error terminates the program.
fn read(
    words: Vec<Argument>,
    variables: &Variables,
) -> Result<(WatchArgs, flags::FlagValues), Exit> {
    let ParsedArgs { flags, arguments, dash } =
        flags::parse(FLAGS.iter().collect(), words).map_err(Exit::bad_arguments)?;
    let line = line::read(arguments, dash, variables).map_err(Exit::bad_arguments)?;
    Ok((line, flags))
}

/// Reads lines from stdin on a dedicated thread, because reading blocks. A final line without a
/// newline is discarded.
fn lines() -> mpsc::Receiver<Result<Vec<u8>, String>> {
    let (sender, receiver) = mpsc::channel(LINE_QUEUE_CAPACITY);
    std::thread::spawn(move || {
        let mut input = std::io::stdin().lock();
        loop {
            let item = read_line(&mut input).and_then(|mut line| match line.pop() {
                Some(b'\n') => Ok(line),
                _ => Err("EOF".to_owned()),
            });
            let finished = item.is_err();
            if sender.blocking_send(item).is_err() || finished {
                return;
            }
        }
    });
    receiver
}
