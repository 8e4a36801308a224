//! Checks what connected clientv3 clients see while links between the members are broken.

use quoin_tests::cluster::Cluster;
use quoin_tests::go_client::GoClient;
use quoin_tests::links::{self, isolated};
use quoin_tests::metrics::page;
use quoin_tests::programs::subject_etcd;
use quoin_tests::wait;

const STRANDED: &str = "this member is out of touch with its cluster";

/// Returns a cluster, and the positions of its leader and its two followers.
fn start(label: &str) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::prepare(&subject_etcd(), 3, label);
    links::connect(&mut cluster.members);
    cluster.start_all().unwrap();
    let leader = cluster.leader_blocking();
    (cluster, [0, 1, 2].map(|offset| (leader + offset) % 3))
}

/// Starts a client whose streams are on the first of `members`, and compacts the revision at which
/// its watches start.
fn connect(cluster: &Cluster, members: &[usize]) -> GoClient {
    let urls: Vec<_> = members.iter().map(|at| cluster.members[*at].client_url.clone()).collect();
    let mut client = GoClient::start("network", &urls);
    assert_eq!(client.run("requests"), "ok\n");

    let ctl = cluster.ctl(members[0]);
    let put: serde_json::Value =
        serde_json::from_str(&ctl.ok(&["put", "busy/before", "v", "-w", "json"])).unwrap();
    ctl.ok(&["compact", &put["header"]["revision"].to_string()]);
    assert_eq!(client.run("busy"), "busy/before\n");
    client
}

fn set_link(change: fn(usize, usize), one: usize, other: usize) {
    change(one, other);
    change(other, one);
}

/// Writes through member `at`, and asserts that both watches get that event and no earlier one.
fn assert_watches_work(cluster: &Cluster, at: usize, client: &mut GoClient) {
    for prefix in ["busy", "quiet"] {
        cluster.ctl(at).ok(&["put", &format!("{prefix}/after"), "v", "--command-timeout=30s"]);
        assert_eq!(client.run(prefix), format!("{prefix}/after\n"));
    }
}

#[test]
fn broken_link_moves_the_leader_and_is_diagnosed() {
    isolated(|| {
        let (cluster, [leader, follower, third]) = start("broken-link");
        let mut client = connect(&cluster, &[follower]);
        set_link(links::cut, leader, follower);

        assert_eq!(client.run("requests"), "ok\n");
        assert_watches_work(&cluster, leader, &mut client);
        assert_eq!(client.run("renewal"), "ok\n");
        assert_eq!(cluster.leader_blocking(), third, "{}", cluster.logs());

        let [one, other] = [leader, follower].map(|at| format!("m{}", at + 1));
        let diagnose = || cluster.ctl_all().run(&["diagnose"]).stdout;
        let names_link = |report: &String| {
            let mut links = report.lines().filter(|line| line.contains("have no connection"));
            links.any(|line| line.contains(&one) && line.contains(&other))
        };
        let report = wait::until_value("the link is named", diagnose, names_link);
        assert!(!report.contains("--election-timeout"), "{report}");
    });
}

#[test]
fn client_leaves_a_member_that_is_cut_off() {
    isolated(|| {
        let (cluster, [leader, follower, third]) = start("cut-off");
        let mut client = connect(&cluster, &[follower, leader, third]);
        set_link(links::cut, follower, leader);
        set_link(links::cut, follower, third);
        wait::until("the member is stranded", || cluster.log(follower).contains(STRANDED));

        assert_eq!(client.run("renewal"), "ok\n");
        assert_eq!(client.run("requests"), "ok\n");
        assert_watches_work(&cluster, leader, &mut client);
        let read = ["get", "busy/before", "--consistency=s", "--print-value-only"];
        assert_eq!(cluster.ctl(follower).ok(&read), "v\n");
    });
}

/// The member closes the streams and returns the requests, but the client can only come back.
#[test]
fn client_with_one_endpoint_loses_nothing_without_a_quorum() {
    isolated(|| {
        let (mut cluster, [leader, follower, third]) = start("one-endpoint");
        let mut client = connect(&cluster, &[follower]);
        let signal = |cluster: &mut Cluster, signal| {
            [leader, third].into_iter().for_each(|at| cluster.server(at).signal(signal));
        };
        signal(&mut cluster, rustix::process::Signal::STOP);
        wait::until("the member is stranded", || cluster.log(follower).contains(STRANDED));

        let url = cluster.members[follower].client_url.clone();
        let started = |service, method| {
            let labels = [("grpc_service", service), ("grpc_method", method)];
            page(&url).value("grpc_server_started_total", &labels)
        };
        let puts = || started("etcdserverpb.KV", "Put");
        let earlier_puts = puts();
        let response = client.run_with("requests", || {
            wait::until("the put returns", || puts() >= earlier_puts + 2.0);
            wait::until("the watches return", || started("etcdserverpb.Watch", "Watch") >= 3.0);
            signal(&mut cluster, rustix::process::Signal::CONT);
        });

        assert_eq!(response, "ok\n");
        assert_watches_work(&cluster, follower, &mut client);
        assert_eq!(client.run("renewal"), "ok\n");
    });
}
