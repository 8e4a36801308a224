//! `alarm list` and `alarm disarm`.

use quoin_api::etcdserverpb::AlarmResponse;
use quoin_cli::exit::Exit;
use quoin_cli::output;

use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    short: "Manages alarms (see `etcdctl alarm --help`)",
    long: "Manages alarms. An active alarm makes the cluster reject writes.",
    group: group::CLUSTER,
    subcommands: &[
        CtlCommand {
            short: "Disarms all alarms",
            ..CtlCommand::new("disarm", CtlAction::AlarmDisarm)
        },
        CtlCommand { short: "Lists all alarms", ..CtlCommand::new("list", CtlAction::AlarmList) },
    ],
    ..CtlCommand::new("alarm", CtlAction::Group)
};

pub(super) async fn list(invocation: &CtlInvocation) -> Result<(), Exit> {
    if !invocation.arguments.is_empty() {
        return Err(Exit::bad_arguments("alarm list command accepts no arguments"));
    }
    let globals = Globals::read(invocation).await?;
    let response = globals.client().await?.alarm_list().await.map_err(rpc_error)?;
    output::with(|output| globals.printer.print(output, &response))
}

pub(super) async fn disarm(invocation: &CtlInvocation) -> Result<(), Exit> {
    if !invocation.arguments.is_empty() {
        return Err(Exit::bad_arguments("alarm disarm command accepts no arguments"));
    }
    let globals = Globals::read(invocation).await?;
    let client = globals.client().await?;
    // Merge the responses without a header, because no single header describes the result.
    let mut whole = AlarmResponse::default();
    for alarm in client.alarm_list().await.map_err(rpc_error)?.alarms {
        whole.alarms.extend(client.alarm_disarm(alarm).await.map_err(rpc_error)?.alarms);
    }
    output::with(|output| globals.printer.print(output, &whole))
}
