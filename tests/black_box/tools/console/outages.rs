//! The console while members fail, restart and are restored.

use quoin_tests::cluster::Cluster;
use quoin_tests::programs;

use super::director::direct;
use super::{CHEAP_PASSWORDS, ENABLED, PATIENT, Tool, WRITABLE, flow, member_flow};

#[test]
fn watch_shows_each_event_once_or_announces_the_gap() {
    let etcd = programs::subject_etcd();
    let mut cluster = Cluster::start_with(&etcd, 1, "console-watch", &[ENABLED]);
    direct(&mut member_flow("watch.js", &cluster), &mut cluster);
}

#[test]
fn watch_survives_a_failover() {
    let etcd = programs::subject_etcd();
    let mut cluster = Cluster::start_with(&etcd, 3, "console-failover", &[PATIENT]);
    let urls = cluster.endpoints();
    let tool = Tool::start(cluster.dir(), &["--endpoints", &urls.join(",")]);
    direct(&mut flow("failover.js", &tool.link, &urls[0]), &mut cluster);
}

#[test]
fn signed_in_page_recovers_from_restarts_and_an_outage() {
    let settings = [ENABLED, WRITABLE, PATIENT, CHEAP_PASSWORDS];
    let etcd = programs::subject_etcd();
    let mut cluster = Cluster::start_with(&etcd, 3, "console-restarts", &settings);
    direct(&mut member_flow("restarts.js", &cluster), &mut cluster);
}
