//! The oracle: a member serves the history or refuses with a message that names the cause.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::{
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, MemberListRequest, MemberListResponse,
};
use tonic::{Code, Status};

use super::Verdict;
use super::client::Client;
use super::world::{POLL, Program, TIMEOUT, World};

/// Tolerance for TTL checks, because both reported TTLs and lease checkpoints are in whole seconds.
const LEASE_ROUNDING: Duration = Duration::from_secs(3);
/// Fragments of exit messages that explain their cause without naming a path or a flag.
const CAUSES: &[&str] =
    &["conflicts with the entries that it acknowledged", "has already been bootstrapped"];
/// A corrupted member logs this while it waits for a healthy majority.
const WAITING: &str = "the other members have no quorum without this member";
/// It logs this when that wait is over.
const REBUILDING: &str = "rebuilding from the leader";

/// The reason why a member does not serve.
#[derive(Clone, Debug)]
pub(crate) enum NotServingReason {
    /// The process exited with this message.
    Exited(String),
    /// The process runs and reports corruption.
    Corrupt,
}

enum Failure {
    /// The member served incorrect data.
    Violation(String),
    Unavailable(Status),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::Unavailable(status)
    }
}

/// Requires every member to serve.
pub(crate) fn all_serve(world: &mut World) -> Verdict {
    match survey(world)? {
        None => Ok(()),
        Some((at, not_serving_reason)) => {
            Err(format!("{} does not serve: {not_serving_reason:?}", world.name(at)))
        }
    }
}

/// Requires every member except `at` to serve, and returns the exit message of `at` if it exited.
/// If `at` reports corruption, waits for it to rebuild itself.
pub(crate) fn serves_or_exits(world: &mut World, at: usize) -> Verdict<Option<String>> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match survey(world)? {
            None => return Ok(None),
            Some((who, NotServingReason::Exited(message))) if who == at => {
                return Ok(Some(message));
            }
            Some((who, NotServingReason::Corrupt)) if who == at && Instant::now() < deadline => {
                std::thread::sleep(POLL);
            }
            Some((who, not_serving_reason)) => {
                return Err(format!("{} does not serve: {not_serving_reason:?}", world.name(who)));
            }
        }
    }
}

/// Waits until all members serve, or returns a member that refuses to. Every member is still
/// checked at least once, because none may serve incorrect data.
pub(crate) fn survey(world: &mut World) -> Verdict<Option<(usize, NotServingReason)>> {
    let deadline = Instant::now() + TIMEOUT;
    let mut pending: Vec<usize> = (0..world.nodes.len()).collect();
    loop {
        let (mut refused, mut errors) = (None, Vec::new());
        for at in std::mem::take(&mut pending) {
            let status = match inspect(world, at) {
                Ok(()) => continue,
                Err(Failure::Violation(text)) => return Err(format!("{}: {text}", world.name(at))),
                Err(Failure::Unavailable(status)) => status,
            };
            refused = not_serving_reason(world, at, &status)?
                .map(|not_serving_reason| (at, not_serving_reason))
                .or(refused);
            errors.push(format!("{}: {}", world.name(at), status.message()));
            pending.push(at);
        }
        if refused.is_some() || pending.is_empty() {
            return Ok(refused);
        }
        if Instant::now() > deadline {
            return Err(format!("members neither serve nor refuse: {errors:?}"));
        }
        std::thread::sleep(POLL);
    }
}

fn not_serving_reason(
    world: &mut World,
    at: usize,
    status: &Status,
) -> Verdict<Option<NotServingReason>> {
    let node = &mut world.nodes[at];
    let exit = node.server().try_exit();
    let log = node.server().log_text();
    let Some(exit) = exit else {
        let since_rebuild = log.rsplit(REBUILDING).next().unwrap_or_default();
        let is_corrupt = status.code() == Code::DataLoss || since_rebuild.contains(WAITING);
        return Ok(is_corrupt.then_some(NotServingReason::Corrupt));
    };
    let is_last_word = |line: &&str| line.contains("\"fatal\"") || line.contains("\"panic\"");
    let message = log.lines().rfind(is_last_word).or(log.lines().last()).unwrap_or_default();
    let data_dir = node.data_dir().display().to_string();
    let names_cause = [data_dir.as_str(), "--"].iter().chain(CAUSES).any(|it| message.contains(it));
    // The wording of etcd's refusals is not under test.
    let is_clear = node.program == Program::Etcd || (names_cause && !log.contains("panicked at"));
    if exit.success() || !is_clear {
        return Err(format!("{} exited ({exit}) and names no cause: {message}", world.name(at)));
    }
    Ok(Some(NotServingReason::Exited(message.to_owned())))
}

fn inspect(world: &World, at: usize) -> Result<(), Failure> {
    let node = &world.nodes[at];
    let mut client = Client::anonymous(node.url());
    if node.is_learner {
        // A learner serves neither logins nor linearizable reads, so it may lag.
        client.token = Client::root(world.nodes[world.voters()[0]].url())?.token;
        let verdict = world.history().verify(&client.read_all(true)?);
        return verdict.map_err(|text| Status::unavailable(text).into());
    }
    match client.read_all(false) {
        Ok(keys) => {
            let text = format!("authentication is off: an anonymous read gets {} keys", keys.len());
            return Err(Failure::Violation(text));
        }
        Err(status) if status.code() == Code::InvalidArgument => {}
        Err(status) => return Err(status.into()),
    }
    client.log_in()?;
    let served = client.read_all(false)?;
    world.history().verify(&served).map_err(Failure::Violation)?;
    inspect_members(world, &client)?;
    inspect_leases(world, &client)
}

fn inspect_members(world: &World, client: &Client) -> Result<(), Failure> {
    let request = MemberListRequest { linearizable: true };
    let list: MemberListResponse = client.call("Cluster/MemberList", &request)?;
    let listed = list.members.iter().map(|it| (it.peer_ur_ls.join(","), it.is_learner));
    let expected = world.nodes.iter().map(|it| (it.config.peer_url.clone(), it.is_learner));
    let (listed, expected): (BTreeSet<_>, BTreeSet<_>) = (listed.collect(), expected.collect());
    if listed != expected {
        let text = format!("the members (URL, is learner) are {listed:?}, not {expected:?}");
        return Err(Failure::Violation(text));
    }
    Ok(())
}

fn inspect_leases(world: &World, client: &Client) -> Result<(), Failure> {
    let leases = world.history().leases.clone();
    for lease in leases {
        let request = LeaseTimeToLiveRequest { id: lease.id, keys: false };
        let LeaseTimeToLiveResponse { ttl, .. } = client.call("Lease/LeaseTimeToLive", &request)?;
        let promised = lease.promised_until.saturating_duration_since(Instant::now());
        if Duration::from_secs(ttl.try_into().unwrap_or(0)) + LEASE_ROUNDING < promised {
            let text = format!("lease {:x} has {ttl} s of the promised {promised:.0?}", lease.id);
            return Err(Failure::Violation(text));
        }
    }
    Ok(())
}
