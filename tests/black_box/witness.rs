//! Checks that two members with a witness survive the loss of either, on real processes.
//!
//! `WITNESS_FAULTS` sets the number of kills and partitions per kind of witness.

mod site;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use quoin_tests::checker::check;
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::install::{from_conda_forge, succeed};
use quoin_tests::links::{self, isolated};
use quoin_tests::load::{Load, read_everywhere, runtime};
use quoin_tests::programs::{reference_etcd, repetitions, subject_etcd, subject_etcdctl};
use quoin_tests::rng::Rng;
use quoin_tests::wait;
use rustix::process::Signal;
use site::{Site, WITNESS};

/// Timeout of one attempt to write during a fault.
const ATTEMPT: Duration = Duration::from_millis(150);
/// A member that can write does so within this time.
const REFUSAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Kill,
    /// The members cannot reach each other, but both reach the witness.
    Partition,
    /// The process stops without closing its connections, like a host that loses power.
    Freeze,
    OneWayCut,
    Isolation,
}

const FAULTS: [Fault; 5] =
    [Fault::Kill, Fault::Partition, Fault::Freeze, Fault::OneWayCut, Fault::Isolation];

/// Injects a fault, then clears it. Returns how long no member accepted writes.
fn survive(site: &mut Site, fault: Fault, victim: usize) -> Duration {
    let other = 1 - victim;
    let cuts = match fault {
        Fault::Kill | Fault::Freeze => vec![],
        Fault::OneWayCut => vec![(victim, other)],
        Fault::Partition => vec![(victim, other), (other, victim)],
        Fault::Isolation => vec![(victim, other), (other, victim), (victim, WITNESS)],
    };
    let start = Instant::now();
    match fault {
        Fault::Kill => site.cluster.kill(victim),
        Fault::Freeze => site.cluster.server(victim).signal(Signal::STOP),
        _ => cuts.iter().for_each(|&(from, to)| links::cut(from, to)),
    }
    let candidates = if cuts.is_empty() { vec![other] } else { vec![other, victim] };
    let writer = wait::until_ok("a member accepts writes", || {
        let writer = candidates.iter().copied().find(|member| site.accepts_write(*member, ATTEMPT));
        writer.ok_or("none does")
    });
    let gap = start.elapsed();
    assert!(!site.accepts_write(1 - writer, REFUSAL), "both sides write after {fault:?}");
    match fault {
        Fault::Kill => site.restart(victim),
        Fault::Freeze => site.cluster.server(victim).signal(Signal::CONT),
        _ => cuts.iter().for_each(|&(from, to)| links::heal(from, to)),
    }
    site.wait_for_redundancy();
    gap
}

fn run_faults(s3: Option<&Path>, default_count: usize) {
    let seed = Rng::seed_of_run("witness");
    let (mut rng, mut site) = (Rng::new(seed), Site::start(s3, true));
    site.wait_for_redundancy();
    let load = Load::start(&site.cluster.endpoints(), &mut rng);
    let mut gaps = Vec::new();
    for fault in FAULTS.into_iter().cycle().take(repetitions("WITNESS_FAULTS", default_count, 150))
    {
        let leader = runtime().block_on(site.cluster.leader());
        let victim = if rng.chance(60) { leader } else { 1 - leader };
        gaps.push((fault, survive(&mut site, fault, victim)));
    }
    let operations = load.stop();
    let history = wait::until_ok("both members have the same history", || {
        runtime().block_on(read_everywhere(&site.cluster.endpoints()))
    });
    let summary = check(&operations, &history);
    let summary = summary.unwrap_or_else(|found| panic!("QUOIN_SEED={seed}\n{}", found.join("\n")));
    assert!(summary.answered > 10 * gaps.len(), "too few operations: {summary:?}");
    for kind in FAULTS {
        let mut times: Vec<_> = gaps.iter().filter(|it| it.0 == kind).map(|it| it.1).collect();
        times.sort_unstable();
        let (count, median, max) = (times.len(), times.get(times.len() / 2), times.last());
        println!("{} {kind:?}: {count} times, median {median:?}, max {max:?}", site.url());
    }
}

#[test]
fn survivor_continues_and_nothing_is_lost() {
    isolated(|| run_faults(None, 5));
}

#[test]
fn s3_bucket_serves_as_the_witness() {
    let program = from_conda_forge("witness").join("weed");
    isolated(|| run_faults(Some(&program), 2));
}

#[test]
fn member_that_missed_writes_cannot_lead() {
    isolated(|| {
        let mut site = Site::start(None, true);
        site.wait_for_redundancy();
        site.cluster.kill(1);
        wait::until("the survivor writes", || site.accepts_write(0, ATTEMPT));
        site.ctl(0).ok(&["put", "k", "on one disk"]);
        wait::until("the metric shows it", || {
            site.metric(0, "quoin_witness_excluded_voters") == 1.0
        });
        let refused = site.ctl(0).run(&["witness", "remove"]);
        assert!(refused.stderr.contains("no quorum without its witness"), "{refused:?}");

        site.cluster.kill(0);
        site.assert_cannot_lead(1);
        site.restart(0);
        assert_eq!(site.ctl(0).ok(&["get", "k", "--print-value-only"]), "on one disk\n");
        site.kill_witness();
        wait::until("writes stop", || !site.accepts_write(0, REFUSAL));
        let local = site.ctl(0).ok(&["get", "k", "--print-value-only", "--consistency=s"]);
        assert_eq!(local, "on one disk\n");
        assert_eq!(site.metric(0, "quoin_witness_ready"), 0.0);
        site.restart(1);
        wait::until("a majority needs no witness", || site.accepts_write(1, REFUSAL));
    });
}

#[test]
fn witness_and_members_are_replaced_online() {
    isolated(|| {
        let mut site = Site::start(None, false);
        let refused = site.ctl(0).run(&["witness", "set", "http://127.0.0.1:1"]);
        assert!(refused.stderr.contains("unusable witness"), "{refused:?}");
        site.ctl(0).ok(&["witness", "set", &site.url()]);
        site.wait_for_redundancy();

        site.kill_witness();
        std::fs::remove_dir_all(site.witness_dir()).unwrap();
        site.start_witness();
        wait::until("the witness has a new record", || {
            site.cluster.server(0).log_text().matches("witness changed").count() >= 2
        });
        site.wait_for_redundancy();

        let list = site.ctl(0).ok(&["member", "list"]);
        let lost = list.lines().find(|line| line.contains(" m2,")).expect("m2 is listed");
        site.cluster.kill(1);
        wait::until("the survivor writes", || site.accepts_write(0, ATTEMPT));
        site.ctl(0).ok(&["member", "remove", lost.split(',').next().expect("an ID")]);
        let Member { peer_url, data_dir, settings, .. } = &mut site.cluster.members[1];
        let add = ["member", "add", "m2", "--peer-urls", &peer_url.clone()].map(str::to_owned);
        std::fs::remove_dir_all(data_dir).unwrap();
        settings.push(("initial-cluster-state", "existing".to_owned()));
        site.ctl(0).ok(&add.each_ref().map(String::as_str));
        site.restart(1);
        site.wait_for_redundancy();
        survive(&mut site, Fault::Kill, 0);

        site.ctl(0).ok(&["witness", "remove"]);
        site.cluster.kill(1);
        assert!(!site.accepts_write(0, Duration::from_secs(3)));
    });
}

#[test]
fn restored_or_forced_member_causes_no_second_history() {
    isolated(|| {
        let mut site = Site::start(None, true);
        site.wait_for_redundancy();
        let (data, copy) =
            (site.cluster.members[0].data_dir.clone(), site.cluster.dir().join("copy"));
        site.cluster.kill(0);
        succeed(Command::new("cp").arg("-a").arg(&data).arg(&copy));
        wait::until("the survivor writes", || site.accepts_write(1, ATTEMPT));
        site.restart(0);
        site.wait_for_redundancy();
        (0..2).for_each(|member| site.cluster.kill(member));
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(&copy, &data).unwrap();
        site.assert_cannot_lead(0);

        let records = |site: &Site| {
            let output =
                Command::new("grep").args(["-rl", "serial"]).arg(site.witness_dir()).output();
            output.unwrap().stdout.iter().filter(|byte| **byte == b'\n').count()
        };
        assert_eq!(records(&site), 1);
        site.cluster.members[0].settings.push(("force-new-cluster", "true".to_owned()));
        site.restart(0);
        wait::until("the record is retired", || records(&site) == 0);
        site.assert_cannot_lead(1);
    });
}

#[test]
fn cluster_with_an_etcd_member_rejects_a_witness() {
    let cluster = Cluster::start_mixed(&[subject_etcd(), reference_etcd()], "witness-mixed");
    let ctl = Etcdctl::new(&subject_etcdctl(), &cluster.endpoints()[..1]);
    let refused = ctl.run(&["witness", "set", "http://127.0.0.1:1"]);
    assert!(refused.stderr.contains("is not a quoin that supports a witness"), "{refused:?}");
}
