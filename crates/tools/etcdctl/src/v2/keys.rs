//! The v2 commands that read and write keys and directories.
//!
//! As in etcd's tool, the client syncs its endpoints before the arguments are validated.

use std::io::Read;

use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_client::v2::{Change, Client, Error, Event, Reading, Removal};

use super::command_line::V2Invocation;
use super::fail::{self, V2ExitCode};
use super::globals::V2Globals;
use super::print::{self, V2Format};

/// The context of a command on one key: the global flags, the client and the key.
struct KeyCommand<'a> {
    globals: V2Globals<'a>,
    client: Client,
    key: &'a [u8],
}

impl<'a> KeyCommand<'a> {
    async fn start(invocation: &'a V2Invocation) -> Result<Self, Exit> {
        let globals = V2Globals::of(invocation);
        let client = globals.client().await?;
        let key = invocation.arguments.first().ok_or_else(|| fail::missing("key"))?;
        Ok(Self { globals, client, key })
    }

    /// Applies `change` to the key and returns the resulting event.
    async fn change(&mut self, change: &Change) -> Result<Event, Exit> {
        let deadline = self.globals.deadline();
        self.client.set(self.key, change, deadline).await.map_err(|error| server_error(&error))
    }

    /// Prints the result of a directory operation. The simple format prints nothing.
    fn show_dir(&self, event: &Event) -> Result<(), Exit> {
        if self.globals.format == V2Format::Simple {
            return Ok(());
        }
        print::show(event, &self.globals.format)
    }
}

fn server_error(error: &Error) -> Exit {
    fail::prefixed(V2ExitCode::Server, error)
}

/// Returns the second argument, or all of stdin if there is none.
fn value(invocation: &V2Invocation) -> Result<Vec<u8>, Exit> {
    if let Some(value) = invocation.arguments.get(1) {
        return Ok(value.clone());
    }
    let mut value = Vec::new();
    match std::io::stdin().read_to_end(&mut value) {
        Ok(length) if length > 0 => Ok(value),
        Ok(_) | Err(_) => Err(fail::missing("value")),
    }
}

/// Returns the value of an index flag. Negative values wrap around, as in etcd's tool.
pub(super) fn index(invocation: &V2Invocation, flag: &str) -> u64 {
    invocation.flags.int(flag).cast_unsigned()
}

/// Returns the read options from the flags that `get` and `ls` share.
fn reading(invocation: &V2Invocation) -> Reading {
    let flag = |name| invocation.flags.bool(name);
    Reading { recursive: false, sorted: flag("sort"), quorum: flag("quorum") }
}

pub(super) async fn get(invocation: &V2Invocation) -> Result<(), Exit> {
    let mut command = KeyCommand::start(invocation).await?;
    let reading = reading(invocation);
    let deadline = command.globals.deadline();
    let event = command.client.get(command.key, reading, deadline).await;
    let event = event.map_err(|error| server_error(&error))?;
    if let Some(node) = event.node.as_ref().filter(|node| node.dir) {
        return Err(fail::plain(format!("{}: is a directory", node.key)));
    }
    print::show(&event, &command.globals.format)
}

pub(super) async fn ls(invocation: &V2Invocation) -> Result<(), Exit> {
    let globals = V2Globals::of(invocation);
    let mut client = globals.client().await?;
    let key = invocation.arguments.first().map_or(b"/".as_slice(), Vec::as_slice);
    let flags = &invocation.flags;
    let reading = Reading { recursive: flags.bool("recursive"), ..reading(invocation) };
    let event = client.get(key, reading, globals.deadline()).await;
    let event = event.map_err(|error| server_error(&error))?;
    match (&globals.format, &event.node) {
        (V2Format::Simple, Some(node)) => output::print(&print::listing(node, flags.bool("p"))),
        (format, _) => print::show(&event, format),
    }
}

pub(super) async fn set(invocation: &V2Invocation) -> Result<(), Exit> {
    let mut command = KeyCommand::start(invocation).await?;
    let change = Change {
        value: value(invocation)?,
        prev_value: invocation.flags.text("swap-with-value"),
        prev_index: index(invocation, "swap-with-index"),
        ttl_s: invocation.flags.int("ttl"),
        ..Change::default()
    };
    let event = command.change(&change).await?;
    print::show(&event, &command.globals.format)
}

pub(super) async fn update(invocation: &V2Invocation) -> Result<(), Exit> {
    let mut command = KeyCommand::start(invocation).await?;
    let value = value(invocation)?;
    let ttl_s = invocation.flags.int("ttl");
    let change = Change { value, ttl_s, prev_exist: Some(true), ..Change::default() };
    let event = command.change(&change).await?;
    print::show(&event, &command.globals.format)
}

pub(super) async fn mk(invocation: &V2Invocation) -> Result<(), Exit> {
    let mut command = KeyCommand::start(invocation).await?;
    let value = value(invocation)?;
    let ttl_s = invocation.flags.int("ttl");
    let event = if invocation.flags.bool("in-order") {
        let deadline = command.globals.deadline();
        let created = command.client.create_in_order(command.key, &value, ttl_s, deadline).await;
        created.map_err(|error| server_error(&error))?
    } else {
        let change = Change { value, ttl_s, prev_exist: Some(false), ..Change::default() };
        command.change(&change).await?
    };
    print::show(&event, &command.globals.format)
}

/// Runs `mkdir`, `setdir` or `updatedir`, which differ only in `prev_exist`.
pub(super) async fn set_dir(
    invocation: &V2Invocation,
    prev_exist: Option<bool>,
) -> Result<(), Exit> {
    let mut command = KeyCommand::start(invocation).await?;
    let ttl_s = invocation.flags.int("ttl");
    let event =
        command.change(&Change { dir: true, ttl_s, prev_exist, ..Change::default() }).await?;
    command.show_dir(&event)
}

pub(super) async fn rm(invocation: &V2Invocation) -> Result<(), Exit> {
    let flags = &invocation.flags;
    let removal = Removal {
        prev_value: flags.text("with-value"),
        prev_index: index(invocation, "with-index"),
        dir: flags.bool("dir"),
        recursive: flags.bool("recursive"),
    };
    remove(invocation, &removal).await
}

pub(super) async fn rmdir(invocation: &V2Invocation) -> Result<(), Exit> {
    remove(invocation, &Removal { dir: true, ..Removal::default() }).await
}

async fn remove(invocation: &V2Invocation, removal: &Removal) -> Result<(), Exit> {
    let mut command = KeyCommand::start(invocation).await?;
    let deadline = command.globals.deadline();
    let event = command.client.delete(command.key, removal, deadline).await;
    let event = event.map_err(|error| server_error(&error))?;
    if event.node.as_ref().is_some_and(|node| node.dir) {
        return command.show_dir(&event);
    }
    print::show(&event, &command.globals.format)
}
