//! Changes through the console, also when the page is out of date or a response is lost.

use quoin_tests::cluster::Cluster;
use quoin_tests::programs;

use super::{CHEAP_PASSWORDS, ENABLED, Tool, WRITABLE, flow, member_flow, pass};

fn writable_member(label: &str) -> Cluster {
    Cluster::start_with(&programs::subject_etcd(), 1, label, &[ENABLED, WRITABLE, CHEAP_PASSWORDS])
}

#[test]
fn history_spans_compactions_and_deletions() {
    let cluster = writable_member("console-history");
    pass(&mut member_flow("history.js", &cluster));
}

#[test]
fn history_of_etcd_spans_compactions_and_deletions() {
    let settings = [("enable-grpc-gateway", "true")];
    let etcd = programs::reference_etcd();
    let cluster = Cluster::start_with(&etcd, 1, "console-etcd-history", &settings);
    let url = &cluster.endpoints()[0];
    let tool = Tool::start(cluster.dir(), &["--endpoints", url, "--writable"]);
    pass(&mut flow("history.js", &tool.link, url));
}

#[test]
fn changes_survive_races_and_lost_responses() {
    let cluster = writable_member("console-changes");
    pass(member_flow("changes.js", &cluster).env("ETCDCTL", programs::subject_etcdctl()));
}

#[test]
fn leases_are_revoked_with_the_shown_keys() {
    let cluster = writable_member("console-leases");
    pass(&mut member_flow("leases.js", &cluster));
}

#[test]
fn similar_names_are_told_apart() {
    let cluster = writable_member("console-names");
    pass(&mut member_flow("names.js", &cluster));
}

#[test]
fn absent_protection_is_named() {
    let cluster = writable_member("console-protection");
    let url = &cluster.endpoints()[0];
    let tool = Tool::start(cluster.dir(), &["--endpoints", url, "--writable"]);
    pass(&mut flow("protection.js", &tool.link, url));
}

#[test]
fn password_of_a_user_without_one_is_not_reported_as_changed() {
    for (_, etcd) in programs::both() {
        let settings = [("enable-grpc-gateway", "true"), CHEAP_PASSWORDS];
        let cluster = Cluster::start_with(&etcd, 1, "console-password", &settings);
        let url = &cluster.endpoints()[0];
        let tool = Tool::start(cluster.dir(), &["--endpoints", url, "--writable"]);
        pass(&mut flow("password.js", &tool.link, url));
    }
}
