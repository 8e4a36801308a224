//! Two members with a witness that is slow or unwritable, or that has excluded one of them.

use quoin_tests::programs::subject_etcdutl;
use quoin_tests::server::{Launch, Server};

use super::*;

fn pair() -> ClusterLayout {
    ClusterLayout { has_witness: true, ..ClusterLayout::plain(2) }
}

/// Kills the follower, and lets the leader write without it.
fn exclude(site: &mut Deployment, follower: usize) {
    site.kill(follower);
    site.until_ok(&["put", "k", "on one disk"]);
}

#[test]
fn failover_completes_with_a_slow_witness() {
    with_cluster(pair(), |site, _| {
        for delay in [0, 100, 500, 2000].map(Duration::from_millis) {
            let leader = site.repair().voters()[0];
            let slow = site.inject(Fault::SlowWitness(delay), leader);
            site.endure(&slow, Duration::from_secs(1) + delay);

            let started_at = Instant::now();
            site.kill(leader);
            site.wait_for_writes("on the survivor");
            println!("{delay:?} per request: {:?}", started_at.elapsed());
            site.clear(slow);
        }
    });
}

#[test]
fn unwritable_witness_tolerates_no_failure() {
    with_cluster(pair(), |site, _| {
        let full = site.inject(Fault::UnwritableWitness, 0);
        wait::until("both notice", || (0..2).all(|at| metric(at, "quoin_witness_ready") == 0.0));
        let status = site.status();
        assert!(status.tolerance() == 0 && status.json["healthy"] == false, "{}", status.json);
        assert!((0..2).all(|at| Deployment::probe(at, "/readyz").is_some()));

        site.clear(full);
        assert_eq!(site.repair().tolerance(), 1);
    });
}

#[test]
fn follower_reports_an_exclusion_before_it_has_read_the_record() {
    with_cluster(ClusterLayout { has_witness: true, ..ClusterLayout::plain(4) }, |site, voters| {
        site.inject(Fault::WitnessCut, voters[1]);
        site.kill(voters[2]);
        exclude(site, voters[3]);

        let health = Deployment::probe(voters[1], "/health").expect("the follower is healthy");
        assert!(health.contains(r#""reduced_redundancy":true"#), "{health}");
    });
}

#[test]
fn ready_member_takes_over() {
    with_cluster(pair(), |site, voters| {
        exclude(site, voters[1]);
        site.inject(Fault::SlowWitness(Duration::from_millis(500)), 0);
        site.spawn(voters[1]);
        wait::until("it is ready", || Deployment::probe(voters[1], "/readyz").is_some());
        site.kill(voters[0]);
        site.wait_for_writes("on a ready member");
    });
}

#[test]
fn leader_is_not_removed_before_the_other_member_has_the_log() {
    with_cluster(pair(), |site, voters| {
        let remove = ["member", "remove", &format!("m{}", voters[0])];
        let hung = site.inject(Fault::HungDisk, voters[1]);
        site.until_ok(&["put", "k", "v"]);
        wait::until("the health model rejects it", || {
            assert_ne!(site.ctl([voters[0]]).run(&remove).code, 0);
            site.server(voters[0]).log_text().contains("too few voters would store entries")
        });

        site.clear(hung);
        site.repair();
        site.ctl([voters[1]]).ok(&remove);
        assert_eq!(site.until_ok(&["get", "k"]), "k\nv\n");
    });
}

#[test]
fn emptied_member_does_not_elect_the_excluded_one() {
    with_cluster(pair(), |site, voters| {
        let [holder, stale] = voters[..] else { panic!("{voters:?}") };
        exclude(site, stale);
        site.kill(holder);
        site.spawn(stale);
        site.wait_log(stale, "witness refuses its vote");
        wait::until("diagnose warns of the loss", || {
            let advice = site.ctl([stale]).run(&["diagnose"]).stdout;
            assert!(!advice.contains("has the newest data"), "{advice}");
            advice.contains("has missed writes")
        });

        site.kill(stale);
        let unmounted = site.dir().join("unmounted");
        let volume = std::mem::replace(&mut site.members[holder].data_dir, unmounted);
        site.spawn(holder);
        site.wait_log(holder, "newRaft");
        site.spawn(stale);
        site.wait_log(stale, "ignored the vote of");
        assert_eq!(site.writer(), None);

        site.kill(holder);
        site.members[holder].data_dir = volume;
        site.repair();
        assert_eq!(site.until_ok(&["get", "k"]), "k\non one disk\n");
    });
}

#[test]
fn restore_warns_that_an_old_half_can_continue() {
    with_cluster(pair(), |site, _| {
        let [file, dir] = ["saved", "new"].map(|it| site.dir().join(it).display().to_string());
        site.until_ok(&["snapshot", "save", &file]);
        let restore = ["snapshot", "restore", &file, "--data-dir", &dir];
        let outcome = Etcdctl::bare(&subject_etcdutl()).run(&restore);
        assert!(outcome.code == 0 && outcome.stderr.contains("has a witness"), "{outcome:?}");
    });
}

#[test]
fn recovery_stops_the_other_half() {
    with_cluster(pair(), |site, voters| {
        exclude(site, voters[1]);
        site.inject(Fault::Split, voters[1]);
        site.set(voters[1], "force-new-cluster", "true");

        // The member restarts from a checkpoint before it reaches the witness.
        let cut = site.inject(Fault::WitnessCut, voters[1]);
        site.set(voters[1], "snapshot-count", "1");
        site.spawn(voters[1]);
        site.wait_log(voters[1], "failed to retire the witness record");
        assert_eq!(site.ctl([voters[1]]).run(&["status"]).code, 1);
        let other = "http://127.0.0.1:2399";
        let launch = Launch::new(&subject_etcd(), site.dir(), "other");
        let _other =
            Server::spawn(&launch.args(&["witness", "--listen-url", other, "--data-dir=other"]));
        wait::until("the witness is replaced", || {
            site.ctl([voters[1]]).run(&["witness", "set", other]).code == 0
        });
        let report = site.ctl([voters[1]]).run(&["diagnose"]).stdout;
        assert!(report.contains("before the recovery may still accept writes"), "{report}");
        site.ctl([voters[1]]).ok(&["put", "k", "recovered"]);
        site.wait_log(voters[1], "saved snapshot");
        site.kill(voters[1]);
        site.clear(cut);
        site.spawn(voters[1]);

        site.wait_log(voters[0], "witness record was retired");
        wait::until("it steps down", || metric(voters[0], "etcd_server_has_leader") == 0.0);
        assert!(!site.accepts_write(voters[0]));
        assert_eq!(site.wait_for_writes("on the recovered member"), voters[1]);
    });
}
