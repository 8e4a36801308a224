//! `endpoint health`, `endpoint status` and `endpoint hashkv`: query each endpoint individually.
//!
//! A failure on one endpoint does not stop the others, but sets the exit code.

use std::time::Instant;

use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb::{AlarmResponse, AlarmType};
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_client::{Client, Code, Error};
use quoin_gocompat::GoDuration;
use tokio::task::JoinSet;

use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::connect_error;
use crate::globals::Globals;
use crate::printer::endpoint::{EndpointHash, HealthOutput, Status};

const STATUS_HELP: &str = "\
Shows the status of each endpoint.

The simple format prints one line per endpoint, with these comma-separated columns: endpoint, ID,
version, storage version, database size, size in use, percentage not in use, quota, is leader,
is learner, Raft term, Raft index, Raft applied index, errors, downgrade target version, downgrade
enabled.
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    short: "Queries individual endpoints (see `etcdctl endpoint --help`)",
    long: "Queries individual endpoints",
    group: group::CLUSTER,
    shared_flags: &[Flag::bool("cluster", "use the endpoints of all cluster members")],
    subcommands: &[
        CtlCommand {
            short: "Checks the health of each endpoint",
            ..CtlCommand::new("health", CtlAction::EndpointHealth)
        },
        CtlCommand {
            short: "Shows the status of each endpoint",
            long: STATUS_HELP,
            ..CtlCommand::new("status", CtlAction::EndpointStatus)
        },
        CtlCommand {
            short: "Shows the hash of each endpoint's key history",
            flags: &[Flag::int("rev", "last revision to hash (0 means the latest)")],
            ..CtlCommand::new("hashkv", CtlAction::EndpointHashKv)
        },
    ],
    ..CtlCommand::new("endpoint", CtlAction::Group)
};

pub(super) async fn health(invocation: &CtlInvocation) -> Result<(), Exit> {
    let globals = Globals::read(invocation).await?;
    let mut checks = JoinSet::new();
    for endpoint in endpoints(&globals).await? {
        let globals = globals.clone();
        checks.spawn(async move { check_health(&globals, endpoint).await });
    }
    let mut list = Vec::new();
    // As in etcdctl, list the endpoints in the order that they respond, so slow ones come last.
    while let Some(health) = checks.join_next().await {
        list.push(health.map_err(Exit::failure)?);
    }
    output::with(|output| globals.printer.print(output, &list))?;
    if list.iter().any(|health| !health.error.is_empty()) {
        if quoin_cli::progress::is_interactive() {
            crate::v2::cause::report().await;
        }
        return Err(Exit::failure("unhealthy cluster"));
    }
    Ok(())
}

async fn check_health(globals: &Globals, endpoint: String) -> HealthOutput {
    let client = match globals.client_of(vec![endpoint.clone()], "client").await {
        Ok(client) => client,
        Err(error) => {
            let error = error.to_string();
            return HealthOutput { endpoint, healthy: false, took: String::new(), error };
        }
    };

    let start = Instant::now();
    let request = quoin_api::etcdserverpb::RangeRequest {
        key: "health".into(),
        ..quoin_api::etcdserverpb::RangeRequest::default()
    };
    let result = client.range(request).await;
    let took = GoDuration::from(start.elapsed()).to_string();

    let error = match result {
        // A permission error still shows that the request reached a working cluster.
        Ok(_) | Err(Error::Server(EtcdError::PermissionDenied)) => alarms(&client).await,
        Err(error) => error.to_string(),
    };
    HealthOutput { endpoint, healthy: error.is_empty(), took, error }
}

/// Describes the cluster's active alarms, or returns an empty string if there are none.
async fn alarms(client: &Client) -> String {
    let alarms = match client.alarm_list().await {
        Ok(AlarmResponse { alarms, .. }) => alarms,
        // A server that does not implement the `Alarm` RPC has no alarms.
        Err(error) if error.code() == Some(Code::Unimplemented) => return String::new(),
        Err(_) => return "Unable to fetch the alarm list".to_owned(),
    };
    if alarms.is_empty() {
        return String::new();
    }
    let name = |alarm| match AlarmType::try_from(alarm) {
        Ok(AlarmType::Nospace) => "NOSPACE ",
        Ok(AlarmType::Corrupt) => "CORRUPT ",
        Ok(AlarmType::None) | Err(_) => "UNKNOWN ",
    };
    let names: String = alarms.iter().map(|member| name(member.alarm)).collect();
    format!("Active Alarm(s): {names}")
}

pub(super) async fn status(invocation: &CtlInvocation) -> Result<(), Exit> {
    let globals = Globals::read(invocation).await?;

    let mut list = Vec::new();
    let mut failed = false;
    for endpoint in endpoints(&globals).await? {
        let client =
            globals.status_client(&endpoint, globals.command_timeout(), Some("etcd-client"));
        let client = client.await.map_err(connect_error)?;
        match client.status(&endpoint).await {
            Ok(response) => list.push(Status { endpoint, response }),
            Err(error) => {
                let what = "Failed to get the status of endpoint";
                output::eprint(&format!("{what} {endpoint} ({error})\n"));
                failed = true;
            }
        }
    }

    output::with(|output| globals.printer.print(output, &list))?;
    if failed {
        crate::v2::cause::report().await;
        return Err(Exit::silent());
    }
    Ok(())
}

pub(super) async fn hash_kv(invocation: &CtlInvocation) -> Result<(), Exit> {
    let revision = invocation.flags.int("rev");
    let globals = Globals::read(invocation).await?;
    let (mut list, mut failure) = (Vec::new(), None);
    for endpoint in endpoints(&globals).await? {
        let client = globals
            .client_of(vec![endpoint.clone()], "etcd-client")
            .await
            .map_err(connect_error)?;
        match client.hash_kv(&endpoint, revision).await {
            Ok(response) => list.push(EndpointHash { endpoint, response }),
            Err(error) => {
                let what = "Failed to get the hash of endpoint";
                output::eprint(&format!("{what} {endpoint} ({error})\n"));
                failure = Some(error);
            }
        }
    }
    output::with(|output| globals.printer.print(output, &list))?;
    failure.map_or(Ok(()), |error| Err(Exit::failure(&error).caused_by(error)))
}

/// Returns the endpoints to query: those in `--endpoints`, or with `--cluster` the client URLs of
/// all members.
pub(super) async fn endpoints(globals: &Globals) -> Result<Vec<String>, Exit> {
    if !globals.flags.bool("cluster") {
        return Ok(globals.endpoints.clone());
    }
    let client = globals.client_of(globals.endpoints.clone(), "etcd-client").await;
    let client = client.map_err(|error| Exit::failure(&error).caused_by(error))?;
    let response = client.member_list(true).await.map_err(|error| {
        let what = "failed to fetch endpoints from etcd cluster member list";
        Exit::failure(format!("{what}: {error}")).caused_by(error)
    })?;
    Ok(response.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}
