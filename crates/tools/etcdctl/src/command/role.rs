//! `role add`, `delete`, `get`, `list`, `grant-permission` and `revoke-permission`.

use bytes::Bytes;
use quoin_api::authpb::Permission;
use quoin_api::authpb::permission::Type;
use quoin_api::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
    AuthRoleListRequest, AuthRoleRevokePermissionRequest,
};
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, Flag, FlagValues};
use quoin_cli::output;

use super::key::{KeySelection, ZERO};
use super::user::{change, single_argument};
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;
use crate::printer::auth::RoleOutput;

static RANGE_FLAGS: &[Flag] = &[
    Flag::bool("prefix", "apply to all keys with the given prefix"),
    Flag::bool("from-key", "apply to all keys greater than or equal to the key"),
];

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "<subcommand>",
    short: "Manages roles (see `etcdctl role --help`)",
    long: "Manages roles",
    group: group::AUTHENTICATION,
    subcommands: &[
        CtlCommand {
            arguments: "<role name>",
            short: "Adds a role",
            ..CtlCommand::new("add", CtlAction::RoleAdd)
        },
        CtlCommand {
            arguments: "<role name>",
            short: "Deletes a role",
            ..CtlCommand::new("delete", CtlAction::RoleDelete)
        },
        CtlCommand {
            arguments: "<role name>",
            short: "Shows a role's permissions",
            ..CtlCommand::new("get", CtlAction::RoleGet)
        },
        CtlCommand { short: "Lists all roles", ..CtlCommand::new("list", CtlAction::RoleList) },
        CtlCommand {
            arguments: "[options] <role name> <permission type> <key> [endkey]",
            short: "Grants a role access to a key or range",
            long: "Grants a role access to a key or range. The type is read, write or readwrite.",
            flags: RANGE_FLAGS,
            ..CtlCommand::new("grant-permission", CtlAction::RoleGrantPermission)
        },
        CtlCommand {
            arguments: "<role name> <key> [endkey]",
            short: "Revokes a role's access to a key or range",
            flags: RANGE_FLAGS,
            ..CtlCommand::new("revoke-permission", CtlAction::RoleRevokePermission)
        },
    ],
    ..CtlCommand::new("role", CtlAction::Group)
};

pub(super) async fn add(invocation: &CtlInvocation) -> Result<(), Exit> {
    let name = single_argument(
        &invocation.arguments,
        "role add command requires role name as its argument",
    )?;
    let request = AuthRoleAddRequest { name: name.clone() };
    change(invocation, request, format!("Role {name} created"), |response| response.header).await
}

pub(super) async fn delete(invocation: &CtlInvocation) -> Result<(), Exit> {
    let missing = "role delete command requires role name as its argument";
    let role = single_argument(&invocation.arguments, missing)?;
    let request = AuthRoleDeleteRequest { role: role.clone() };
    change(invocation, request, format!("Role {role} deleted"), |response| response.header).await
}

pub(super) async fn get(invocation: &CtlInvocation) -> Result<(), Exit> {
    let name = single_argument(
        &invocation.arguments,
        "role get command requires role name as its argument",
    )?;
    let globals = Globals::read(invocation).await?;
    let request = AuthRoleGetRequest { role: name.clone() };
    let response = globals.client().await?.auth(request).await.map_err(rpc_error)?;
    output::with(|output| globals.printer.print(output, &RoleOutput { name, response }))
}

pub(super) async fn list(invocation: &CtlInvocation) -> Result<(), Exit> {
    if !invocation.arguments.is_empty() {
        return Err(Exit::bad_arguments("role list command requires no arguments"));
    }
    let globals = Globals::read(invocation).await?;
    let response = globals.client().await?.auth(AuthRoleListRequest {}).await.map_err(rpc_error)?;
    output::with(|output| globals.printer.print(output, &response))
}

pub(super) async fn grant_permission(invocation: &CtlInvocation) -> Result<(), Exit> {
    let [name, kind, range @ ..] = invocation.arguments.as_slice() else {
        return Err(Exit::bad_arguments(NO_PERMISSION));
    };
    let Some((key, end)) = range.split_first() else {
        return Err(Exit::bad_arguments(NO_PERMISSION));
    };
    let name = String::from_utf8_lossy(name).into_owned();
    let perm_type = perm_type(&String::from_utf8_lossy(kind))?.into();
    let (key, range_end) = keys(key, end, &invocation.flags)?;
    let text = format!("Role {name} updated");
    let perm = Some(Permission { perm_type, key, range_end });
    let request = AuthRoleGrantPermissionRequest { name, perm };
    change(invocation, request, text, |response| response.header).await
}

const NO_PERMISSION: &str = "role grant command requires role name, permission type, and key \
                             [endkey] as its argument";

pub(super) async fn revoke_permission(invocation: &CtlInvocation) -> Result<(), Exit> {
    let [role, named, end @ ..] = invocation.arguments.as_slice() else {
        let missing =
            "role revoke-permission command requires role name and key [endkey] as its argument";
        return Err(Exit::bad_arguments(missing));
    };
    let role = String::from_utf8_lossy(role).into_owned();
    let (key, range_end) = keys(named, end, &invocation.flags)?;
    // Print the key as the user typed it, not as it is sent.
    let (named, last) = (String::from_utf8_lossy(named), String::from_utf8_lossy(&range_end));
    let what = match &range_end[..] {
        b"" => format!("key {named}"),
        ZERO => format!("range [{named}, <open ended>"),
        _ => format!("range [{named}, {last})"),
    };
    let text = format!("Permission of {what} is revoked from role {role}");
    let request = AuthRoleRevokePermissionRequest { role, key, range_end: range_end.clone() };
    change(invocation, request, text, |response| response.header).await
}

fn perm_type(name: &str) -> Result<Type, Exit> {
    Type::from_str_name(&name.to_uppercase())
        .ok_or_else(|| Exit::bad_arguments(format!("invalid permission type: {name}")))
}

/// Returns the `key` and `range_end` that the arguments and flags select.
fn keys(key: &Argument, end: &[Argument], flags: &FlagValues) -> Result<(Bytes, Bytes), Exit> {
    let (prefix, from_key) = (flags.bool("prefix"), flags.bool("from-key"));
    let refuse = |reason: &str| Err(Exit::bad_arguments(reason));
    let is_range = prefix || from_key;
    // An empty key is sent as `\0`, the smallest key. With a range flag, it covers all keys.
    let zero = Bytes::from_static(ZERO);
    match end.first() {
        Some(_) if prefix && !key.is_empty() => {
            refuse("unexpected endkey argument with --prefix flag")
        }
        Some(_) if from_key && !key.is_empty() => {
            refuse("unexpected endkey argument with --from-key flag")
        }
        _ if prefix && from_key => refuse("--from-key and --prefix flags are mutually exclusive"),
        _ if key.is_empty() => Ok((zero.clone(), if is_range { zero } else { Bytes::new() })),
        _ => KeySelection::read(key, end, flags).map(|keys| (keys.key, keys.range_end)),
    }
}
