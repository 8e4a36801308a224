//! Runs autopilot on real processes, with no membership command.
//!
//! `AUTOPILOT_OPERATIONS` sets the number of random operations.

mod fleet;

use std::time::Duration;

use fleet::{Fleet, SLOTS, client_url, shell};
use quoin_tests::blocking::BlockingClient;
use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::ledger::Ledger;
use quoin_tests::links::isolated;
use quoin_tests::programs::{repetitions, subject_etcdctl};
use quoin_tests::rng::Rng;
use quoin_tests::wait;

const SIZE_MAX: u64 = 7;

fn ctl(fleet: &Fleet, at: usize) -> Etcdctl {
    Etcdctl::new(&subject_etcdctl(), &[client_url(fleet.machines[at].slot)])
}

fn voter(fleet: &Fleet) -> usize {
    (0..fleet.machines.len()).find(|at| fleet.is_voter(*at)).expect("the cluster has settled")
}

/// Starts six machines at once, in two halves that could each found a cluster of three. DNS lists
/// only some of the machines, and one address that is dead.
fn start_partitioned(fleet: &mut Fleet) {
    fleet.grow_to(6);
    let addresses: Vec<String> = fleet.machines.iter().map(|it| it.address.clone()).collect();
    let (left, right) = (addresses[..3].join(","), addresses[3..].join(","));
    let rules = [(&left, &right), (&right, &left)]
        .map(|(from, to)| format!("ip saddr {{ {from} }} ip daddr {{ {to} }} drop;"));
    let chain = format!("chain input {{ type filter hook input priority 0; {} }}", rules.concat());
    shell(&format!("nft 'table ip split {{ {chain}; }}'"));
    let stale = [&addresses[1], &addresses[4], &fleet.new_address()];
    std::fs::write(fleet.dir.join("hosts"), stale.map(|it| format!("{it} etcd.test\n")).concat())
        .expect("a writable file");
    fleet.restart_all();
    wait::until("all wait", || (0..6).all(|at| fleet.log(at).contains("does not respond")));
    shell("nft delete table ip split");
    std::thread::sleep(Duration::from_secs(1));
    assert!((0..6).all(|at| !fleet.log(at).contains("founds a cluster")));
    fleet.update_dns();
}

/// Performs a random operation on a settled cluster, and returns its description.
fn operate(fleet: &mut Fleet, rng: &mut Rng) -> String {
    let count = fleet.machines.len();
    let at = usize::try_from(rng.below(count as u64)).expect("a small number");
    let (name, can_lose) = (fleet.machines[at].name.clone(), fleet.size > 2 || !fleet.is_voter(at));
    match rng.below(8) {
        0 | 1 if can_lose => {
            fleet.wipe(at);
            if rng.chance(50) {
                fleet.machines[at].address = fleet.new_address();
            }
            fleet.restart(at);
            format!("wipe {name}")
        }
        2 | 3 if can_lose => {
            fleet.wipe(at);
            fleet.machines.remove(at);
            let new = fleet.add();
            fleet.restart(new);
            format!("replace {name}")
        }
        4 => {
            fleet.machines[at].address = fleet.new_address();
            fleet.restart(at);
            format!("move {name}")
        }
        5 => {
            // Every machine takes the address of the next.
            let mut addresses: Vec<String> =
                fleet.machines.iter().map(|it| it.address.clone()).collect();
            addresses.push(if rng.chance(50) { addresses[0].clone() } else { fleet.new_address() });
            for (machine, address) in fleet.machines.iter_mut().zip(addresses.split_off(1)) {
                (machine.server, machine.address) = (None, address);
            }
            fleet.restart_all();
            "move all".to_owned()
        }
        _ => resize(fleet, rng),
    }
}

fn resize(fleet: &mut Fleet, rng: &mut Rng) -> String {
    fleet.size = usize::try_from(1 + rng.below(SIZE_MAX)).expect("a small number");
    fleet.grow_to(fleet.size);
    fleet.restart_all();
    let description = format!("resize to {}", fleet.size);
    fleet.settle(&description);
    // Keep one spare.
    let spares: Vec<usize> = (0..fleet.machines.len()).filter(|at| !fleet.is_voter(*at)).collect();
    for at in spares.into_iter().skip(1).rev() {
        fleet.wipe(at);
        fleet.machines.remove(at);
    }
    description
}

#[test]
fn cluster_follows_random_operations() {
    isolated(|| {
        let seed = Rng::seed_of_run("autopilot");
        let (mut fleet, mut rng) = (Fleet::new(3, "http"), Rng::new(seed));
        let writer =
            Ledger::start((0..SLOTS).map(client_url).collect(), Duration::from_millis(300));
        start_partitioned(&mut fleet);
        fleet.settle("the start");
        for number in 1..=repetitions("AUTOPILOT_OPERATIONS", 6, 60) {
            let operation = operate(&mut fleet, &mut rng);
            println!("{number}: {operation}");
            // In half of the cases, DNS is stale until the cluster has settled.
            if rng.chance(50) {
                fleet.update_dns();
            }
            fleet.settle(&format!("QUOIN_SEED={seed}, {operation}"));
            fleet.update_dns();
        }

        let ledger = writer.stop();
        assert!(ledger.revisions.len() > 100, "{ledger:?}");
        ledger.check(&BlockingClient::new(&client_url(fleet.machines[voter(&fleet)].slot)));
        println!("{} acknowledged writes", ledger.revisions.len());
    });
}

/// The order of a `StatefulSet`: the most wanted voter restarts last, and slowly.
#[test]
fn rolling_shrink_keeps_a_voter_that_restarts_slowly() {
    isolated(|| {
        let mut fleet = Fleet::new(5, "http");
        fleet.grow_to(5);
        fleet.machines.iter_mut().for_each(|it| it.flags.push("--autopilot-grace=10m".to_owned()));
        fleet.found();
        for at in (1..5).rev() {
            fleet.machines[at].flags.push("--autopilot-size=3".to_owned());
            fleet.restart(at);
            fleet.settle("a restart");
        }
        fleet.machines[0].server = None;
        // Longer than an election and the time after which a member is stable.
        std::thread::sleep(Duration::from_secs(4));
        fleet.size = 3;
        fleet.restart(0);
        fleet.settle("the shrink");
        assert_eq!((0..5).filter(|at| fleet.is_voter(*at)).collect::<Vec<_>>(), [0, 1, 2]);
    });
}

#[test]
fn dns_name_finds_all_members_over_tls() {
    isolated(|| {
        let mut fleet = Fleet::new(3, "https");
        let [ours, theirs] =
            ["ours", "theirs"].map(|it| CertificateAuthority::new(&fleet.dir.join(it)));
        let add = |fleet: &mut Fleet, issuer: &CertificateAuthority| {
            let at = fleet.add();
            let machine = &mut fleet.machines[at];
            issuer.sign(&machine.name, &format!("DNS:etcd.test,IP:{}", machine.address));
            let path = issuer.path(&machine.name);
            machine.flags.push(format!(
                "--peer-client-cert-auth --peer-trusted-ca-file={} --peer-cert-file={path}.pem \
                 --peer-key-file={path}.key --peer-verify-sender",
                ours.path("ca.pem")
            ));
            at
        };
        for _ in 0..4 {
            add(&mut fleet, &ours);
        }
        fleet.machines[0].flags.push("--read-replica".to_owned());
        fleet.found();
        assert!(!fleet.is_voter(0));
        assert_eq!(ctl(&fleet, 0).ok(&["put", "k", "v"]), "OK\n");

        let outsider = add(&mut fleet, &theirs);
        fleet.update_dns();
        fleet.restart(outsider);
        wait::until("the outsider waits", || fleet.log(outsider).contains("does not respond"));
        fleet.wipe(1);
        fleet.restart(1);
        let outsider = fleet.machines.remove(outsider);
        fleet.settle("a wipe");
        drop(outsider);
        let report = ctl(&fleet, 2).run(&["diagnose"]).stdout;
        assert!(report.contains("it has come back without its data"), "{report}");
        assert!(!report.contains("member promote"), "{report}");
    });
}

/// Nothing listens at the proxy's address, and `NO_PROXY` has the name but not its addresses.
#[test]
fn addresses_of_an_exempt_name_are_not_proxied() {
    isolated(|| {
        let mut fleet = Fleet::new(3, "http");
        fleet.env = vec![("HTTP_PROXY", "http://127.0.0.1:1"), ("NO_PROXY", "etcd.test")];
        fleet.grow_to(2);
        fleet.update_dns();
        fleet.restart_all();

        // The advertised URL has no name. A node can learn it only through `etcd.test`.
        let found = format!("http://{}:2380 does not respond: proxy", fleet.machines[1].address);
        wait::until_value("m1 finds m2", || fleet.log(0), |log| log.contains(&found));
    });
}

#[test]
fn lost_majority_waits_for_the_command_that_it_names() {
    isolated(|| {
        let mut fleet = Fleet::new(3, "http");
        fleet.grow_to(3);
        fleet.found();
        ctl(&fleet, 2).ok(&["put", "k", "v"]);
        (0..2).for_each(|at| fleet.wipe(at));
        (0..2).for_each(|at| fleet.restart(at));
        let advice =
            "restart only m3, which has the newest data of those that respond, with --force";
        wait::until("all name the command", || (0..3).all(|at| fleet.log(at).contains(advice)));
        let report = ctl(&fleet, 2).run(&["diagnose"]).stdout;
        assert!(report.contains("2 of 3 voters have lost their data"), "{report}");

        // Enough blank nodes for a new cluster, but they have seen the old one.
        fleet.machines[2].server = None;
        fleet.add();
        let (survivor, new) = (fleet.machines.remove(2), 2);
        fleet.update_dns();
        fleet.restart(new);
        wait::until("the new node waits", || fleet.log(new).contains("autopilot is waiting"));
        assert!(!fleet.log(new).contains("founds a cluster"));

        fleet.machines.push(survivor);
        fleet.machines[3].flags.push("--force-new-cluster".to_owned());
        fleet.restart(3);
        fleet.settle("the forced start");
        assert_eq!(ctl(&fleet, voter(&fleet)).ok(&["get", "k"]), "k\nv\n");
    });
}

/// A forced member keeps the cluster ID, and lists its former peers as removed.
#[test]
fn forced_standby_does_not_dissolve_a_working_cluster() {
    isolated(|| {
        let mut fleet = Fleet::new(3, "http");
        fleet.grow_to(4);
        fleet.machines[3].flags.push("--read-replica".to_owned());
        fleet.found();
        fleet.machines[3].server = None;
        ctl(&fleet, 0).ok(&["put", "k", "v"]);
        fleet.machines[3].flags.push("--force-new-cluster".to_owned());
        fleet.restart(3);
        wait::until("all warn", || {
            (0..3).all(|at| fleet.log(at).contains("another node has another history"))
        });
        // Longer than a removed member takes to set its data aside.
        std::thread::sleep(Duration::from_secs(3));
        for at in 0..3 {
            assert_eq!(ctl(&fleet, at).ok(&["get", "k"]), "k\nv\n");
        }
    });
}
