//! The v2 `role` commands.

use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_client::v2::{Access, Client, Role, canonical_path};

use super::command_line::V2Invocation;
use super::fail;
use super::globals::V2Globals;
use super::user::client;

async fn named(invocation: &V2Invocation) -> Result<(V2Globals<'_>, Client, String), Exit> {
    let arguments = invocation.texts();
    let [name] = arguments.as_slice() else {
        return Err(fail::plain("Please provide a role name"));
    };
    let (globals, client) = client(invocation).await?;
    Ok((globals, client, name.clone()))
}

pub(super) async fn add(invocation: &V2Invocation) -> Result<(), Exit> {
    let (globals, mut client, name) = named(invocation).await?;
    let deadline = globals.deadline();
    // Check first, because the server treats a PUT of an existing role as an update.
    if client.role(&name, deadline).await.is_ok() {
        return Err(fail::plain(format!("Role {name} already exists")));
    }
    client.add_role(&name, deadline).await.map_err(fail::request)?;
    output::print(&format!("Role {name} created\n"))
}

pub(super) async fn get(invocation: &V2Invocation) -> Result<(), Exit> {
    let (globals, mut client, name) = named(invocation).await?;
    let role = client.role(&name, globals.deadline()).await.map_err(fail::request)?;
    output::print(&format_role(&role))
}

fn format_role(role: &Role) -> String {
    let paths = |list: &Option<Vec<String>>| {
        list.iter().flatten().map(|path| format!("\t{path}\n")).collect::<String>()
    };
    let kv = &role.permissions.kv;
    let (read, write) = (paths(&kv.read), paths(&kv.write));
    format!("Role: {}\nKV Read:\n{read}KV Write:\n{write}", role.role)
}

pub(super) async fn list(invocation: &V2Invocation) -> Result<(), Exit> {
    if !invocation.arguments.is_empty() {
        return Err(fail::plain("No arguments accepted"));
    }
    let (globals, mut client) = client(invocation).await?;
    let roles = client.roles(globals.deadline()).await.map_err(fail::request)?;
    output::print(&roles.iter().map(|role| format!("{role}\n")).collect::<String>())
}

pub(super) async fn remove(invocation: &V2Invocation) -> Result<(), Exit> {
    let (globals, mut client, name) = named(invocation).await?;
    client.remove_role(&name, globals.deadline()).await.map_err(fail::request)?;
    output::print(&format!("Role {name} removed\n"))
}

/// Runs `role grant`, or `role revoke` if `grant` is false.
pub(super) async fn change_access(invocation: &V2Invocation, grant: bool) -> Result<(), Exit> {
    let path = invocation.flags.text("path");
    let access = access(invocation, &path)?;
    let (globals, mut client, name) = named(invocation).await?;
    let deadline = globals.deadline();
    let before = client.role(&name, deadline).await.map_err(fail::request)?;
    let after = client.change_access(&name, &path, access, grant, deadline).await;
    if after.map_err(fail::request)? == before {
        let word = if grant { "granted" } else { "revoked" };
        // etcd's tool prints no newline here.
        output::print(&format!("Role unchanged; already {word}"))?;
    }
    output::print(&format!("Role {name} updated\n"))
}

/// Validates `path` and returns the access selected by `--read`, `--write` or `--readwrite`.
fn access(invocation: &V2Invocation, path: &str) -> Result<Access, Exit> {
    if path.is_empty() {
        return Err(fail::plain("No path specified; please use `--path`"));
    }
    let canonical = canonical_path(path.as_bytes());
    if canonical != path.as_bytes() {
        let canonical = String::from_utf8_lossy(&canonical);
        let message = format!("Not canonical path; please use `--path={canonical}`");
        return Err(fail::plain(message));
    }
    let flag = |name| invocation.flags.bool(name);
    match (flag("read"), flag("write"), flag("readwrite")) {
        (true, false, false) => Ok(Access::Read),
        (false, true, false) => Ok(Access::Write),
        (false, false, true) => Ok(Access::ReadWrite),
        _ => Err(fail::plain("Please specify exactly one of --read, --write or --readwrite")),
    }
}
