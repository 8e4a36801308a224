//! Stalls the disk of one node for 2 s in every 10 s, while each API server uses only its local
//! member. That node also runs the controller manager and the scheduler, and its member leads at
//! first.
//!
//! There are 4 stalls, or 60 with `SLOW_TESTS=1`. The test also runs with `QUOIN_ETCD` set to etcd.

use std::path::Path;
use std::time::{Duration, Instant};

use quoin_tests::background::Background;
use quoin_tests::http::{Connection, Request};
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::links::address;
use quoin_tests::ports::free_port;
use quoin_tests::server::Server;
use quoin_tests::{metrics, programs, wait};
use serde_json::{Value, json};

use super::{EtcdServers, Node, list, on_nodes};

const STALL: Duration = Duration::from_secs(2);
const BETWEEN_STALLS: Duration = Duration::from_secs(8);
/// The time from one request of a client to its next.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// A component that holds a lease of its own name, and exits if it cannot renew that in time.
struct Controller<'a> {
    name: &'static str,
    node: &'a Node<'a>,
    process: Server,
    lease_losses: usize,
}

/// The requests of one client.
#[derive(Default)]
struct Requests {
    latencies: Vec<Duration>,
    failures: Vec<String>,
}

#[test]
fn no_request_fails_and_no_lease_is_lost_while_one_disk_stalls() {
    on_nodes(EtcdServers::Local, stall_first_disk);
}

fn stall_first_disk(nodes: &[Node<'_>]) {
    let members = start_on_each(nodes, "etcd");
    let _api_servers = start_api_servers(nodes);
    let slow = &nodes[0];
    let mut controllers =
        ["kube-controller-manager", "kube-scheduler"].map(|name| Controller::start(slow, name));
    controllers.iter().for_each(Controller::wait_for_renewal);
    let proxies: Vec<(Server, String)> = nodes.iter().map(start_proxy).collect();
    slow.etcdctl().until_ok(&["move-leader", &slow.etcdctl().member_id(&slow.name)]);

    let start = |(node, (_, url)): (&Node<'_>, &(Server, String))| start_client(&node.name, url);
    let clients: Vec<Background<Requests>> = nodes.iter().zip(&proxies).map(start).collect();
    let stalls = if programs::slow_tests() { 60 } else { 4 };
    for _ in 0..stalls {
        let disk = HungDisk::hang(members[0].pid());
        std::thread::sleep(STALL);
        drop(disk);
        std::thread::sleep(BETWEEN_STALLS);
        controllers.iter_mut().for_each(Controller::restart_if_exited);
    }
    let mut requests: Vec<Requests> = clients.into_iter().map(Background::stop).collect();

    let stalled_syncs = stalled_syncs(slow);
    println!("{}: {stalls} stalls, {stalled_syncs} WAL syncs of over a second", slow.name);
    nodes.iter().zip(&mut requests).for_each(|(node, requests)| requests.print(&node.name));
    controllers.iter().for_each(|it| println!("{}: {} lease losses", it.name, it.lease_losses));

    assert!(stalled_syncs > 0.0, "the stalls had no effect");
    requests.iter().for_each(|it| assert_eq!(it.failures, [""; 0]));
    for controller in &mut controllers {
        // The last stall may have cost a lease whose holder has not exited yet.
        controller.wait_for_renewal();
        controller.restart_if_exited();
        assert_eq!(controller.lease_losses, 0, "{}", controller.name);
    }
}

fn start_on_each(nodes: &[Node<'_>], pod: &str) -> Vec<Server> {
    nodes.iter().map(|node| node.start(&node.container(pod))).collect()
}

fn start_api_servers(nodes: &[Node<'_>]) -> Vec<Server> {
    for node in nodes {
        node.wait_for_probes(&node.container("etcd"));
        let api_server = node.container("kube-apiserver");
        let is_local = |flag: &Value| flag == "--etcd-servers=https://127.0.0.1:2379";
        assert!(list(&api_server["command"]).any(is_local), "{api_server}");
    }

    let api_servers = start_on_each(nodes, "kube-apiserver");
    for (position, node) in nodes.iter().enumerate() {
        let config = std::fs::read_to_string(node.file("super-admin.conf")).expect("a kubeconfig");
        assert!(config.contains(&format!("server: https://{}:6443", address(position))));
        node.kubectl().until_ok(&["get", "--raw", "/readyz"]);
    }
    api_servers
}

/// Starts a proxy to the node's API server, and returns it with its URL. Unlike kubectl's other
/// commands, it repeats no failed request.
fn start_proxy(node: &Node<'_>) -> (Server, String) {
    let port = free_port();
    let launch = node.kubectl().launch(&node.dir, "proxy").args(&[&format!("--port={port}")]);
    let mut proxy = Server::spawn(&launch);
    proxy.expect_log("Starting to serve");
    (proxy, format!("http://127.0.0.1:{port}"))
}

/// Creates, updates and gets one ConfigMap after another, on a fixed schedule.
fn start_client(prefix: &str, url: &str) -> Background<Requests> {
    let prefix = prefix.to_owned();
    let mut connection = Connection::new(url);
    Background::spawn(move |running| {
        let mut requests = Requests::default();
        let mut due = Instant::now();
        for number in (0..).take_while(|_| running.is_on()) {
            let name = format!("{prefix}-{number}");
            let path = format!("{CONFIG_MAPS}/{name}");
            let write = |method: &str, path: &str, state: &str| {
                let map = json!({"metadata": {"name": name}, "data": {"state": state}});
                Request::new(method, path).body("application/json", &map.to_string())
            };
            let steps = [
                (write("POST", CONFIG_MAPS, "created"), "created"),
                (write("PUT", &path, "updated"), "updated"),
                (Request::new("GET", &path), "updated"),
            ];

            for (request, state) in steps {
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                let outcome = send(&mut connection, request, state);
                // Measuring from the schedule also counts the requests that a slow one holds up.
                requests.latencies.push(due.elapsed());
                due += REQUEST_INTERVAL;

                if let Err(failure) = outcome {
                    requests.failures.push(failure);
                    // The later steps depend on this one, and would count the failure again.
                    break;
                }
            }
        }
        requests
    })
}

/// Sends a request whose response must be a ConfigMap in `state`.
fn send(connection: &mut Connection, request: Request, state: &str) -> Result<(), String> {
    // The proxy rejects other host names.
    let response = connection.send(&request.header("Host", "localhost"))?;
    let map: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    if map["data"]["state"] == state {
        return Ok(());
    }
    Err(format!("expected {state}: {} {}", response.head.status, response.text()))
}

/// Returns how many WAL syncs of the node's member took more than about a second.
fn stalled_syncs(node: &Node<'_>) -> f64 {
    let outcome = node.run(Path::new("curl"), &["--fail", "http://127.0.0.1:2381/metrics"]);
    let page = metrics::parse(&outcome.success().stdout).expect("a metrics page");
    let up_to = |bound| page.value("etcd_disk_wal_fsync_duration_seconds_bucket", &[("le", bound)]);
    up_to("+Inf") - up_to("1.024")
}

impl<'a> Controller<'a> {
    fn start(node: &'a Node<'a>, name: &'static str) -> Self {
        Self { name, node, process: node.start(&node.container(name)), lease_losses: 0 }
    }

    /// Acts as the kubelet, so that a run counts every loss.
    fn restart_if_exited(&mut self) {
        if self.process.try_exit().is_some() {
            println!("{}", self.process.log_tail());
            self.lease_losses += 1;
            self.process = self.node.start(&self.node.container(self.name));
        }
    }

    fn wait_for_renewal(&self) {
        let output = "--output=jsonpath={.spec.renewTime}";
        let args = ["get", "lease", self.name, "--namespace=kube-system", output];
        let renewed_at = || self.node.kubectl().until_ok(&args);
        let before = renewed_at();
        wait::until(&format!("{} renews its lease", self.name), || renewed_at() != before);
    }
}

impl Requests {
    fn print(&mut self, node: &str) {
        self.latencies.sort_unstable();
        let count = self.latencies.len();
        let [median, p99, max] = [50, 99, 100].map(|it| self.latencies[(count - 1) * it / 100]);
        println!(
            "{node}: {count} requests, {} failures, median {median:.1?}, p99 {p99:.1?}, \
             max {max:.1?}",
            self.failures.len()
        );
    }
}
