//! `downgrade validate`, `enable` and `cancel`: prepares a cluster for an older version.

use quoin_api::etcdserverpb::downgrade_request::DowngradeAction;
use quoin_cli::exit::Exit;
use quoin_cli::output;

use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;
use crate::printer::cluster::DowngradeOutput;

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "<TARGET_VERSION>",
    short: "Manages a cluster downgrade (see `etcdctl downgrade --help`)",
    long: "Manages a cluster downgrade to an older version",
    group: group::CLUSTER,
    subcommands: &[
        CtlCommand {
            arguments: "<TARGET_VERSION>",
            short: "Checks whether the cluster can be downgraded to a version",
            ..CtlCommand::new("validate", CtlAction::DowngradeValidate)
        },
        CtlCommand {
            arguments: "<TARGET_VERSION>",
            short: "Starts a downgrade, which allows members of the older version to join",
            ..CtlCommand::new("enable", CtlAction::DowngradeEnable)
        },
        CtlCommand {
            short: "Cancels the downgrade in progress, or raises a held cluster version",
            ..CtlCommand::new("cancel", CtlAction::DowngradeCancel)
        },
    ],
    ..CtlCommand::new("downgrade", CtlAction::Group)
};

pub(super) async fn run(invocation: &CtlInvocation, action: DowngradeAction) -> Result<(), Exit> {
    let version = match action {
        DowngradeAction::Cancel => String::new(),
        DowngradeAction::Validate | DowngradeAction::Enable => target(invocation)?,
    };
    let globals = Globals::read(invocation).await?;
    let response = globals.client().await?.downgrade(action, &version).await.map_err(rpc_error)?;
    output::with(|output| globals.printer.print(output, &DowngradeOutput { action, response }))
}

fn target(invocation: &CtlInvocation) -> Result<String, Exit> {
    match invocation.arguments.as_slice() {
        [] => Err(Exit::bad_arguments("TARGET_VERSION not provided")),
        [version] if version.is_empty() => Err(Exit::bad_arguments("target version not provided")),
        [version] => Ok(String::from_utf8_lossy(version).into_owned()),
        _ => Err(Exit::bad_arguments("too many arguments")),
    }
}
