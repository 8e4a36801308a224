//! `lock` and `elect`: mutual exclusion and leader election among clients that use the same name.
//!
//! The command revokes its lease before exiting, on success or failure, so that the next client
//! does not wait for the TTL.
//!
//! As in etcd, both wait for an unreachable cluster, unless the user set `--command-timeout`.
//!
//! See the `quoin-client` crate for the key layout.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::{self, Stdio};

use bytes::Bytes;
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, Flag};
use quoin_cli::output;
use quoin_cli::process::Intercepted;
use quoin_cli::process::Signal::{Interrupt, Terminate};
use quoin_client::{Client, Error, Owned, Session};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::child::{describe_exit, describe_spawn_error};
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;
use crate::printer::Printer;

/// The default session TTL, in seconds: how long a lock or leadership outlives a dead client.
const TTL_S: i64 = 60;
/// The exit code used if the child process has none, such as after a signal.
const NO_CODE: u8 = 255;

const LOCK_HELP: &str = "\
Acquires a named lock, waiting until it is free.

Without a command, the lock is held until etcdctl is interrupted. With a command, the lock is held
while the command runs, and etcdctl exits with the command's exit code. The command receives the
lock key in ETCD_LOCK_KEY and the revision at which it was acquired in ETCD_LOCK_REV.
";

pub(crate) const LOCK: CtlCommand = CtlCommand {
    arguments: "<lockname> [exec-command arg1 arg2 ...]",
    short: "Acquires a named lock and optionally runs a command",
    long: LOCK_HELP,
    group: group::CONCURRENCY,
    flags: &[Flag::int(
        "ttl",
        "session TTL in seconds, after which a dead client's lock is released",
    )
    .with_default("10")],
    ..CtlCommand::new("lock", CtlAction::Lock)
};

pub(crate) const ELECT: CtlCommand = CtlCommand {
    arguments: "<election-name> [proposal]",
    short: "Campaigns in a leader election or observes it",
    group: group::CONCURRENCY,
    flags: &[
        Flag::bool("listen", "observe the election and print each leader's proposal").letter('l')
    ],
    ..CtlCommand::new("elect", CtlAction::Elect)
};

/// Listeners for SIGINT and SIGTERM, which stop a command that otherwise runs indefinitely.
struct Signals {
    interrupt: Signal,
    terminate: Signal,
    _intercepted: [Intercepted; 2],
}

impl Signals {
    fn new() -> Result<Self, Exit> {
        let [interrupt, terminate] = [SignalKind::interrupt(), SignalKind::terminate()].map(signal);
        let intercepted = [Interrupt.intercept(), Terminate.intercept()];
        Ok(Self { interrupt: interrupt?, terminate: terminate?, _intercepted: intercepted })
    }

    async fn any(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }

    /// Waits for `call`, failing if a signal arrives first.
    async fn or_cancel<T>(
        &mut self,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Exit> {
        tokio::select! {
            outcome = call => outcome.map_err(rpc_error),
            () = self.any() => Err(Exit::failure("context canceled")),
        }
    }
}

pub(super) async fn lock(invocation: &CtlInvocation) -> Result<(), Exit> {
    let [name, program @ ..] = invocation.arguments.as_slice() else {
        let what = "lock takes a lock name argument and an optional command to execute";
        return Err(Exit::bad_arguments(what));
    };
    let ttl = Some(invocation.flags.int("ttl")).filter(|ttl| *ttl > 0).unwrap_or(TTL_S);
    let globals = Globals::read(invocation).await?;
    let client = globals.without_default_timeout().client().await?;
    let mut signals = Signals::new()?;
    let mut session = signals.or_cancel(Session::begin(&client, ttl)).await?;
    let done = match signals.or_cancel(session.own(name, Bytes::new())).await {
        Err(exit) => Err(exit),
        Ok(owned) if program.is_empty() => {
            hold(&globals.printer, &owned, &mut session, &mut signals, "session expired").await
        }
        Ok(owned) => run(program, &owned).await,
    };

    // A job that has succeeded must not fail because of an outage.
    let is_job_done = done.is_ok() && !program.is_empty();
    done.and(close_session(session, &globals, is_job_done.then_some(&mut signals)).await)
}

pub(super) async fn elect(invocation: &CtlInvocation) -> Result<(), Exit> {
    let is_observer = invocation.flags.bool("listen");
    let (name, proposal) = match invocation.arguments.as_slice() {
        [_] if !is_observer => {
            return Err(Exit::bad_arguments("no proposal argument but -l not set"));
        }
        [name] => (name, None),
        [_, _] if is_observer => {
            return Err(Exit::bad_arguments("proposal given but -l is set"));
        }
        [name, proposal] => (name, Some(Bytes::copy_from_slice(proposal))),
        _ => {
            let what = "elect takes one election name argument and an optional proposal argument";
            return Err(Exit::bad_arguments(what));
        }
    };

    let globals = Globals::read(invocation).await?;
    let client = globals.without_default_timeout().client().await?;
    let mut signals = Signals::new()?;
    let Some(proposal) = proposal else {
        return listen(&client, name, &globals.printer, &mut signals).await;
    };

    let mut session = signals.or_cancel(Session::begin(&client, TTL_S)).await?;
    let done = match signals.or_cancel(session.own(name, proposal)).await {
        Err(exit) => Err(exit),
        Ok(owned) => {
            let lost = "elect: session expired";
            hold(&globals.printer, &owned, &mut session, &mut signals, lost).await
        }
    };
    done.and(close_session(session, &globals, None).await)
}

/// Prints the acquired key and holds it until a signal arrives. Fails with `lost` if the lease
/// expires.
async fn hold(
    printer: &Printer,
    owned: &Owned,
    session: &mut Session,
    signals: &mut Signals,
    lost: &str,
) -> Result<(), Exit> {
    output::with(|output| printer.print(output, &owned.found))?;
    tokio::select! {
        () = signals.any() => Ok(()),
        () = session.lost() => Err(Exit::failure(lost)),
    }
}

/// Runs `program` while holding the lock, and propagates its exit code.
async fn run(program: &[Argument], owned: &Owned) -> Result<(), Exit> {
    let key = owned.found.kvs.first().map(|pair| pair.key.clone()).unwrap_or_default();
    let words: Vec<&OsStr> = program.iter().map(|word| OsStr::from_bytes(word)).collect();
    let mut command = process::Command::new(words[0]);
    command.args(&words[1..]).stdin(Stdio::null());
    command.env("ETCD_LOCK_KEY", OsStr::from_bytes(&key));
    command.env("ETCD_LOCK_REV", owned.revision.to_string());
    // Wait on a blocking thread, so that the runtime keeps the lease alive. Signals are left to the
    // child.
    let status = tokio::task::spawn_blocking(move || command.status()).await;
    match status.map_err(Exit::failure)? {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => {
            let code = status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(NO_CODE);
            Err(Exit::with_code(code, format!("Error: {}\n", describe_exit(status))))
        }
        Err(error) => Err(Exit::failure(describe_spawn_error(&program[0], &error))),
    }
}

/// Revokes the session's lease. Fails after the command timeout, even the default one, so that
/// an interrupted command or one that lost its lock exits during an outage.
///
/// With `wait_until`, the default timeout starts only when a signal arrives.
async fn close_session(
    session: Session,
    globals: &Globals,
    wait_until: Option<&mut Signals>,
) -> Result<(), Exit> {
    let give_up = async {
        if let Some(signals) = wait_until {
            signals.any().await;
        }
        tokio::time::sleep(globals.command_timeout().unwrap_or_default()).await;
    };
    tokio::select! {
        biased;
        revoked = session.end() => revoked.map_err(rpc_error),
        () = give_up => Err(rpc_error(Error::Deadline { unreachable: None })),
    }
}

/// Prints each leader of an election until a signal arrives.
async fn listen(
    client: &Client,
    name: &[u8],
    printer: &Printer,
    signals: &mut Signals,
) -> Result<(), Exit> {
    let mut leaders = client.leaders(name);
    loop {
        tokio::select! {
            leader = leaders.next() => {
                let leader = leader.map_err(|_| Exit::failure("elect: observer lost"))?;
                output::with(|output| printer.print(output, &leader))?;
            }
            () = signals.any() => return Ok(()),
        }
    }
}
