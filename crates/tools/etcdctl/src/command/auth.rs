//! `auth enable`, `auth disable` and `auth status`.

use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest,
    AuthUserGrantRoleRequest,
};
use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_client::Error;

use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;

/// The name of the user and the role that must exist before authentication can be enabled.
const ROOT: &str = "root";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "<enable or disable>",
    short: "Enables or disables authentication (see `etcdctl auth --help`)",
    long: "Enables or disables authentication",
    group: group::AUTHENTICATION,
    subcommands: &[
        CtlCommand {
            short: "Enables authentication",
            ..CtlCommand::new("enable", CtlAction::AuthEnable)
        },
        CtlCommand {
            short: "Disables authentication",
            ..CtlCommand::new("disable", CtlAction::AuthDisable)
        },
        CtlCommand {
            short: "Shows whether authentication is enabled",
            ..CtlCommand::new("status", CtlAction::AuthStatus)
        },
    ],
    ..CtlCommand::new("auth", CtlAction::Group)
};

pub(super) async fn enable(invocation: &CtlInvocation) -> Result<(), Exit> {
    reject_arguments(invocation, "enable")?;
    let client = Globals::read(invocation).await?.client().await?;
    let mut enabled = client.auth(AuthEnableRequest {}).await;
    if matches!(&enabled, Err(Error::Server(EtcdError::RootRoleNotExist))) {
        // The root user exists but lacks the root role. Create and grant the role, then retry.
        let root = || ROOT.to_owned();
        client.auth(AuthRoleAddRequest { name: root() }).await.map_err(rpc_error)?;
        let grant = AuthUserGrantRoleRequest { user: root(), role: root() };
        client.auth(grant).await.map_err(rpc_error)?;
        enabled = client.auth(AuthEnableRequest {}).await;
    }
    enabled.map_err(rpc_error)?;
    output::print("Authentication Enabled\n")
}

pub(super) async fn disable(invocation: &CtlInvocation) -> Result<(), Exit> {
    reject_arguments(invocation, "disable")?;
    let client = Globals::read(invocation).await?.client().await?;
    client.auth(AuthDisableRequest {}).await.map_err(rpc_error)?;
    output::print("Authentication Disabled\n")
}

pub(super) async fn status(invocation: &CtlInvocation) -> Result<(), Exit> {
    reject_arguments(invocation, "status")?;
    let globals = Globals::read(invocation).await?;
    let response = globals.client().await?.auth(AuthStatusRequest {}).await.map_err(rpc_error)?;
    output::with(|output| globals.printer.print(output, &response))
}

fn reject_arguments(invocation: &CtlInvocation, name: &str) -> Result<(), Exit> {
    if invocation.arguments.is_empty() {
        return Ok(());
    }
    Err(Exit::bad_arguments(format!("auth {name} command does not accept any arguments")))
}
