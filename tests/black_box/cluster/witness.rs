//! Checks that two members with a witness survive the loss of either, on real processes.
//!
//! `WITNESS_FAULTS` sets the number of kills and partitions per kind of witness.

mod s3;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use quoin_tests::checker::check;
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::deployment::{ClusterLayout, Deployment, DeploymentFault as Fault};
use quoin_tests::install::from_conda_forge;
use quoin_tests::links::isolated;
use quoin_tests::load::{Load, read_everywhere, runtime};
use quoin_tests::programs::{reference_etcd, repetitions, subject_etcd, subject_etcdutl};
use quoin_tests::rng::Rng;
use quoin_tests::{load, member_files, wait};

/// Timeout of one attempt to write during a fault.
const ATTEMPT: Duration = Duration::from_millis(150);
/// A member that can write does so within this time.
const REFUSAL: Duration = Duration::from_millis(500);

/// The witness's position, after the two members.
const WITNESS: usize = 2;

const FAULTS: [Fault; 5] =
    [Fault::Killed, Fault::Split, Fault::Frozen, Fault::OneLinkCut, Fault::Isolated];

fn pair() -> ClusterLayout {
    ClusterLayout { has_witness: true, ..ClusterLayout::plain(2) }
}

fn writes(site: &Deployment, member: usize, within: Duration) -> bool {
    load::accepts_write(&site.endpoints[member], within)
}

/// Waits until `status` promises that a failure is survived.
fn wait_for_redundancy(site: &Deployment) {
    let status = || site.ctl([0]).run(&["status"]);
    wait::until_value("redundancy is back", status, |status| {
        status.code == 0 && status.stdout.contains("tolerates 1 failure")
    });
}

/// Starts a member alone, checks that it loses three elections, and kills it.
fn assert_cannot_lead(site: &mut Deployment, member: usize) {
    let split = site.inject(Fault::Split, member);
    site.spawn(member);
    site.wait_log(member, "newRaft");
    wait::until("it has campaigned", || {
        let log = site.log(member);
        let since_start = log.rsplit("newRaft").next().expect("the member has started");
        assert!(!since_start.contains("became leader"), "{log}");
        since_start.matches("became pre-candidate").count() > 3
    });
    site.kill(member);
    site.clear(split);
}

/// Injects a fault, then clears it. Returns how long no member accepted writes.
fn survive(site: &mut Deployment, fault: Fault, victim: usize) -> Duration {
    let other = 1 - victim;
    let start = Instant::now();
    let active = site.inject(fault, victim);
    let is_down = matches!(fault, Fault::Killed | Fault::Frozen);
    let candidates = if is_down { vec![other] } else { vec![other, victim] };
    let writer = wait::until_ok("a member accepts writes", || {
        let writer = candidates.iter().copied().find(|member| writes(site, *member, ATTEMPT));
        writer.ok_or("none does")
    });
    let gap = start.elapsed();
    assert!(!writes(site, 1 - writer, REFUSAL), "both sides write after {fault:?}");

    site.clear(active);
    if fault == Fault::Killed {
        site.restart(victim);
    }
    wait_for_redundancy(site);
    gap
}

fn run_faults(s3: Option<&Path>, default_count: usize) {
    let seed = Rng::seed_of_run("witness");
    let (mut rng, mut site) = (Rng::new(seed), Deployment::prepare(pair()));
    let _s3 = s3.map(|program| s3::start(program, &mut site));
    site.found();
    wait_for_redundancy(&site);
    let load = Load::start(&site.endpoints, &mut rng);
    let mut gaps = Vec::new();
    for fault in FAULTS.into_iter().cycle().take(repetitions("WITNESS_FAULTS", default_count, 30)) {
        let leader = site.leader_blocking();
        let victim = if rng.chance(60) { leader } else { 1 - leader };
        gaps.push((fault, survive(&mut site, fault, victim)));
    }
    let operations = load.stop();
    let history = wait::until_ok("both members have the same history", || {
        runtime().block_on(read_everywhere(&site.endpoints))
    });
    let summary = check(&operations, &history);
    let summary = summary.unwrap_or_else(|found| panic!("QUOIN_SEED={seed}\n{}", found.join("\n")));
    assert!(summary.answered > 10 * gaps.len(), "too few operations: {summary:?}");
    for kind in FAULTS {
        let mut times: Vec<_> = gaps.iter().filter(|it| it.0 == kind).map(|it| it.1).collect();
        times.sort_unstable();
        let (count, median, max) = (times.len(), times.get(times.len() / 2), times.last());
        println!("{kind:?}: {count} times, median {median:?}, max {max:?}");
    }
}

#[test]
fn survivor_continues_and_nothing_is_lost() {
    isolated(|| run_faults(None, 5));
}

#[test]
fn s3_bucket_serves_as_the_witness() {
    let program = from_conda_forge("seaweedfs").join("weed");
    isolated(|| run_faults(Some(&program), 2));
}

#[test]
fn member_that_missed_writes_cannot_lead() {
    isolated(|| {
        let mut site = Deployment::start(pair());
        wait_for_redundancy(&site);
        site.kill(1);
        wait::until("the survivor writes", || writes(&site, 0, ATTEMPT));
        site.ctl([0]).ok(&["put", "k", "on one disk"]);
        wait::until("the metric shows it", || {
            site.members[0].metric("quoin_witness_excluded_voters") == 1.0
        });
        let refused = site.ctl([0]).run(&["witness", "remove"]);
        assert!(refused.stderr.contains("no quorum without its witness"), "{refused:?}");

        site.kill(0);
        assert_cannot_lead(&mut site, 1);
        site.restart(0);
        assert_eq!(site.ctl([0]).ok(&["get", "k", "--print-value-only"]), "on one disk\n");
        site.kill(WITNESS);
        wait::until("writes stop", || !writes(&site, 0, REFUSAL));
        let local = site.ctl([0]).ok(&["get", "k", "--print-value-only", "--consistency=s"]);
        assert_eq!(local, "on one disk\n");
        assert_eq!(site.members[0].metric("quoin_witness_ready"), 0.0);
        site.restart(1);
        wait::until("a majority needs no witness", || writes(&site, 1, REFUSAL));
    });
}

#[test]
fn witness_and_members_are_replaced_online() {
    isolated(|| {
        let mut site = Deployment::start(ClusterLayout::plain(2));
        site.spawn(WITNESS);
        let refused = site.ctl([0]).run(&["witness", "set", "http://127.0.0.1:1"]);
        assert!(refused.stderr.contains("unusable witness"), "{refused:?}");
        let set = || site.ctl([0]).run(&["witness", "set", &site.peer_url(WITNESS)]);
        let set = wait::until_value("the witness is set", set, |set| set.code == 0);
        assert!(set.stderr.contains("Warning: the witness has no TLS"), "{set:?}");
        wait_for_redundancy(&site);

        site.kill(WITNESS);
        std::fs::remove_dir_all(site.dir().join("witness")).unwrap();
        site.spawn(WITNESS);
        wait::until("the witness has a new record", || {
            site.log(0).matches("witness changed").count() >= 2
        });
        wait_for_redundancy(&site);

        let lost = site.ctl([0]).member_id("m1");
        site.wipe(1);
        wait::until("the survivor writes", || writes(&site, 0, ATTEMPT));
        site.ctl([0]).ok(&["member", "remove", &lost]);
        site.ctl([0]).ok(&["member", "add", "m1", "--peer-urls", &site.peer_url(1)]);
        site.set(1, "initial-cluster-state", "existing");
        site.restart(1);
        wait_for_redundancy(&site);
        survive(&mut site, Fault::Killed, 0);

        site.ctl([0]).ok(&["witness", "remove"]);
        site.kill(1);
        assert!(!writes(&site, 0, Duration::from_secs(3)));
    });
}

/// The removal stays in the survivor's log, which must not keep it from the witness's vote.
#[test]
fn removal_that_timed_out_completes_when_the_witness_returns() {
    isolated(|| {
        let mut site = Deployment::start(pair());
        wait_for_redundancy(&site);
        let survivor = site.leader_blocking();
        let lost = site.ctl([survivor]).member_id(&format!("m{}", 1 - survivor));
        let full = site.inject(Fault::UnwritableWitness, survivor);
        site.kill(1 - survivor);

        // An idle leader needs no grant, so it stays until it has appended the removal.
        wait::until("the survivor steps down", || {
            assert_ne!(site.ctl([survivor]).run(&["member", "remove", &lost]).code, 0);
            site.members[survivor].metric("etcd_server_has_leader") == 0.0
        });

        site.clear(full);
        wait::until("the survivor writes", || writes(&site, survivor, ATTEMPT));
        let members = site.ctl([survivor]).ok(&["member", "list"]);
        assert_eq!(members.lines().count(), 1, "{members}");
    });
}

#[test]
fn restored_or_forced_member_causes_no_second_history() {
    isolated(|| {
        let mut site = Deployment::start(pair());
        wait_for_redundancy(&site);
        let (data, copy) = (site.members[0].data_dir.clone(), site.dir().join("copy"));
        site.kill(0);
        member_files::copy(&data, &copy);
        wait::until("the survivor writes", || writes(&site, 1, ATTEMPT));
        site.restart(0);
        wait_for_redundancy(&site);
        (0..2).for_each(|member| site.kill(member));
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(&copy, &data).unwrap();
        assert_cannot_lead(&mut site, 0);

        let records = |site: &Deployment| {
            let output = Command::new("grep")
                .args(["-rl", "serial"])
                .arg(site.dir().join("witness"))
                .output();
            output.unwrap().stdout.iter().filter(|byte| **byte == b'\n').count()
        };
        assert_eq!(records(&site), 1);
        let data_dir = format!("--data-dir={}", data.display());
        let preview = Etcdctl::bare(&subject_etcdutl()).ok(&["recover", "--dry-run", &data_dir]);
        assert!(preview.contains("make sure that it never starts again"), "{preview}");

        site.members[0].set("force-new-cluster", "true");
        site.restart(0);
        wait::until("the record is retired", || records(&site) == 0);
        assert_cannot_lead(&mut site, 1);
    });
}

#[test]
fn cluster_with_an_etcd_member_rejects_a_witness() {
    let cluster = Cluster::start_mixed(&[subject_etcd(), reference_etcd()], "witness-mixed");
    let ctl = cluster.ctl(0);
    let refused = ctl.run(&["witness", "set", "http://127.0.0.1:1"]);
    assert!(refused.stderr.contains("is not a quoin that supports a witness"), "{refused:?}");
}
