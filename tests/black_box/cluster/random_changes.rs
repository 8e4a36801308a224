//! Makes random membership changes while clients write: adds members that never start, promotes,
//! updates and removes them, sends invalid requests, and transfers leadership.
//!
//! Checks that no term has two leaders, that no acknowledged write is lost, and that the cluster
//! stays available because it rejects unsafe changes.
//!
//! Makes 80 changes, or 400 with `SLOW_TESTS=1`; `OPERATOR_CHANGES` overrides the count.

use std::collections::BTreeMap;
use std::time::Duration;

use quoin_api::etcdserverpb::cluster_client::ClusterClient;
use quoin_api::etcdserverpb::{
    DeleteRangeRequest, Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest,
    MemberRemoveRequest, MemberUpdateRequest, MoveLeaderRequest, StatusRequest,
};
use quoin_tests::background::{Background, Running};
use quoin_tests::cluster::Cluster;
use quoin_tests::load::{Load, runtime};
use quoin_tests::programs;
use quoin_tests::rng::Rng;
use quoin_tests::rpc;
use tonic::Status;
use tonic::transport::Channel;

const MEMBERS: usize = 3;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(20);

#[test]
fn membership_changes_keep_availability_and_lose_no_writes() {
    let changes = programs::repetitions("OPERATOR_CHANGES", 80, 400);
    let seed = Rng::seed_of_run("operators");
    let mut rng = Rng::new(seed);
    let cluster = Cluster::start(&programs::subject_etcd(), MEMBERS, "operators");
    // The cluster rejects changes until its members have been connected for a while.
    std::thread::sleep(Duration::from_secs(6));
    let load = Load::start(&cluster.endpoints(), &mut rng);
    let urls = cluster.endpoints();
    let terms = Background::spawn_async(async move |running| watch_terms(&urls, &running).await);
    let outcomes = runtime().block_on(change(&cluster.endpoints(), changes, &mut rng));
    let (_, summary) = load.judge(&cluster.endpoints());
    let leaders = terms.stop().unwrap_or_else(|text| panic!("QUOIN_SEED={seed}\n{text}"));
    println!("{outcomes:?}, {leaders} leaders, {summary:?}");
    let done = |kind| outcomes.get(&(kind, true)).copied().unwrap_or(0);
    assert!(done("add") > changes / 20 && done("remove") > changes / 20, "{outcomes:?}");
}

/// Makes random changes, each through a random member. Returns counts by (kind, succeeded).
async fn change(
    urls: &[String],
    changes: usize,
    rng: &mut Rng,
) -> BTreeMap<(&'static str, bool), usize> {
    let connect = |url: &String| rpc::channel(url, CALL_TIMEOUT);
    let channels: Vec<Channel> = urls.iter().map(connect).collect();
    let mut outcomes = BTreeMap::new();
    for number in 0..changes {
        let channel = rng.pick(&channels).clone();
        let mut operator = ClusterClient::new(channel.clone());
        let listed = operator.member_list(MemberListRequest { linearizable: true }).await;
        // A leadership transfer may be in progress.
        let Ok(listed) = listed else { continue };
        let members = listed.into_inner().members;
        let (kind, outcome) = change_one(&mut operator, channel, &members, number, rng).await;
        *outcomes.entry((kind, outcome.is_ok())).or_default() += 1;
        commit_an_entry(&channels[number % MEMBERS], kind).await;
    }
    outcomes
}

/// Checks that the first write after a change succeeds. The write deletes a key that does not
/// exist, so it leaves the history alone.
async fn commit_an_entry(channel: &Channel, change: &str) {
    let request = DeleteRangeRequest { key: "absent".into(), ..DeleteRangeRequest::default() };
    let deleted = rpc::kv(channel.clone()).delete_range(request).await;
    assert!(deleted.is_ok(), "the first write after {change:?} failed: {deleted:?}");
}

async fn change_one(
    operator: &mut ClusterClient<Channel>,
    channel: Channel,
    members: &[Member],
    number: usize,
    rng: &mut Rng,
) -> (&'static str, Result<(), Status>) {
    // Never remove a running member, which the test needs. A member that never started has no name.
    let absent: Vec<u64> = members.iter().filter(|it| it.name.is_empty()).map(|it| it.id).collect();
    let anyone = rng.pick(members).clone();
    let target = if absent.is_empty() || rng.chance(10) { rng.any() } else { *rng.pick(&absent) };
    let fresh = vec![format!("http://127.0.0.1:{}", 1 + number % 1000)];
    let urls = if rng.chance(20) { anyone.peer_ur_ls.clone() } else { fresh };
    match rng.below(10) {
        0..4 => {
            let request = MemberAddRequest { peer_ur_ls: urls, is_learner: rng.chance(50) };
            ("add", operator.member_add(request).await.map(drop))
        }
        4..7 => {
            let request = MemberRemoveRequest { id: target };
            ("remove", operator.member_remove(request).await.map(drop))
        }
        7 => {
            let id = if rng.chance(50) { anyone.id } else { target };
            let promoted = operator.member_promote(MemberPromoteRequest { id }).await;
            assert!(promoted.is_err(), "{id:x} is a voter already, or has never started");
            ("promote", promoted.map(drop))
        }
        8 => {
            let request = MemberUpdateRequest { id: target, peer_ur_ls: urls };
            ("update", operator.member_update(request).await.map(drop))
        }
        _ => {
            let request = MoveLeaderRequest { target_id: anyone.id };
            ("move leader", rpc::maintenance(channel).move_leader(request).await.map(drop))
        }
    }
}

/// Polls all members. Returns the number of terms with a leader, or an error if a term had two.
async fn watch_terms(urls: &[String], running: &Running) -> Result<usize, String> {
    let connect = |url: &String| rpc::maintenance(rpc::channel(url, CALL_TIMEOUT));
    let mut members: Vec<_> = urls.iter().map(connect).collect();
    let mut leaders: BTreeMap<u64, u64> = BTreeMap::new();
    while running.is_on() {
        for member in &mut members {
            let Ok(status) = member.status(StatusRequest {}).await else { continue };
            let status = status.into_inner();
            // Trust only the leader's own report: a follower does not read its term and leader
            // atomically.
            let own = status.header.map_or(0, |header| header.member_id);
            if status.leader == own
                && let Some(other) = leaders.insert(status.raft_term, own)
                && other != own
            {
                let term = status.raft_term;
                return Err(format!("{other:x} and {own:x} both lead term {term}"));
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(leaders.len())
}
