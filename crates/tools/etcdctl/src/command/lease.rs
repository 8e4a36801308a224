//! `lease grant`, `revoke`, `timetolive`, `list` and `keep-alive`.

use quoin_api::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, Flag};
use quoin_cli::output;
use quoin_gocompat::{Base, format_id, parse_int};

use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::connect_error;
use crate::globals::Globals;
use crate::printer::CtlFormat;
use crate::printer::lease::{LiveLease, Revoked, TimeToLive};

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    short: "Manages leases (see `etcdctl lease --help`)",
    long: "Manages leases. When a lease expires or is revoked, its keys are deleted.",
    group: group::KEY_VALUE,
    subcommands: &[
        CtlCommand {
            arguments: "<ttl>",
            short: "Grants a lease with a TTL in seconds",
            ..CtlCommand::new("grant", CtlAction::LeaseGrant)
        },
        CtlCommand {
            arguments: "<leaseID>",
            short: "Revokes a lease and deletes its keys",
            ..CtlCommand::new("revoke", CtlAction::LeaseRevoke)
        },
        CtlCommand {
            arguments: "<leaseID> [options]",
            short: "Shows the remaining TTL of a lease",
            flags: &[Flag::bool("keys", "also show the keys attached to the lease")],
            ..CtlCommand::new("timetolive", CtlAction::LeaseTimeToLive)
        },
        CtlCommand { short: "Lists all leases", ..CtlCommand::new("list", CtlAction::LeaseList) },
        CtlCommand {
            arguments: "[options] <leaseID>",
            short: "Keeps a lease alive until interrupted",
            flags: &[Flag::bool("once", "renew the lease once and exit")],
            ..CtlCommand::new("keep-alive", CtlAction::LeaseKeepAlive)
        },
    ],
    ..CtlCommand::new("lease", CtlAction::Group)
};

pub(super) async fn grant(invocation: &CtlInvocation) -> Result<(), Exit> {
    let [ttl] = invocation.arguments.as_slice() else {
        return Err(Exit::bad_arguments("lease grant command needs TTL argument"));
    };
    let ttl = parse_int(&String::from_utf8_lossy(ttl), Base::Ten)
        .map_err(|error| Exit::bad_arguments(format!("bad TTL ({error})")))?;
    let globals = Globals::read(invocation).await?;
    let request = LeaseGrantRequest { ttl, id: 0 };
    let response = globals.client().await?.lease_grant(request).await;
    let response = response.map_err(|error| {
        Exit::failure(format!("failed to grant lease ({error})")).caused_by(error)
    })?;
    let granted = LiveLease::Granted(response);
    output::with(|output| globals.printer.print(output, &granted))
}

pub(super) async fn revoke(invocation: &CtlInvocation) -> Result<(), Exit> {
    let id = id(&invocation.arguments, "lease revoke command needs 1 argument")?;
    let globals = Globals::read(invocation).await?;
    let response = globals.client().await?.lease_revoke(id).await;
    let response = response.map_err(|error| {
        Exit::failure(format!("failed to revoke lease ({error})")).caused_by(error)
    })?;
    let revoked = Revoked { id, response };
    output::with(|output| globals.printer.print(output, &revoked))
}

pub(super) async fn time_to_live(invocation: &CtlInvocation) -> Result<(), Exit> {
    let missing = "lease timetolive command needs lease ID as argument";
    let id = id(&invocation.arguments, missing)?;
    let with_keys = invocation.flags.bool("keys");
    let globals = Globals::read(invocation).await?;
    let request = LeaseTimeToLiveRequest { id, keys: with_keys };
    let response = globals.client().await?.lease_time_to_live(request).await;
    // etcdctl reports every failure of `timetolive`, `list` and `keep-alive --once` as a bad
    // connection, and scripts check that exit code.
    let shown = TimeToLive { response: response.map_err(connect_error)?, with_keys };
    output::with(|output| globals.printer.print(output, &shown))
}

pub(super) async fn list(invocation: &CtlInvocation) -> Result<(), Exit> {
    let globals = Globals::read(invocation).await?;
    let response = globals.client().await?.lease_list().await.map_err(connect_error)?;
    output::with(|output| globals.printer.print(output, &response))
}

pub(super) async fn keep_alive(invocation: &CtlInvocation) -> Result<(), Exit> {
    let missing = "lease keep-alive command needs lease ID as argument";
    let id = id(&invocation.arguments, missing)?;
    let globals = Globals::read(invocation).await?;
    let client = globals.client().await?;
    if invocation.flags.bool("once") {
        let response = client.lease_keep_alive_once(id).await.map_err(connect_error)?;
        let renewed = LiveLease::Renewed(response);
        return output::with(|output| globals.printer.print(output, &renewed));
    }
    let mut keep_alive = client.lease_keep_alive(id);
    while let Some(response) = keep_alive.next().await {
        let renewed = LiveLease::Renewed(response);
        output::with(|output| globals.printer.print(output, &renewed))?;
    }
    // This message is not a server response, so etcdctl prints it only in the simple format.
    if globals.printer.format == CtlFormat::Simple {
        output::print(&format!("lease {} expired or revoked.\n", format_id(id)))?;
    }
    Ok(())
}

/// Parses the only argument as a hexadecimal lease ID.
fn id(arguments: &[Argument], missing: &str) -> Result<i64, Exit> {
    let [id] = arguments else {
        return Err(Exit::bad_arguments(missing));
    };
    parse_int(&String::from_utf8_lossy(id), Base::Sixteen).map_err(|error| {
        Exit::bad_arguments(format!("bad lease ID arg ({error}), expecting ID in Hex"))
    })
}
