//! Checks quoin's alerts and dashboard (`contrib/monitoring`) with `promtool`, and with a real
//! Prometheus that scrapes a cluster. See `alerts.rs` for the alerts of etcd's mixin.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::install::succeed;
use quoin_tests::ports::free_port;
use quoin_tests::programs::{subject_etcd, subject_etcdctl, subject_etcdutl};
use quoin_tests::prometheus::Prometheus;
use quoin_tests::server::{Launch, Server};
use quoin_tests::temp_dir::TempDir;
use serde_json::Value;

const ALERTS: &str = include_str!("../../../contrib/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../../contrib/monitoring/dashboard.json");
/// The metrics that have a series only with backups, or for a withdrawn member.
const OPTIONAL_METRICS: [&str; 2] = ["quoin_backup_", "quoin_member_withdrawn"];
const PORT_ATTEMPTS: usize = 10;

/// Returns the PromQL expression of each alert, by alert name.
fn alerts() -> BTreeMap<&'static str, &'static str> {
    let values =
        |key: &'static str| ALERTS.lines().filter_map(move |it| it.trim().strip_prefix(key));
    values("- alert: ").zip(values("expr: ")).collect()
}

/// Returns the dashboard's panel queries, with Grafana's variables substituted.
fn queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(DASHBOARD).expect("the dashboard is JSON");
    let panels = dashboard["panels"].as_array().expect("the dashboard has panels");
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().expect("targets"));
    let queries = targets.map(|target| target["expr"].as_str().expect("a query"));
    queries.map(|query| query.replace("$job", "etcd").replace("$__rate_interval", "1m")).collect()
}

#[test]
fn each_rule_fires_for_its_series() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../contrib/monitoring/alerts.test.yml");
    succeed(Command::new("promtool").args(["test", "rules"]).arg(&file));
    let cases = std::fs::read_to_string(file).unwrap();
    for name in alerts().keys() {
        assert!(cases.contains(&format!("\"{name}\"")), "{name} has no test");
    }
}

#[test]
fn members_export_the_metrics_of_alerts_and_panels() {
    let settings =
        [("quota-backend-bytes", "1000000"), ("client-transport-security", "{auto-tls: true}")];
    let mut cluster = Cluster::start_with(&subject_etcd(), 2, "monitoring", &settings);
    let prometheus = Prometheus::start(cluster.dir(), &cluster.endpoints());
    let alerts = alerts();
    let words = alerts.values().flat_map(|it| it.split(|c: char| c != '_' && !c.is_alphanumeric()));
    let metrics = words.filter(|word| word.starts_with("quoin_") || word.starts_with("etcd_"));
    prometheus.wait_for("both members", "count(quoin_build_info) == 2");
    for query in metrics.map(str::to_owned).chain(queries()) {
        if OPTIONAL_METRICS.iter().any(|name| query.contains(name)) {
            assert!(prometheus.query(&query).is_empty(), "{query}");
        } else {
            prometheus.wait_for("query", &query);
        }
    }
    for (name, expression) in &alerts {
        prometheus.wait_for(&format!("no {name}"), &format!("absent({expression})"));
    }

    let fires = |name| prometheus.wait_for(name, alerts[name]);
    let ctl = Etcdctl::new(&subject_etcdctl(), &cluster.endpoints());
    ctl.run_with_input(&["put", "k"], &"v".repeat(900_000));
    fires("QuoinQuotaNearlyFull");
    ctl.run_with_input(&["put", "k"], &"v".repeat(900_000));
    fires("QuoinAlarmRaised");
    cluster.kill(1);
    fires("QuoinMemberDown");
    fires("QuoinNoLeader");
}

#[test]
fn job_of_the_guide_scrapes_a_generated_member() {
    let dir = TempDir::new("scrape");
    let path = |name: &str| dir.join(name).display().to_string();
    let etcdutl = Etcdctl::bare(&subject_etcdutl());
    // The member takes the port after its peer port for metrics.
    let mut triples = (0..PORT_ATTEMPTS).map(|_| [free_port(), free_port(), free_port()]);
    let ports = triples.find(|[_, peer, metrics]| peer + 1 == *metrics);
    let [client_port, peer_port, metrics_port] = ports.expect("two adjacent ports are free");
    let member = format!("--member=m1=127.0.0.1:{client_port}:{peer_port}");
    etcdutl.ok(&["cluster", "init", &path("prod"), &member]);
    let [ca, output] = [path("prod/ca"), path("certificate")];
    etcdutl.ok(&["tls", "issue", "client", "prometheus", "--ca", &ca, "--output-dir", &output]);
    let launch = Launch::new(&subject_etcd(), &dir.join("prod/m1"), "m1");
    let _member = Server::spawn(&launch.args(&["--config-file", "etcd.yaml"]));

    let guide = include_str!("../../../docs/guides/production.md");
    let (_, rest) = guide.split_once("```yaml\n").expect("the guide has a job");
    let (job, _) = rest.split_once("      - targets:").expect("the job has targets");
    let config = format!(
        "global: {{scrape_interval: 1s}}\n{}      - targets: ['127.0.0.1:{metrics_port}']\n",
        job.replace("/etc/prometheus/etcd", &output),
    );
    let prometheus = Prometheus::with_config(dir.path(), &config);
    assert_eq!(prometheus.wait_for("the member", "etcd_server_has_leader{job='etcd'} == 1"), [1.0]);
}
