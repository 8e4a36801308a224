//! `member replace`: removes a member, adds an empty one as a learner, and promotes it.
//!
//! The removal comes first, because the server rejects an addition while too many voters are down,
//! and because the replacement may have the same peer URLs. `plan` decides where a run starts.

mod advice;
mod plan;

use std::time::Duration;

use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb::{Member, MemberAddRequest};
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_client::{Client, Code, Error};
use quoin_diagnose::{Observed, ObservedMember, QuorumState};
use quoin_gocompat::{Base, one_line, parse_uint};
use tokio::time::{Instant, sleep, timeout};

use self::advice::command_line;
use self::plan::{FinalRole, ReplaceRequest, ReplaceStep, Roster, has_urls, next_step};
use super::name::title;
use super::variables::{config_keys, variables};
use super::{checked, settings};
use crate::action::{CtlAction, CtlCommand, CtlInvocation};
use crate::command::survey::{Survey, survey_listed};
use crate::command::user::single_argument;
use crate::errors::{connect_error, rpc_error};
use crate::globals::Globals;
use crate::printer::CtlFormat;

const HELP: &str = "\
Replaces a lost or moved member with an empty one of the same name.

The command checks that the quorum survives, removes the member, adds a learner and prints its
settings. Start the member with those and an empty data directory. The command waits until it has
caught up, and promotes it. Only the settings go to standard output.

A member with --config-file ignores variables, so set the printed keys in its file instead.

After an interruption, continue with the command that was printed. A member that is running is
replaced only with --force-id, and then no member with another ID is removed.

$ member replace m3 --peer-urls=https://10.0.0.4:2380
";

pub(super) const COMMAND: CtlCommand = CtlCommand {
    arguments: "<memberName> [options]",
    short: "Replaces a lost or moved member (not in etcd)",
    long: HELP,
    flags: &[
        Flag::text("peer-urls", "peer URLs of the replacement (default: those of the old member)"),
        Flag::text("force-id", "the old member's ID, to replace it even if it is running"),
        Flag::text("cluster-id", "fail in any other cluster; with --force-id, continue a run"),
        Flag::bool("learner", "replace a learner, and do not promote the replacement"),
        Flag::bool("read-replica", "replace a read replica"),
        Flag::bool("no-wait", "exit after printing the settings, without promoting"),
        Flag::duration("wait-timeout", "30m0s", "time for the replacement to start and catch up"),
    ],
    exact_match_only: true,
    ..CtlCommand::new("replace", CtlAction::MemberReplace)
};

/// How long a change is retried. Members count as healthy five seconds after they connect.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const NO_QUORUM: &str = "the cluster has no quorum, so its members cannot change. `etcdctl \
    diagnose` shows how to bring it back";

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let mut request = read_request(invocation)?;
    let mut globals = Globals::read(invocation).await?;
    if globals.printer.format != CtlFormat::Simple {
        return Err(Exit::bad_feature("member replace supports only the simple output format"));
    }

    let survey = survey_listed(&globals).await?.observed;
    check_cluster(&request, survey.cluster_id)?;
    globals.endpoints = remaining_endpoints(&survey, &request.argument)?;
    let client = globals.silent_client_of(globals.endpoints.clone(), globals.command_timeout());
    let client = client.await.map_err(connect_error)?;

    let roster = roster(&client, &survey).await?;
    let step = next_step(&request, &roster)?;
    let has_changed = !matches!(step, ReplaceStep::Finish(_));
    let new = change_members(&client, step, &mut request, survey.cluster_id).await?;

    if new.name.is_empty() {
        print_settings(&client, &request.argument, &new).await?;
    }

    let again = command_line(&request);
    if invocation.flags.bool("no-wait") {
        if FinalRole::of(&new) != request.role {
            report(&format!("To promote it, run:\n  {again}"));
        }
        return Ok(());
    }

    let limit = Duration::from_nanos(invocation.flags.int("wait-timeout").max(0).unsigned_abs());
    let finished = timeout(limit, finish(&globals, &client, new.id, request.role)).await;
    finished.map_err(|_| {
        Exit::failure(format!("the replacement is not ready yet; continue with:\n  {again}"))
    })??;

    let role = if request.role == FinalRole::Voter { "a voter" } else { "running" };
    let name =
        if new.name.is_empty() { one_line(request.argument.as_bytes()) } else { title(&new) };
    report(&match has_changed || FinalRole::of(&new) != request.role {
        true => format!("{name} is replaced and is {role}"),
        false => format!("Nothing changed: {name} ({:x}) is {role}; keep its data", new.id),
    });
    Ok(())
}

/// Makes the membership changes from `step` on, and returns the replacement.
///
/// A removal completes `request`, so that its command line continues an interrupted run.
async fn change_members(
    client: &Client,
    step: ReplaceStep<'_>,
    request: &mut ReplaceRequest,
    cluster_id: u64,
) -> Result<Member, Exit> {
    match step {
        ReplaceStep::Remove(old) => {
            request.argument.clone_from(&old.name);
            request.force_id = Some(old.id);
            request.cluster_id = Some(cluster_id);
            if request.peer_urls.is_empty() {
                request.peer_urls.clone_from(&old.peer_ur_ls);
            }
            let again = command_line(request);
            report(&format!("If this is interrupted, continue with:\n  {again}"));

            remove(client, old.id).await?;
            report(&format!("Removed {} ({:x})", title(old), old.id));
            add(client, request).await
        }
        ReplaceStep::Add => add(client, request).await,
        ReplaceStep::Finish(new) => {
            let urls = one_line(new.peer_ur_ls.join(",").as_bytes());
            report(&format!("Removed nothing: {:x} at {urls} is the replacement", new.id));
            Ok(new.clone())
        }
    }
}

/// Prints the settings with which to start the replacement `new`.
async fn print_settings(client: &Client, name: &str, new: &Member) -> Result<(), Exit> {
    let members = list(client).await?;
    report(&format!("Start {} with an empty data directory and:", one_line(name.as_bytes())));

    let urls = new.peer_ur_ls.join(",");
    let settings = settings(name, &urls, new.id, &members);
    output::print(&variables(&settings))?;
    report(&config_keys(&settings));
    Ok(())
}

fn read_request(invocation: &CtlInvocation) -> Result<ReplaceRequest, Exit> {
    let argument = single_argument(&invocation.arguments, "member replace needs one member name")?;
    if argument.is_empty() {
        return Err(Exit::bad_arguments("the member name is empty"));
    }
    let flags = &invocation.flags;
    let urls = flags.is_set("peer-urls").then(|| checked(&flags.text("peer-urls")));
    let id = |name: &str| {
        let id = flags.is_set(name).then(|| parse_uint(&flags.text(name), Base::Sixteen));
        id.transpose().map_err(|_| Exit::bad_arguments(format!("--{name} needs a hexadecimal ID")))
    };
    let role = match (flags.bool("read-replica"), flags.bool("learner")) {
        (true, _) => FinalRole::Replica,
        (false, true) => FinalRole::Learner,
        (false, false) => FinalRole::Voter,
    };
    let peer_urls = urls.transpose()?.unwrap_or_default();
    let (force_id, cluster_id) = (id("force-id")?, id("cluster-id")?);
    Ok(ReplaceRequest { argument, peer_urls, role, force_id, cluster_id })
}

fn check_cluster(request: &ReplaceRequest, actual: u64) -> Result<(), Exit> {
    match request.cluster_id {
        Some(expected) if expected != actual => Err(Exit::failure(format!(
            "the endpoints belong to cluster {actual:x}, not {expected:x}; nothing was changed. \
             Select the cluster with --context or --endpoints"
        ))),
        _ => Ok(()),
    }
}

/// Returns endpoints of voters that outlast the replacement of `argument`. Fails if the cluster
/// cannot change its members.
fn remaining_endpoints(survey: &Observed, argument: &str) -> Result<Vec<String>, Exit> {
    if let Some(foreign) = survey.foreign_endpoints.first() {
        return Err(Exit::failure(format!(
            "{foreign} belongs to another cluster; fix --endpoints"
        )));
    }
    if matches!(survey.quorum(), QuorumState::Lost | QuorumState::NoLeader) {
        return Err(Exit::failure(NO_QUORUM));
    }
    let id = parse_uint(argument, Base::Sixteen).ok();
    let led =
        survey.voters().filter(|it| it.status.as_ref().is_some_and(|status| status.leader != 0));
    let (named, others): (Vec<_>, Vec<_>) =
        led.partition(|it| it.name == argument || Some(it.id) == id);
    // With no other voter, `plan` rejects a removal.
    let voters = if others.is_empty() { named } else { others };
    let given: Vec<String> = voters.iter().flat_map(|it| it.given_endpoints.clone()).collect();
    let advertised = voters.iter().flat_map(|it| it.client_urls.clone());
    Ok(if given.is_empty() { advertised.collect() } else { given })
}

/// Combines the current member list with the evidence of which members are running.
async fn roster(client: &Client, survey: &Observed) -> Result<Roster, Exit> {
    let list = client.member_list(true).await.map_err(|error| match is_transient(&error) {
        true => {
            Exit::failure(format!("{error}; the cluster may have lost its quorum")).caused_by(error)
        }
        false => rpc_error(error),
    })?;

    let surveyed = |id| survey.members.iter().any(|it| it.id == id);
    if list.header.is_some_and(|it| it.cluster_id != survey.cluster_id)
        || !list.members.iter().all(|it| surveyed(it.id))
    {
        return Err(Exit::failure("the member list changed during the check; try again"));
    }

    let ids = list.members.iter().map(|member| member.id);
    let has_autopilot = |it: &ObservedMember| it.metrics.value("quoin_autopilot_size") > Some(0.0);
    Ok(Roster {
        up: ids.filter(|id| may_run(survey, *id)).collect(),
        assessment: survey.assessment(),
        has_autopilot: survey.voters().any(has_autopilot),
        members: list.members,
    })
}

/// Returns whether a member responds, or has a connection to a voter. The health model asks for
/// more, but a removal must spare a member that may be running.
fn may_run(survey: &Observed, id: u64) -> bool {
    let Some(member) = survey.members.iter().find(|it| it.id == id) else { return false };
    member.status.is_some() || survey.peers_of(member, true).any(|peer| !peer.is_learner)
}

async fn list(client: &Client) -> Result<Vec<Member>, Exit> {
    Ok(retry(async || client.member_list(true).await).await?.members)
}

async fn remove(client: &Client, id: u64) -> Result<(), Exit> {
    retry(async || match client.member_remove(id).await {
        // An attempt that timed out may have succeeded.
        Ok(_) | Err(Error::Server(EtcdError::MemberNotFound)) => Ok(()),
        Err(error) => Err(error),
    })
    .await
}

async fn add(client: &Client, request: &ReplaceRequest) -> Result<Member, Exit> {
    let attempt = async || {
        let peer_ur_ls = request.peer_urls.clone();
        let added = match request.role {
            FinalRole::Replica => client.member_add_replica(peer_ur_ls).await,
            FinalRole::Voter | FinalRole::Learner => {
                client.member_add(MemberAddRequest { peer_ur_ls, is_learner: true }).await
            }
        };

        match added {
            Ok(response) => Ok(response.member.unwrap_or_default()),
            // An attempt that timed out may have succeeded.
            Err(error) => {
                let mut members = client.member_list(true).await?.members.into_iter();
                let is_added = |it: &Member| it.is_learner && has_urls(it, &request.peer_urls);
                members.find(|it| it.name.is_empty() && is_added(it)).ok_or(error)
            }
        }
    };

    let new = retry(attempt).await?;
    report(&format!("Added the replacement as learner {:x}", new.id));
    Ok(new)
}

/// Waits until member `id` is running in `role`, and promotes it if necessary. The caller bounds
/// the wait.
async fn finish(globals: &Globals, client: &Client, id: u64, role: FinalRole) -> Result<(), Exit> {
    report("Waiting for it to start and catch up");
    let mut reported = None;
    loop {
        // A member that lags behind may not list the replacement yet, but `list` is linearizable.
        let Some(new) = list(client).await?.into_iter().find(|it| it.id == id) else {
            return Err(Exit::failure(format!("the replacement {id:x} has been removed")));
        };

        // The leader would also promote a learner that caught up and then stopped.
        if !new.name.is_empty()
            && let Ok(Survey { observed, links, .. }) = survey_listed(globals).await
            && may_run(&observed, id)
        {
            let mut obstacle = None;
            if role == FinalRole::Voter && new.is_learner {
                // With authentication enabled, an etcd 3.4 follower cannot forward a promotion.
                let leader = observed.leader().and_then(|leader| links.get(&leader));
                obstacle = promote(leader.map_or(client, |link| &link.client), id).await?;
            }

            let Some(error) = &obstacle else { return Ok(()) };
            if obstacle != reported {
                report(&format!("Not promoted yet: {error}"));
            }
            reported = obstacle;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Tries to promote a learner. Returns the error if the caller should check again.
async fn promote(client: &Client, id: u64) -> Result<Option<Error>, Exit> {
    match client.member_promote(id).await {
        Ok(_) => Ok(None),
        Err(error @ Error::Server(EtcdError::LearnerNotReady | EtcdError::MemberNotLearner)) => {
            Ok(Some(error))
        }
        Err(error) if is_transient(&error) => Ok(Some(error)),
        Err(error) => Err(rpc_error(error)),
    }
}

async fn retry<T>(attempt: impl AsyncFn() -> Result<T, Error>) -> Result<T, Exit> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match attempt().await {
            Err(error) if is_transient(&error) && Instant::now() < deadline => {}
            result => return result.map_err(rpc_error),
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn is_transient(error: &Error) -> bool {
    matches!(error, Error::Server(EtcdError::ProposalDropped))
        || matches!(error.code(), Some(Code::Unavailable | Code::DeadlineExceeded))
}

/// Prints progress to stderr, so that stdout has only the settings.
fn report(line: &str) {
    output::eprint(&format!("{line}\n"));
}
