//! Tests membership changes while clients write: `etcdctl member`, and joining with
//! `--initial-cluster-state=existing`.

use std::time::Duration;

use quoin_api::etcdserverpb::DowngradeRequest;
use quoin_api::etcdserverpb::downgrade_request::DowngradeAction;
use quoin_tests::blocking::BlockingClient;
use quoin_tests::cluster::{Cluster, Member, leader_known_to, retry_until_ready};
use quoin_tests::ledger::Ledger;
use quoin_tests::load::runtime;
use quoin_tests::server::Server;
use quoin_tests::{programs, rpc, wait};

/// Timeout for background effects, allowing for a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
/// Timeout for one write attempt. A cluster that is waiting for a new member does not respond.
const TRY_TIMEOUT: Duration = Duration::from_secs(1);

#[test]
fn cluster_grows_and_shrinks() {
    let program = programs::subject_etcd();
    let mut cluster = Cluster::start_with(&program, 1, "members", &[]);
    let added = ["m2", "m3"].map(|name| Member::single_member(cluster.dir(), name));
    let urls = cluster.members.iter().chain(&added).map(|it| it.client_url.clone());
    let writer = Ledger::start(urls.collect(), TRY_TIMEOUT);
    for member in added {
        cluster.join(member, &program, &[]);
    }
    let leader = cluster.leader_blocking();
    let list = cluster.reference_ctl(leader).ok(&["member", "list"]);
    assert_eq!(list.matches(", started, ").count(), 3, "{list}");

    let follower = (leader + 1) % 3;
    cluster.shrink(follower, leader);
    // Ask the leader to remove itself.
    let leader = cluster.leader_blocking();
    cluster.shrink(leader, leader);
    retry_until_ready(&cluster.reference_ctl(0), &["put", "after", "all"]);
    writer.stop().check(&cluster.members[0].client());
    let list = cluster.reference_ctl(0).ok(&["member", "list"]);
    assert_eq!(list.lines().count(), 1, "{list}");
}

#[test]
fn learner_is_promoted_automatically() {
    let program = programs::subject_etcd();
    let mut cluster = Cluster::start_with(&program, 1, "members", &[("auto-promote", "true")]);
    cluster.grow(&program, "m2", &[], &["--learner"]);
    cluster.wait_log(0, "promoted a learner that has caught up");
    let list = cluster.reference_ctl(0).ok(&["member", "list"]);
    assert_eq!(list.lines().filter(|line| line.ends_with(", false")).count(), 2, "{list}");
}

#[test]
fn learner_is_added_updated_and_promoted() {
    let program = programs::subject_etcd();
    let mut cluster = Cluster::start_with(&program, 1, "members", &[]);
    let ctl = cluster.reference_ctl(0);
    let taken = format!("--peer-urls={}", cluster.members[0].peer_url);
    ctl.run(&["member", "add", "m2", &taken]).assert_fails("Peer URLs already exists");
    ctl.run(&["member", "promote", "abc"]).assert_fails("member not found");
    let id = cluster.grow(&program, "m2", &[], &["--learner"]);
    let third = ["member", "add", "m3", "--learner", "--peer-urls=http://127.0.0.1:1"];
    ctl.run(&third).assert_fails("too many learner members in cluster");

    let elsewhere = cluster.members[1].peer_url.replace("127.0.0.1", "localhost");
    ctl.ok(&["member", "update", &id, &format!("--peer-urls={elsewhere}")]);
    let list = ctl.ok(&["member", "list"]);
    assert!(list.contains(&elsewhere) && list.contains(", true"), "{list}");
    retry_until_ready(&ctl, &["member", "promote", &id]);
    ctl.run(&["member", "promote", &id]).assert_fails("can only promote a learner member");
    // As a voter, the member serves writes, which a learner rejects.
    retry_until_ready(&cluster.reference_ctl(1), &["put", "from", "the second"]);
    let list = ctl.ok(&["member", "list"]);
    assert!(list.contains(", started, m2, ") && !list.contains(", true"), "{list}");
}

#[test]
fn strict_reconfig_check_rejects_unsafe_changes() {
    const FEW: &str = "re-configuration failed due to not enough started members";
    for is_strict in [true, false] {
        let strict = ("strict-reconfig-check", if is_strict { "true" } else { "false" });
        let cluster = Cluster::start_with(&programs::subject_etcd(), 1, "members", &[strict]);
        let ctl = cluster.reference_ctl(0);
        let list = ctl.ok(&["member", "list"]);
        ctl.run(&["member", "remove", list.split(',').next().unwrap_or_default()])
            .assert_fails(FEW);
        ctl.ok(&["member", "add", "m2", "--peer-urls=http://127.0.0.1:1"]);
        let third =
            ["--command-timeout=1s", "member", "add", "m3", "--peer-urls=http://127.0.0.1:2"];
        // Without the check, the request waits for a quorum that cannot form.
        ctl.run(&third).assert_fails(if is_strict { FEW } else { "context deadline exceeded" });
    }
}

/// The member must exit rather than bootstrap a cluster of its own.
#[test]
fn member_that_was_not_added_cannot_join() {
    let program = programs::subject_etcd();
    let cluster = Cluster::start_with(&program, 1, "members", &[]);
    let mut member = Member::single_member(cluster.dir(), "m2");
    member.set("initial-cluster-state", "existing");
    let error = Server::start(&member.launch(&program, cluster.dir()));
    let error = error.expect_err("the member knows no peer");
    assert!(
        error.contains("could not retrieve cluster information from the given URLs"),
        "{error}"
    );
    let founder = &cluster.members[0].initial_cluster;
    member.initial_cluster = format!("{founder},{}", member.initial_cluster);
    let error = Server::start(&member.launch(&program, cluster.dir()));
    let error = error.expect_err("the cluster does not know the member");
    assert!(error.contains("member count is unequal"), "{error}");
}

/// After two of three members are lost, `--force-new-cluster` keeps the survivor's data, even if
/// etcd wrote it, and the cluster can grow again.
#[test]
fn force_new_cluster_keeps_data_and_can_grow() {
    for program in [programs::subject_etcd(), programs::reference_etcd()] {
        let mut cluster = Cluster::start(&program, 3, "alone");
        let ctl = cluster.reference_ctl(0);
        ctl.ok(&["put", "key", "value"]);
        let list = ctl.ok(&["member", "list"]);
        let id = list.lines().find(|line| line.contains(", m1,")).expect("the member");
        cluster.kill(0);
        (1..3).rev().for_each(|position| cluster.forget(position));

        let subject = programs::subject_etcd();
        cluster.members[0].set("force-new-cluster", "true");
        cluster.switch(0, &subject);
        assert!(cluster.log(0).contains("forcing restart member"));
        assert_eq!(ctl.ok(&["member", "list"]), format!("{id}\n"));
        assert_eq!(ctl.ok(&["get", "key", "--print-value-only"]), "value\n");
        ctl.ok(&["put", "key", "later"]);

        cluster.members[0].settings.clear();
        cluster.restart(0);
        cluster.grow(&subject, "m4", &[], &[]);
        assert_eq!(cluster.reference_ctl(1).ok(&["get", "key", "--print-value-only"]), "later\n");
    }
}

/// The cluster includes an etcd member, whose hashes must match quoin's.
#[test]
fn corruption_checks_pass_in_a_mixed_cluster() {
    let subject = programs::subject_etcd();
    let all = [subject.clone(), subject, programs::reference_etcd()];
    let mut cluster = Cluster::prepare_mixed(&all, "compare");
    for member in &mut cluster.members[..2] {
        member.set("corrupt-check-time", "1000000000");
        member.set("compact-hash-check-time", "1000000000");
        member.set("feature-gates", "CompactHashCheck=true,InitialCorruptCheck=true");
    }
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    let ctl = cluster.reference_ctl(0);
    for value in ["1", "2", "3"] {
        ctl.ok(&["put", "key", value]);
    }
    ctl.ok(&["compact", "3"]);
    let urls = cluster.endpoints();
    let leader = wait::until_ok("a quoin member leads", || {
        let leader = runtime().block_on(leader_known_to(&urls, 0)).ok_or("no leader")?;
        if leader != 2 {
            return Ok(leader);
        }
        // Only the quoin members have the checks enabled.
        cluster.reference_ctl(2).run(&["move-leader", &ctl.member_id("m1")]);
        Err("etcd leads")
    });
    let server = cluster.server(leader);
    for line in [
        "initial corruption checking passed; no corruption",
        r#""msg":"finished peer corruption check","number-of-peers-checked":2"#,
        "finished compaction hash check",
    ] {
        server.expect_log(line);
    }
    assert_eq!(ctl.ok(&["alarm", "list"]), "");
}

/// Only one member has `CompactHashCheck`: first etcd, then quoin. The others hash the compactions
/// of a large store for it, and stop when it drops the gate.
#[test]
fn members_hash_compactions_while_a_peer_checks_them() {
    const CHECKER: usize = 2;
    let (subject, reference) = (programs::subject_etcd(), programs::reference_etcd());
    let has_gates = programs::etcd_version(&reference).minor >= 6;
    let first = if has_gates { reference } else { subject.clone() };
    let mut cluster = Cluster::prepare_mixed(&[subject.clone(), subject.clone(), first], "checker");
    cluster.members[CHECKER].set("compact-hash-check-time", "1000000000");
    cluster.members[CHECKER].set("feature-gates", "CompactHashCheck=true");
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));

    let client = BlockingClient::new(&cluster.members[0].client_url);
    for key in 0..40 {
        wait::until_ok("a put", || client.put(&format!("key/{key}"), &vec![7; 500_000]));
    }

    // A member needs a round of polling to notice a change, so compact until both have.
    let compact_until = |cluster: &mut Cluster, is_hashed: bool| {
        wait::until_ok("both members have noticed the gate", || {
            let revision = client.put("key", b"value").map_err(|error| error.to_string())?;
            client.compact().map_err(|error| error.to_string())?;
            let end = format!(r#"scheduled compaction","compact-revision":{revision},"#);
            for position in 0..CHECKER {
                cluster.wait_log(position, &end);
                let log = cluster.log(position);
                let line = log.lines().find(|line| line.contains(&end)).expect("a logged end");
                if line.contains(r#""hash":"#) != is_hashed {
                    return Err(line.to_owned());
                }
            }
            Ok(revision)
        })
    };
    let check = |cluster: &mut Cluster| {
        let ctl = cluster.reference_ctl(0);
        wait::until("the checker leads", || {
            let leader = cluster.leader_blocking();
            cluster.reference_ctl(leader).run(&["move-leader", &ctl.member_id("m3")]);
            cluster.leader_blocking() == CHECKER
        });
        let revision = compact_until(cluster, true);
        let checked = format!(r#"cluster","number-of-peers-checked":2,"revision":{revision},"#);
        cluster.wait_log(CHECKER, &checked);
        assert_eq!(ctl.ok(&["alarm", "list"]), "");
    };

    check(&mut cluster);

    cluster.members[CHECKER].unset("feature-gates");
    cluster.switch(CHECKER, &subject);
    compact_until(&mut cluster, false);

    cluster.members[CHECKER].set("feature-gates", "CompactHashCheck=true");
    cluster.switch(CHECKER, &subject);
    check(&mut cluster);
}

/// A downgrade lowers the cluster version until it is canceled.
#[test]
fn downgrade_is_validated_enabled_and_canceled() {
    use DowngradeAction::{Cancel, Enable, Validate};
    const WRONG: &str = "etcdserver: wrong downgrade target version format";
    const INVALID: &str = "etcdserver: invalid downgrade target version";
    const AGAIN: &str = "etcdserver: cluster has a downgrade job in progress";
    let settings = [("downgrade-check-time", "1000000000")];
    let cluster = Cluster::start_with(&programs::subject_etcd(), 3, "downgrade", &settings);
    let urls = cluster.endpoints();
    let downgrade = |position: usize, action: DowngradeAction, version: &str| {
        let request = DowngradeRequest { action: action.into(), version: version.to_owned() };
        runtime().block_on(async {
            let mut member = rpc::maintenance(rpc::channel(&urls[position], PATIENCE));
            let reply = member.downgrade(request).await;
            reply.map(|it| it.into_inner().version).map_err(|it| it.message().to_owned())
        })
    };
    let status = |position: usize| {
        let status = cluster.members[position].client().status();
        let info = status.downgrade_info.expect("the status always has downgrade info");
        (status.storage_version, info.target_version)
    };
    let reaches = |position: usize, version: &str, target: &str| {
        let expected = (version.to_owned(), target.to_owned());
        wait::until_value(
            &format!("the versions are {expected:?}"),
            || status(position),
            |found| *found == expected,
        );
    };
    reaches(0, "3.7.0", "");
    assert_eq!(downgrade(0, Validate, "x"), Err(WRONG.to_owned()));
    assert_eq!(downgrade(0, Validate, "3.5"), Err(INVALID.to_owned()));
    assert_eq!(downgrade(0, Validate, "3.6"), Ok("3.7".to_owned()));
    assert_eq!(downgrade(1, Enable, "3.6.0"), Ok("3.7".to_owned()));
    // The cluster version may already be lowered, which makes the target invalid.
    assert!(downgrade(2, Enable, "3.6").is_err_and(|text| text == AGAIN || text == INVALID));
    for (position, member) in cluster.members.iter().enumerate() {
        reaches(position, "3.6.0", "3.6.0");
        let peer = &member.peer_url;
        assert_eq!(rpc::http_get(peer, "/downgrade/enabled"), (200, "true".to_owned()));
    }
    assert_eq!(downgrade(2, Cancel, ""), Ok("3.6".to_owned()));
    (0..3).for_each(|position| reaches(position, "3.7.0", ""));
    // Canceling when no downgrade is in progress succeeds silently.
    assert_eq!(downgrade(0, Cancel, ""), Ok("3.7".to_owned()));
}

/// Each implementation admits members of the other, and followers forward leader-only requests.
#[test]
fn etcd_and_quoin_members_join_each_other() {
    let (etcd, ours) = (programs::reference_etcd(), programs::subject_etcd());
    let mut pairs = vec![(&etcd, &ours)];
    // An older etcd cannot join a cluster that quoin bootstrapped.
    if programs::etcd_version(&etcd) >= programs::etcd_version(&ours) {
        pairs.push((&ours, &etcd));
    }
    for (first, second) in pairs {
        let mut cluster = Cluster::start_with(first, 1, "members", &[]);
        cluster.reference_ctl(0).ok(&["put", "key", "value"]);
        cluster.grow(second, "m2", &[], &[]);
        let id = cluster.grow(second, "m3", &[], &["--learner"]);
        let follower = 1 - cluster.leader_blocking();
        retry_until_ready(&cluster.reference_ctl(follower), &["member", "promote", &id]);
        for position in 0..3 {
            assert_eq!(cluster.reference_ctl(position).ok(&["get", "key"]), "key\nvalue\n");
        }
    }
}
