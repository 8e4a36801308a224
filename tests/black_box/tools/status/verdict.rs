//! `status`, `diagnose` and the console come to one verdict, and the advice works.

use std::path::PathBuf;

use quoin_tests::http::{Connection, Request};
use quoin_tests::ports::free_port;
use rustix::process::Signal;
use serde_json::json;

use super::*;

/// Returns the kinds of the findings that make the cluster unhealthy.
fn failures(findings: &Value) -> Vec<String> {
    let findings = findings.as_array().unwrap_or_else(|| panic!("no list: {findings}"));
    let failures = findings.iter().filter(|finding| finding["affects_health"] == true);
    failures.map(|finding| finding["kind"].as_str().expect("a kind").to_owned()).collect()
}

/// Waits until `diagnose` finds exactly the `expected` failures, and checks both exit codes.
/// Returns the report of `diagnose`.
#[track_caller]
fn check(ctl: &Etcdctl, expected: &[&str]) -> Value {
    wait::until_ok("the tools agree", || {
        let outcome = ctl.run(&["diagnose", "-w", "json"]);
        let report: Value = serde_json::from_str(&outcome.stdout).expect("a report");
        let status = status(ctl);
        let is_healthy = expected.is_empty();
        let agrees = status["healthy"] == is_healthy && (outcome.code == 0) == is_healthy;
        match agrees && failures(&report["findings"]) == expected {
            true => Ok(report),
            false => Err(format!("{status} {report}")),
        }
    })
}

/// Returns the failures that the console of the member at `url` shows.
fn console_failures(url: &str) -> Vec<String> {
    let post = |path: &str, body: Value| -> Value {
        let request = Request::new("POST", path).body("application/json", &body.to_string());
        let response = Connection::new(url).send(&request).expect("a response");
        serde_json::from_slice(&response.body).expect("JSON")
    };

    let assessed = post("/v3/quoin/assess", json!({}));
    let mut observation = assessed["states"].clone();
    observation["evidence"] = assessed["evidence"].clone();
    observation["polled_member"] = assessed["states"]["header"]["member_id"].clone();
    observation["metrics"] = quoin_tests::http::get(url, "/metrics").text().into();
    failures(&post("/console/diagnose", observation))
}

/// Freezes and kills members of a cluster whose first member is a quoin.
fn lose_members(programs: &[PathBuf], label: &str) {
    let mut cluster = Cluster::prepare_mixed(programs, label);
    cluster.members[0].set("enable-console", "true");
    cluster.start_all().unwrap();
    let url = cluster.members[0].client_url.clone();
    let ctl = cluster.ctl(0);
    let check_all = |expected: &[&str]| {
        check(&ctl, expected);
        wait::until_value("the console agrees", || console_failures(&url), |it| it == expected);
    };
    check_all(&[]);

    cluster.server(2).signal(Signal::STOP);
    check_all(&["member-down", "no-redundancy"]);
    cluster.kill(2);
    cluster.kill(1);
    check_all(&["member-down", "member-down", "quorum-lost"]);
}

#[test]
fn tools_agree_on_lost_members() {
    lose_members(&vec![programs::subject_etcd(); 3], "verdict");
}

#[test]
fn tools_agree_on_a_mixed_cluster() {
    let mixed = [programs::subject_etcd(), programs::reference_etcd(), programs::reference_etcd()];
    lose_members(&mixed, "verdict-mixed");
}

#[test]
fn member_that_only_this_host_cannot_reach_is_advice() {
    let mut cluster = Cluster::prepare(&programs::subject_etcd(), 3, "verdict-hidden");
    cluster.members[2].set("advertise-client-urls", &format!("http://127.0.0.1:{}", free_port()));
    cluster.start_all().unwrap();

    let report = check(&cluster.ctl(0), &[]);
    assert_eq!(report["findings"][0]["kind"], "member-unreachable", "{report}");
    assert_eq!(check(&cluster.ctl_all(), &[])["findings"], json!([]));
}

#[test]
fn learner_with_passwords_raises_no_failure() {
    for program in
        [programs::subject_etcd(), programs::reference_etcd(), programs::reference_v2_etcd()]
    {
        let settings = [("bcrypt-cost", "4")];
        let mut cluster = Cluster::start_with(&program, 1, "verdict-learner", &settings);
        cluster.grow(&program, "m2", &settings, &["--learner"]);
        cluster.ctl(0).enable_auth("secret");

        let report = check(&cluster.ctl_all().env("ETCDCTL_USER", "root:secret"), &[]);
        assert_eq!(report["findings"][0]["kind"], "learner-ready", "{report}");
    }
}

/// By default, a cluster accepts one learner at a time.
#[test]
fn advice_after_a_recovery_adds_one_learner_at_a_time() {
    let etcd = programs::subject_etcd();
    let mut cluster = Cluster::start(&etcd, 3, "verdict-recovered");
    (0..3).for_each(|position| cluster.kill(position));
    let data_dir = format!("--data-dir={}", cluster.members[0].data_dir.display());
    Etcdctl::bare(&programs::subject_etcdutl()).ok(&["recover", "--yes", &data_dir]);
    cluster.restart(0);

    let ctl = cluster.ctl(0);
    let additions = || {
        let report = check(&ctl, &[]);
        assert!(report.to_string().contains("one-voter"), "{report}");
        let findings = report["findings"].as_array().expect("a list").iter();
        let steps = findings.flat_map(|finding| finding["fix"].as_array().expect("a list"));
        steps.filter(|step| step["command"].to_string().contains("member add")).count()
    };
    assert_eq!(additions(), 1);

    cluster.grow(&etcd, "new", &[], &["--learner"]);
    assert_eq!(additions(), 0);
    ctl.until_ok(&["member", "promote", "new"]);
    assert!(!check(&ctl, &[]).to_string().contains("one-voter"));
}
