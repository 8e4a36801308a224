//! `move-leader`: transfers leadership to another member.

use quoin_cli::exit::Exit;
use quoin_cli::output;

use super::member::name::resolve;
use super::user::single_argument;
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::{connect_error, rpc_error};
use crate::globals::Globals;
use crate::printer::cluster::MoveLeaderOutput;

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "<memberName|memberID>",
    short: "Transfers leadership to another member",
    long: "Transfers leadership to another member. --endpoints must include the current leader.",
    group: group::CLUSTER,
    ..CtlCommand::new("move-leader", CtlAction::MoveLeader)
};

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let target = single_argument(&invocation.arguments, "move-leader command needs 1 argument")?;
    let globals = Globals::read(invocation).await?;
    for endpoint in &globals.endpoints {
        let client = globals.client_of(vec![endpoint.clone()], "etcd-client").await;
        let client = client.map_err(connect_error)?;
        let status = client.status(endpoint).await.map_err(rpc_error)?;
        let from = status.header.map_or(0, |header| header.member_id);
        if from == status.leader {
            let to = resolve(&client, &target, |error| Exit::bad_arguments(error)).await?;
            let response = client.move_leader(to).await.map_err(rpc_error)?;
            let transfer = MoveLeaderOutput { from, to, response };
            return output::with(|output| globals.printer.print(output, &transfer));
        }
    }
    let endpoints = globals.endpoints.join(" ");
    Err(Exit::bad_arguments(format!("no leader endpoint given at [{endpoints}]")))
}
