//! A trial reports the obstacles to a migration.

use quoin_api::etcdserverpb::RangeRequest;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_tests::blocking::{get_request, put_request, txn_of};
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::server::Server;
use quoin_tests::{http, programs};
use serde_json::json;

use super::{RunningTrial, command, pid_flag};

#[test]
fn reports_a_variable_old_permissions_and_a_diverged_member() {
    let mut cluster = Cluster::prepare(&programs::reference_v2_etcd(), 2, "trial-preflight");
    cluster.uses_flags = true;
    cluster.set_all(&[("enable-v2", "true"), ("bcrypt-cost", "4")]);
    // etcd ignores this variable.
    cluster.members[0].env.push(("ETCD_BACKUP_RETENTION", "5".to_owned()));
    cluster.start_all().unwrap();

    let v2 = Etcdctl::new(&programs::reference_v2_etcdctl(), &cluster.endpoints());
    v2.env("ETCDCTL_API", "2").ok(&["set", "/old", "1"]);
    // In etcd 3.4, the member that receives this transaction rejects it, and the other applies it.
    let future = RangeRequest { revision: 1000, ..get_request("a") };
    let txn = txn_of([Request::RequestPut(put_request("a", "1")), Request::RequestRange(future)]);
    cluster.members[0].client().txn(txn).unwrap_err();
    let ctl = cluster.members[0].ctl();
    ctl.ok_lines(&["put b 1", "user add alice:secret"]);
    let lease = ctl.ok(&["lease", "grant", "900"]);
    ctl.ok(&["put", "registered", "1", "--lease", lease.split(' ').nth(1).unwrap()]);
    ctl.enable_auth("secret");
    std::fs::write(cluster.dir().join("password"), "secret").unwrap();

    let pid = pid_flag(&mut cluster);
    let anonymous = command(cluster.dir(), &[pid.as_str()]);
    Server::spawn(&anonymous).expect_failure(&["is empty; pass --user and --password-file"]);

    let flags = [pid.as_str(), "--duration=1ms", "--user=root", "--password-file=password"];
    let log = Server::spawn(&command(cluster.dir(), &flags)).expect_failure(&[
        "error    configuration   ETCD_BACKUP_RETENTION",
        "has diverged from this member: key \"a\"",
        "error    authentication  a user can make members diverge",
        "error    authentication  quoin renews a lease only for a user who may write its keys",
        "upgrade etcd to 3.4.44 first",
        "requires one for LeaseGrant, LeaseRevoke, LeaseTimeToLive, LeaseLeases, MemberList",
        "ok       limits",
        "ok       disk",
        "Differences\n  none",
        "FAILED: fix the preflight's errors before you migrate",
    ]);
    println!("{log}");
}

#[test]
fn suggests_no_setting_that_stops_the_running_etcd() {
    let mut cluster = Cluster::prepare(&programs::etcd_3_5(), 1, "trial-advice");
    cluster.uses_flags = true;
    cluster.set_all(&[("experimental-initial-corrupt-check", "true")]);
    cluster.start_all().unwrap();

    let (code, verdict) = RunningTrial::beside(&mut cluster).stop();
    let preflight = verdict["preflight"].to_string();
    assert_eq!(code, 0, "{verdict}");
    assert!(!preflight.contains("obsolete"), "{preflight}");
}

#[test]
fn a_leftover_forced_start_fails_only_with_other_members() {
    let etcd = programs::reference_etcd();
    let mut cluster = Cluster::start(&etcd, 1, "trial-forced");
    cluster.stop(0);
    cluster.members[0].set("force-new-cluster", "true");
    cluster.restart(0);
    let (code, verdict) = RunningTrial::beside(&mut cluster).stop();
    assert_eq!(code, 0, "{verdict}");

    cluster.grow(&etcd, "m2", &[], &[]);
    let (code, verdict) = RunningTrial::beside(&mut cluster).stop();
    assert_eq!(code, 1, "{verdict}");
    assert!(verdict["preflight"].to_string().contains("force-new-cluster is set"), "{verdict}");
}

/// quoin defers a second learner until it starts, which is no difference.
#[test]
fn reports_members_that_have_never_started() {
    let settings = [("max-learners", "2"), ("strict-reconfig-check", "false")];
    let mut cluster = Cluster::start_with(&programs::reference_etcd(), 2, "trial-new", &settings);
    let trial = RunningTrial::beside(&mut cluster);
    for (name, flags) in [("a", " --learner"), ("b", " --learner"), ("c", "")] {
        let add = format!("member add {name} --peer-urls=unix://{name}:1{flags}");
        cluster.ctl(0).line(&add).success();
    }

    let (code, verdict) = trial.stop();
    assert_eq!((code, &verdict["differences"]), (1, &json!([])), "{verdict}");
    assert_eq!(verdict["compared"]["members"], 5);
    assert!(verdict["preflight"].to_string().contains("has never started"), "{verdict}");
}

/// None of these predicts the migration.
#[test]
fn names_the_remedy_if_it_cannot_start() {
    let etcd = programs::reference_etcd();
    let mut cluster = Cluster::start_with(&etcd, 1, "trial-remedy", &[("bcrypt-cost", "4")]);
    cluster.grow(&etcd, "m2", &[], &["--learner"]);
    let dir = cluster.dir().to_owned();
    let expect = |flags: &[&str], remedy: &str| {
        let launch = command(&dir, flags).args(&["-w", "json"]);
        let (code, verdict) = RunningTrial(Server::spawn(&launch)).verdict();
        assert!(code == 2 && verdict["error"].to_string().contains(remedy), "{verdict}");
    };
    expect(&["--config-file=m2.yaml"], "run the trial on a voter");

    let member = &cluster.members[0];
    let unmounted = member.with(&[("data-dir", "/no/such/volume")]);
    let url = member.client_url.replace("http:", "https:");
    let files = "{cert-file: /no/such.pem, key-file: /no/such.key}";
    let secure = member.with(&[("listen-client-urls", &url), ("client-transport-security", files)]);
    std::fs::write(dir.join("unmounted.yaml"), unmounted.yaml()).unwrap();
    std::fs::write(dir.join("secure.yaml"), secure.yaml()).unwrap();
    for file in ["unmounted.yaml", "secure.yaml", "missing.yaml"] {
        expect(&["--config-file", file], "in a container with the same mounts");
    }

    member.ctl().ok(&["user", "add", "alice:secret"]);
    member.ctl().enable_auth("secret");
    std::fs::write(dir.join("password"), "secret").unwrap();
    expect(&["--config-file=m1.yaml"], "pass --user");
    expect(&["--config-file=m1.yaml", "--user=alice", "--password-file=password"], "the root role");
}

#[test]
fn the_last_line_names_a_member_that_was_not_compared() {
    let mut cluster = Cluster::start(&programs::reference_etcd(), 3, "trial-down");
    // An alarm is part of the state, and all members have this one.
    let alarm = r#"{"action":"ACTIVATE","memberID":"7","alarm":"NOSPACE"}"#;
    let url = &cluster.members[0].client_url;
    let request = http::Request::new("POST", "/v3/maintenance/alarm").header("Host", "etcd");
    http::Connection::new(url).send(&request.body("application/json", alarm)).unwrap();
    assert!(cluster.ctl(0).ok(&["alarm", "list"]).contains("NOSPACE"));
    cluster.stop(2);

    let pid = pid_flag(&mut cluster);
    let mut trial = Server::spawn(&command(cluster.dir(), &[&pid, "--duration=1ms"]));
    trial.expect_log("PASSED: no difference was found, but m3 was not compared");
    assert!(trial.log_text().contains("m2 agrees with this member"), "{}", trial.log_text());
}
