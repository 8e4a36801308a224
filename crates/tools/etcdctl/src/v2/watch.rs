//! The v2 `watch` and `exec-watch` commands.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Stdio};

use quoin_cli::exit::Exit;
use quoin_cli::flags::Argument;
use quoin_cli::output;
use quoin_client::v2::{Event, Node, Waiting};
use quoin_gocompat::system_error;

use super::command_line::V2Invocation;
use super::fail::{self, V2ExitCode};
use super::globals::V2Globals;
use super::keys::index;
use super::print;

/// Runs `work` until it completes or the user presses Ctrl+C, which counts as success.
pub(super) async fn until_interrupted(
    work: impl Future<Output = Result<(), Exit>>,
) -> Result<(), Exit> {
    let _intercepted = quoin_cli::process::Signal::Interrupt.intercept();
    tokio::select! {
        done = work => done,
        interrupted = tokio::signal::ctrl_c() => Ok(interrupted?),
    }
}

fn waiting(invocation: &V2Invocation) -> Waiting {
    let after = index(invocation, "after-index");
    // Index 0 waits for the next event. The maximum `--after-index` also wraps around to 0.
    let index = if after > 0 { after.wrapping_add(1) } else { 0 };
    Waiting { index, recursive: invocation.flags.bool("recursive") }
}

pub(super) async fn watch(invocation: &V2Invocation) -> Result<(), Exit> {
    let globals = V2Globals::of(invocation);
    let mut client = globals.client().await?;
    let key = invocation.arguments.first().ok_or_else(|| fail::missing("key"))?;
    let mut waiting = waiting(invocation);

    until_interrupted(async {
        loop {
            let event = client.next_event(key, &mut waiting).await;
            let event = event.map_err(|error| fail::prefixed(V2ExitCode::Server, &error))?;
            let Some(node) = event.node.as_ref().filter(|node| !node.dir) else {
                continue;
            };

            if waiting.recursive {
                output::print(&format!("[{}] {}\n", event.action, node.key))?;
            }
            print::show(&event, &globals.format)?;
            if !invocation.flags.bool("forever") {
                return Ok(());
            }
        }
    })
    .await
}

pub(super) async fn exec_watch(invocation: &V2Invocation) -> Result<(), Exit> {
    let globals = V2Globals::of(invocation);
    let mut client = globals.client().await?;
    let (key, program) = key_and_program(&invocation.arguments, invocation.dash)
        .ok_or_else(|| fail::missing("key and command to exec"))?;
    let mut waiting = waiting(invocation);
    until_interrupted(async {
        loop {
            let event = client.next_event(key, &mut waiting).await;
            let event = event.map_err(|error| fail::prefixed(V2ExitCode::Server, &error))?;
            match &event.node {
                Some(node) if !node.dir => start(program, &event, node)?,
                Some(node) => output::eprint(&format!("Ignored dir {} change\n", node.key)),
                None => {}
            }
        }
    })
    .await
}

/// Splits the arguments of `exec-watch` into the key and the command to run.
///
/// If no argument precedes `--`, the key is the last argument. etcd's tool moves the key there when
/// a flag precedes it.
fn key_and_program(arguments: &[Argument], dash: Option<usize>) -> Option<(&[u8], &[Argument])> {
    let [first, .., last] = arguments else {
        return None;
    };
    match dash {
        Some(place @ 1..) => {
            let program = &arguments[place..];
            // Some builds of etcd's tool swallow one `--`, so scripts written for them pass two.
            let program = match program {
                [dashes, rest @ ..] if dashes == b"--" => rest,
                program => program,
            };
            (!program.is_empty()).then_some((first.as_slice(), program))
        }
        Some(0) | None => Some((last.as_slice(), &arguments[..arguments.len() - 1])),
    }
}

/// Spawns `program` with the event in its environment, without waiting for it to exit.
fn start(program: &[Argument], event: &Event, node: &Node) -> Result<(), Exit> {
    let (name, arguments) = program.split_first().expect("the command to run is not empty");
    let mut command = Command::new(OsStr::from_bytes(name));
    command
        .args(arguments.iter().map(|argument| OsStr::from_bytes(argument)))
        .env_remove("ETCDCTL_API")
        .env("ETCD_WATCH_ACTION", &event.action)
        .env("ETCD_WATCH_MODIFIED_INDEX", node.modified_index.to_string())
        .env("ETCD_WATCH_KEY", &node.key)
        .env("ETCD_WATCH_VALUE", &node.value)
        .stdin(Stdio::null());

    match command.spawn() {
        Ok(mut child) => {
            // Reap the child so that it does not become a zombie.
            std::thread::spawn(move || child.wait());
            Ok(())
        }
        Err(error) => {
            let name = String::from_utf8_lossy(name);
            let text = match error.kind() {
                ErrorKind::NotFound if !name.contains('/') => {
                    format!("exec: {name:?}: executable file not found in $PATH")
                }
                _ => format!("fork/exec {name}: {}", system_error(&error)),
            };
            Err(fail::without_newline(text))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn split(line: &str, dash: Option<usize>, expected: Option<(&str, &str)>) {
        let words: Vec<Argument> =
            line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
        let found = key_and_program(&words, dash).map(|(key, program)| {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            (text(key), text(&program.join(&b' ')))
        });
        let expected = expected.map(|(key, program)| (key.to_owned(), program.to_owned()));
        assert_eq!(found, expected, "{line}");
    }

    #[test]
    fn key_precedes_double_dash_or_comes_last() {
        split("/k sh -c x", Some(1), Some(("/k", "sh -c x")));
        split("/k -- sh", Some(1), Some(("/k", "sh")));
        split("sh -c x /k", None, Some(("/k", "sh -c x")));
        split("sh /k", Some(0), Some(("/k", "sh")));
        split("/k", Some(1), None);
        split("", None, None);
    }
}
