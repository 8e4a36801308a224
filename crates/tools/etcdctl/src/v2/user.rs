//! The v2 `user` commands.

use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_client::v2::{Client, User};

use super::command_line::V2Invocation;
use super::fail::{self, no_password};
use super::globals::V2Globals;
use crate::target;
use crate::v2::password;

/// Returns the global flags, a client, and the user name given as the only argument.
async fn named<'a>(invocation: &'a V2Invocation) -> Result<(V2Globals<'a>, Client, String), Exit> {
    let arguments = invocation.texts();
    let [name] = arguments.as_slice() else {
        return Err(fail::plain("Please provide a username"));
    };
    let (globals, client) = client(invocation).await?;
    Ok((globals, client, name.clone()))
}

/// Creates the client for the user, role and auth commands.
pub(super) async fn client(invocation: &V2Invocation) -> Result<(V2Globals<'_>, Client), Exit> {
    let globals = V2Globals::of(invocation);
    let client = globals.client().await?;
    globals.show_endpoints(&client);
    Ok((globals, client))
}

pub(super) async fn add(invocation: &V2Invocation) -> Result<(), Exit> {
    let (globals, mut client, name) = named(invocation).await?;
    let (user, password) =
        password::credentials(target::current(), "New password: ", &name, no_password).await?;
    // Start the deadline only after the password prompt.
    client.add_user(&user, &password, globals.deadline()).await.map_err(fail::request)?;
    output::print(&format!("User {user} created\n"))
}

pub(super) async fn get(invocation: &V2Invocation) -> Result<(), Exit> {
    let (globals, mut client, name) = named(invocation).await?;
    let user = client.user(&name, globals.deadline()).await.map_err(fail::request)?;
    output::print(&format_user(&user))
}

fn format_user(user: &User) -> String {
    // If the server returns full role objects, etcd's tool prints one leading space per role.
    let spaces = if user.has_whole_roles { user.roles.len() } else { 0 };
    format!("User: {}\nRoles: {}{}\n", user.user, " ".repeat(spaces), user.roles.join(" "))
}

pub(super) async fn list(invocation: &V2Invocation) -> Result<(), Exit> {
    if !invocation.arguments.is_empty() {
        return Err(fail::plain("No arguments accepted"));
    }
    let (globals, mut client) = client(invocation).await?;
    let users = client.users(globals.deadline()).await.map_err(fail::request)?;
    output::print(&users.iter().map(|user| format!("{user}\n")).collect::<String>())
}

pub(super) async fn remove(invocation: &V2Invocation) -> Result<(), Exit> {
    let (globals, mut client, name) = named(invocation).await?;
    client.remove_user(&name, globals.deadline()).await.map_err(fail::request)?;
    output::print(&format!("User {name} removed\n"))
}

/// Runs `user grant`, or `user revoke` if `grant` is false.
pub(super) async fn change_roles(invocation: &V2Invocation, grant: bool) -> Result<(), Exit> {
    let roles = invocation.flags.list("roles");
    if roles.is_empty() {
        return Err(fail::plain("No roles specified; please use `--roles`"));
    }
    let (globals, mut client, name) = named(invocation).await?;
    let changed = client.change_roles(&name, &roles, grant, globals.deadline()).await;
    changed.map_err(fail::request)?;
    output::print(&format!("User {name} updated\n"))
}

pub(super) async fn passwd(invocation: &V2Invocation) -> Result<(), Exit> {
    let (globals, mut client, name) = named(invocation).await?;
    let password =
        password::read_password(target::current(), "New password: ", no_password).await?;
    let changed = client.change_password(&name, &password, globals.deadline()).await;
    changed.map_err(fail::request)?;
    output::print("Password updated\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_output_matches_etcd() {
        let roles = |roles: &[&str], has_whole_roles| {
            let roles = roles.iter().map(|&role| role.to_owned()).collect();
            format_user(&User { user: "bob".to_owned(), roles, has_whole_roles })
        };
        assert_eq!(roles(&[], false), "User: bob\nRoles: \n");
        assert_eq!(roles(&["r1"], true), "User: bob\nRoles:  r1\n");
        assert_eq!(roles(&["r1", "r2"], true), "User: bob\nRoles:   r1 r2\n");
        assert_eq!(roles(&["r1", "r2"], false), "User: bob\nRoles: r1 r2\n");
    }
}
