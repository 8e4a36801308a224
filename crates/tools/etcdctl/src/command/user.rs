//! `user add`, `delete`, `get`, `list`, `passwd`, `grant-role` and `revoke-role`.

use std::io::{self, IsTerminal as _};

use crate::v2::password;
use quoin_api::authpb::UserAddOptions;
use quoin_api::etcdserverpb::{
    AuthRoleGetRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
    ResponseHeader,
};
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, Flag};
use quoin_cli::output;
use quoin_client::AuthRequest;

use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::{self, Globals};
use crate::printer::auth::{AuthChangeOutput, RoleOutput, UserOutput};

const INTERACTIVE: Flag =
    Flag::bool("interactive", "prompt for the password; if false, read it from standard input")
        .with_default("true");

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "<subcommand>",
    short: "Manages users (see `etcdctl user --help`)",
    long: "Manages users",
    group: group::AUTHENTICATION,
    subcommands: &[
        CtlCommand {
            arguments: "<user name or user:password> [options]",
            short: "Adds a user",
            flags: &[
                INTERACTIVE,
                Flag::text(
                    "new-user-password",
                    "password for the new user (visible in the process list)",
                ),
                Flag::bool(
                    "no-password",
                    "create a user that authenticates only by client certificate",
                ),
            ],
            ..CtlCommand::new("add", CtlAction::UserAdd)
        },
        CtlCommand {
            arguments: "<user name>",
            short: "Deletes a user",
            ..CtlCommand::new("delete", CtlAction::UserDelete)
        },
        CtlCommand {
            arguments: "<user name> [options]",
            short: "Shows a user's roles",
            flags: &[Flag::bool("detail", "also show the permissions of each role")],
            ..CtlCommand::new("get", CtlAction::UserGet)
        },
        CtlCommand { short: "Lists all users", ..CtlCommand::new("list", CtlAction::UserList) },
        CtlCommand {
            arguments: "<user name> [options]",
            short: "Changes a user's password",
            flags: &[INTERACTIVE],
            ..CtlCommand::new("passwd", CtlAction::UserPasswd)
        },
        CtlCommand {
            arguments: "<user name> <role name>",
            short: "Grants a role to a user",
            ..CtlCommand::new("grant-role", CtlAction::UserGrantRole)
        },
        CtlCommand {
            arguments: "<user name> <role name>",
            short: "Revokes a role from a user",
            ..CtlCommand::new("revoke-role", CtlAction::UserRevokeRole)
        },
    ],
    ..CtlCommand::new("user", CtlAction::Group)
};

pub(super) async fn add(invocation: &CtlInvocation) -> Result<(), Exit> {
    let name = single_argument(
        &invocation.arguments,
        "user add command requires user name as its argument",
    )?;

    let flags = &invocation.flags;
    let given = flags.text("new-user-password");
    let no_password = flags.bool("no-password");
    let (name, password) = match name.split_once(':') {
        _ if no_password => (name, String::new()),
        _ if !given.is_empty() => (name, given),
        Some(("", _)) => return Err(Exit::bad_arguments("empty user name is not allowed")),
        Some((user, password)) => (user.to_owned(), password.to_owned()),
        None => {
            let password = new_password(invocation, &name, flags.bool("interactive")).await?;
            (name, password)
        }
    };

    let options = Some(UserAddOptions { no_password });
    let request =
        AuthUserAddRequest { name: name.clone(), password, options, ..Default::default() };
    change(invocation, request, format!("User {name} created"), |response| response.header).await
}

pub(super) async fn delete(invocation: &CtlInvocation) -> Result<(), Exit> {
    let missing = "user delete command requires user name as its argument";
    let name = single_argument(&invocation.arguments, missing)?;
    let request = AuthUserDeleteRequest { name: name.clone() };
    change(invocation, request, format!("User {name} deleted"), |response| response.header).await
}

pub(super) async fn get(invocation: &CtlInvocation) -> Result<(), Exit> {
    let name = single_argument(
        &invocation.arguments,
        "user get command requires user name as its argument",
    )?;

    let globals = Globals::read(invocation).await?;
    let client = globals.client().await?;
    let request = AuthUserGetRequest { name: name.clone() };
    let response = client.auth(request).await.map_err(rpc_error)?;

    if !invocation.flags.bool("detail") {
        let user = UserOutput { name, response };
        return output::with(|output| globals.printer.print(output, &user));
    }

    output::print(&format!("User: {name}\n"))?;
    for name in response.roles {
        output::print("\n")?;
        let request = AuthRoleGetRequest { role: name.clone() };
        let response = client.auth(request).await.map_err(rpc_error)?;
        output::with(|output| globals.printer.print(output, &RoleOutput { name, response }))?;
    }
    Ok(())
}

pub(super) async fn list(invocation: &CtlInvocation) -> Result<(), Exit> {
    if !invocation.arguments.is_empty() {
        return Err(Exit::bad_arguments("user list command requires no arguments"));
    }
    let globals = Globals::read(invocation).await?;
    let response = globals.client().await?.auth(AuthUserListRequest {}).await.map_err(rpc_error)?;
    output::with(|output| globals.printer.print(output, &response))
}

pub(super) async fn passwd(invocation: &CtlInvocation) -> Result<(), Exit> {
    let missing = "user passwd command requires user name as its argument";
    let name = single_argument(&invocation.arguments, missing)?;
    let password = new_password(invocation, &name, invocation.flags.bool("interactive")).await?;
    let request = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    change(invocation, request, "Password updated".to_owned(), |response| response.header).await
}

pub(super) async fn grant_role(invocation: &CtlInvocation) -> Result<(), Exit> {
    let missing = "user grant command requires user name and role name as its argument";
    let (user, role) = two_arguments(&invocation.arguments, missing)?;
    let text = format!("Role {role} is granted to user {user}");
    let request = AuthUserGrantRoleRequest { user, role };
    change(invocation, request, text, |response| response.header).await
}

pub(super) async fn revoke_role(invocation: &CtlInvocation) -> Result<(), Exit> {
    let missing = "user revoke-role requires user name and role name as its argument";
    let (name, role) = two_arguments(&invocation.arguments, missing)?;
    let text = format!("Role {role} is revoked from user {name}");
    let request = AuthUserRevokeRoleRequest { name, role };
    change(invocation, request, text, |response| response.header).await
}

/// Prompts twice for a new password or, if not interactive, reads the first line of stdin.
async fn new_password(
    invocation: &CtlInvocation,
    user: &str,
    is_interactive: bool,
) -> Result<String, Exit> {
    if !is_interactive {
        let line = tokio::task::spawn_blocking(password::read_line).await;
        let line = line.unwrap_or_else(|error| Err(io::Error::other(error))).unwrap_or_default();
        let line = String::from_utf8_lossy(&line).into_owned();
        return Ok(line.trim().to_owned());
    }
    let on_error = |reason| Exit::bad_arguments(format!("failed to ask password: {reason}"));
    let target = io::stdin().is_terminal().then(|| globals::target_of(invocation)).transpose()?;
    let first =
        password::read_password(target.as_ref(), &format!("Password of {user}: "), on_error)
            .await?;
    if first.is_empty() {
        return Err(Exit::bad_arguments("empty password"));
    }
    let again = format!("Type password of {user} again for confirmation: ");
    if password::read_password(None, &again, on_error).await? != first {
        return Err(Exit::bad_arguments("given passwords are different"));
    }
    Ok(first)
}

/// Sends a request that changes a user or role, and prints the result. `text` is the message for
/// the simple format.
pub(super) async fn change<R: AuthRequest>(
    invocation: &CtlInvocation,
    request: R,
    text: String,
    header: fn(R::Response) -> Option<ResponseHeader>,
) -> Result<(), Exit> {
    let globals = Globals::read(invocation).await?;
    let response = globals.client().await?.auth(request).await.map_err(rpc_error)?;
    let changed = AuthChangeOutput { text, header: header(response) };
    output::with(|output| globals.printer.print(output, &changed))
}

/// Returns the only argument as a string, or fails with the message `missing`.
pub(super) fn single_argument(arguments: &[Argument], missing: &str) -> Result<String, Exit> {
    match arguments {
        [argument] => Ok(String::from_utf8_lossy(argument).into_owned()),
        _ => Err(Exit::bad_arguments(missing)),
    }
}

fn two_arguments(arguments: &[Argument], missing: &str) -> Result<(String, String), Exit> {
    let text = |argument| String::from_utf8_lossy(argument).into_owned();
    match arguments {
        [first, second] => Ok((text(first), text(second))),
        _ => Err(Exit::bad_arguments(missing)),
    }
}
