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

use quoin_tests::blocking::prefix_request;
use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::{Cluster, Member, retry_until_ready};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::load::Load;
use quoin_tests::programs::{self, Version};
use quoin_tests::rng::Rng;
use quoin_tests::wait;

/// The first etcd version that configures corruption checks without `experimental-` flags.
const WITH_GATES: Version = Version { major: 3, minor: 6 };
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
    let mut cluster = Cluster::prepare(&etcd, 3, "circle");
    let authority = with_tls.then(|| CertificateAuthority::new(&cluster.dir().join("ca")));
    let new = |name| Member::single_member(cluster.dir(), name);
    let (mut quoins, mut successors) = (OURS.map(new), SUCCESSORS.map(new));
    let mut urls = Vec::new();
    for (members, program) in
        [(&mut cluster.members[..], &etcd), (&mut quoins, &ours), (&mut successors, &etcd)]
    {
        for member in members {
            member.set_all(&settings(program));
            if let Some(authority) = &authority {
                secure(member, authority);
            }
            urls.push(member.client_url.clone());
        }
    }
    let [first, second, third] = quoins;

    cluster.switch_all(&etcd);
    let load = Load::start(&urls, &mut Rng::new(Rng::seed_of_run("circle")));
    check_same(&cluster, "founded by etcd");
    join(&mut cluster, first, &ours);
    lead(&cluster, "u1");
    let [one, two, three] = successors;
    join(&mut cluster, one, &etcd);
    cluster.wait_log(3, "sent database snapshot");
    // Add before removing, so that no step depends on the slowest member.
    remove(&mut cluster, "m1");
    join(&mut cluster, second, &ours);
    remove(&mut cluster, "m2");
    join(&mut cluster, third, &ours);
    remove(&mut cluster, "m3");
    join(&mut cluster, two, &etcd);
    remove(&mut cluster, "u1");
    join(&mut cluster, three, &etcd);
    remove(&mut cluster, "u2");
    remove(&mut cluster, "u3");

    let (_, summary) = load.judge(&cluster.endpoints());
    println!("with TLS: {with_tls}, {summary:?}");
}

/// Returns settings that make `program` take frequent snapshots and run corruption checks.
fn settings(program: &Path) -> Vec<(&'static str, &'static str)> {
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
    settings
}

fn secure(member: &mut Member, authority: &CertificateAuthority) {
    authority.sign(&member.name, "DNS:localhost,IP:127.0.0.1");
    member.secure_peer_urls();
    member.set("peer-transport-security", &authority.mutual_tls(&member.name, ""));
}

/// Adds a member as a learner and promotes it.
fn join(cluster: &mut Cluster, member: Member, program: &Path) {
    let name = member.name.clone();
    let id = cluster.join(member, program, &["--learner"]);
    retry_until_ready(&cluster.reference_ctl(0), &["member", "promote", &id]);
    check_same(cluster, &format!("{name} votes"));
}

fn position(cluster: &Cluster, name: &str) -> usize {
    let position = cluster.members.iter().position(|member| member.name == name);
    position.unwrap_or_else(|| panic!("{name} is not a member"))
}

fn lead(cluster: &Cluster, name: &str) {
    let position = position(cluster, name);
    let id = cluster.reference_ctl(0).member_id(name);
    Etcdctl::new(&programs::reference_etcdctl(), &cluster.endpoints()).ok(&["move-leader", &id]);
    assert_eq!(cluster.leader_blocking(), position);
    check_same(cluster, &format!("{name} leads"));
}

fn remove(cluster: &mut Cluster, name: &str) {
    let position = position(cluster, name);
    // Send the request to the next member, because the removed one may exit before it responds.
    cluster.shrink(position, (position + 1) % cluster.members.len());
    check_same(cluster, &format!("{name} is gone"));
}

/// Asserts that all members have the same hash at the current revision, and that no alarm is
/// raised.
fn check_same(cluster: &Cluster, step: &str) {
    let client = cluster.members[0].client();
    let read = wait::until_ok("the member responds", || client.range(prefix_request("absent")));
    let revision = read.header.expect("every response has a header").revision;
    let hash = |member: &Member| {
        let client = member.client();
        wait::until_ok("the member responds", || client.try_hash(revision))
    };
    let hashes: Vec<u32> = cluster.members.iter().map(hash).collect();
    println!("{step}: {} members, revision {revision}, hashes {hashes:?}", hashes.len());
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{step}: {hashes:?}");
    assert_eq!(retry_until_ready(&cluster.reference_ctl(0), &["alarm", "list"]), "", "{step}");
}
