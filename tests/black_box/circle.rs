//! Migrates a live cluster from etcd to quoin and back, under load.
//!
//! A quoin member joins an etcd cluster, becomes the leader, and bootstraps a new etcd member with
//! a snapshot. quoin members then replace the original members, and new etcd members replace the
//! quoin members. At every step, all members have the same history and none reports corruption; no
//! acknowledged write is lost.
//!
//! Peers use TLS; `SLOW_TESTS=1` adds a round without it. `QUOIN_REFERENCE_ETCD` overrides the
//! pinned etcd.

use std::path::Path;
use std::time::Duration;

use quoin_api::etcdserverpb::HashKvRequest;
use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::checker::check;
use quoin_tests::cluster::Member;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::history::current_revision;
use quoin_tests::load::{Load, read_everywhere, runtime};
use quoin_tests::programs::{self, Version};
use quoin_tests::resizable::{ResizableCluster, retry_until_ready};
use quoin_tests::rng::Rng;
use quoin_tests::rpc;
use quoin_tests::server::{START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;

/// Timeout for asynchronous cluster events, generous enough for a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
/// The first etcd version that configures corruption checks without `experimental-` flags.
const WITH_GATES: Version = Version { major: 3, minor: 6 };
const FOUNDERS: [&str; 3] = ["o1", "o2", "o3"];
const OURS: [&str; 3] = ["u1", "u2", "u3"];
const SUCCESSORS: [&str; 3] = ["n1", "n2", "n3"];

#[test]
fn cluster_migrates_from_etcd_to_quoin_and_back() {
    full_circle(true);
    if programs::slow_tests() {
        full_circle(false);
    }
}

fn full_circle(with_tls: bool) {
    let (etcd, ours) = (programs::reference_etcd(), programs::subject_etcd());
    let seed = Rng::seed_of_run("circle");
    let dir = TempDir::new("circle");
    let authority = with_tls.then(|| CertificateAuthority::new(&dir.join("ca")));
    let new = |names: [&str; 3], program: &Path| {
        names.map(|name| {
            let mut member = Member::single_member(dir.path(), name);
            member.settings = settings(program);
            if let Some(authority) = &authority {
                secure(&mut member, authority);
            }
            member
        })
    };
    let mut founders = new(FOUNDERS, &etcd);
    let [first, second, third] = new(OURS, &ours);
    let successors = new(SUCCESSORS, &etcd);
    let everyone = founders.iter().chain([&first, &second, &third]).chain(&successors);
    let urls: Vec<String> = everyone.map(|member| member.client_url.clone()).collect();

    let mut cluster = ResizableCluster::of(found(&mut founders, &etcd, dir.path()), dir);
    let load = Load::start(&urls, &mut Rng::new(seed));
    check_same(&cluster, "founded by etcd");
    join(&mut cluster, first, &ours);
    lead(&cluster, "u1");
    let [one, two, three] = successors;
    join(&mut cluster, one, &etcd);
    let leader = &mut cluster.members[3].1;
    leader.wait_log("sent database snapshot", PATIENCE).unwrap_or_else(|error| panic!("{error}"));
    // Add before removing, so that no step depends on the slowest member.
    remove(&mut cluster, "o1");
    join(&mut cluster, second, &ours);
    remove(&mut cluster, "o2");
    join(&mut cluster, third, &ours);
    remove(&mut cluster, "o3");
    join(&mut cluster, two, &etcd);
    remove(&mut cluster, "u1");
    join(&mut cluster, three, &etcd);
    remove(&mut cluster, "u2");
    remove(&mut cluster, "u3");

    let operations = load.stop();
    let history = runtime().block_on(read_everywhere(&cluster.urls()));
    let history = history.unwrap_or_else(|text| panic!("QUOIN_SEED={seed}\n{text}"));
    match check(&operations, &history) {
        Ok(summary) => println!("with TLS: {with_tls}, {summary:?}"),
        Err(violations) => panic!("QUOIN_SEED={seed}\n{}", violations.join("\n")),
    }
}

/// Returns settings that make `program` take frequent snapshots and run corruption checks.
fn settings(program: &Path) -> Vec<(&'static str, String)> {
    let mut settings = vec![("snapshot-count", "300")];
    if programs::etcd_version(program) < WITH_GATES {
        settings.push(("experimental-initial-corrupt-check", "true"));
        settings.push(("experimental-corrupt-check-time", "3000000000"));
    } else {
        settings.push(("feature-gates", "InitialCorruptCheck=true"));
        settings.push(("corrupt-check-time", "3000000000"));
    }
    if !programs::is_upstream(program) {
        // Forces a joining member to need a snapshot.
        settings.push(("snapshot-catchup-entries", "5"));
    }
    settings.into_iter().map(|(key, value)| (key, value.to_owned())).collect()
}

fn secure(member: &mut Member, authority: &CertificateAuthority) {
    for url in [&mut member.peer_url, &mut member.advertised_peer_url, &mut member.initial_cluster]
    {
        *url = url.replace("http://", "https://");
    }
    let name = &member.name;
    authority.sign(name, "DNS:localhost,IP:127.0.0.1");
    let path = |file: &str| authority.path(file);
    let (cert, key) = (path(&format!("{name}.pem")), path(&format!("{name}.key")));
    let ca = path("ca.pem");
    let files = format!("cert-file: {cert}, key-file: {key}, trusted-ca-file: {ca}");
    let settings = format!("{{{files}, client-cert-auth: true}}");
    member.settings.push(("peer-transport-security", settings));
}

fn found(members: &mut [Member], program: &Path, dir: &Path) -> Vec<(Member, Server)> {
    let everyone: Vec<String> = members.iter().map(|it| it.initial_cluster.clone()).collect();
    members.iter_mut().for_each(|member| member.initial_cluster = everyone.join(","));
    let launch = |member: &Member| Server::spawn(&member.launch(program, dir));
    let mut running: Vec<(Member, Server)> =
        members.iter().map(|member| (member.clone(), launch(member))).collect();
    for (_, server) in &mut running {
        server.wait_ready(START_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
    }
    running
}

/// Adds a member as a learner and promotes it.
fn join(cluster: &mut ResizableCluster, member: Member, program: &Path) {
    let name = member.name.clone();
    let id = cluster.join(member, program, &["--learner"]);
    retry_until_ready(&cluster.ctl(0), &["member", "promote", &id]);
    check_same(cluster, &format!("{name} votes"));
}

fn position(cluster: &ResizableCluster, name: &str) -> usize {
    let position = cluster.members.iter().position(|(member, _)| member.name == name);
    position.unwrap_or_else(|| panic!("{name} is not a member"))
}

fn lead(cluster: &ResizableCluster, name: &str) {
    let position = position(cluster, name);
    let id = cluster.id(position, 0);
    Etcdctl::new(&programs::reference_etcdctl(), &cluster.urls()).ok(&["move-leader", &id]);
    assert_eq!(cluster.leader(), position);
    check_same(cluster, &format!("{name} leads"));
}

fn remove(cluster: &mut ResizableCluster, name: &str) {
    let position = position(cluster, name);
    // Send the request to the next member, because the removed one may exit before it responds.
    cluster.shrink(position, (position + 1) % cluster.members.len());
    check_same(cluster, &format!("{name} is gone"));
}

/// Asserts that all members have the same hash at the current revision, and that no alarm is
/// raised.
fn check_same(cluster: &ResizableCluster, step: &str) {
    let urls = cluster.urls();
    let (revision, hashes) = runtime().block_on(async {
        let revision = wait::until_ok_async("the member responds", async || {
            current_revision(&mut rpc::kv(rpc::channel(&urls[0], PATIENCE))).await
        });
        let revision = revision.await;
        let mut hashes = Vec::new();
        for url in &urls {
            hashes.push(
                wait::until_ok_async("the member responds", async || hash(url, revision).await)
                    .await,
            );
        }
        (revision, hashes)
    });
    println!("{step}: {} members, revision {revision}, hashes {hashes:?}", urls.len());
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{step}: {hashes:?}");
    assert_eq!(retry_until_ready(&cluster.ctl(0), &["alarm", "list"]), "", "{step}");
}

/// Returns a member's KV hash at `revision`.
async fn hash(url: &str, revision: i64) -> Result<u32, String> {
    let mut member = rpc::maintenance(rpc::channel(url, PATIENCE));
    let answer = member.hash_kv(HashKvRequest { revision }).await;
    Ok(answer.map_err(|status| format!("{url}: {status}"))?.into_inner().hash)
}
