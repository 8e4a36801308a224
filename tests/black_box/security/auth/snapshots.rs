//! A snapshot is authorized against the state that it holds.

use quoin_api::etcdserverpb::SnapshotRequest;
use quoin_tests::cluster::Cluster;
use quoin_tests::load::runtime;
use quoin_tests::programs::subject_etcd;
use quoin_tests::rng::Rng;
use quoin_tests::server::Server;
use quoin_tests::{metrics, rpc, wait};

/// The number of snapshots that a member sends at once.
const TRANSFERS_MAX: usize = 16;
/// More than the client's flow control window of a connection.
const STORED_MIB: usize = 8;

#[test]
fn waiting_snapshot_fails_once_its_caller_has_lost_the_right() {
    let (cluster, url) = Cluster::alone(&subject_etcd(), "auth-snapshot", &[("bcrypt-cost", "4")]);
    let client = cluster.members[0].client();
    for key in 0..STORED_MIB {
        client.put(&key.to_string(), &Rng::new(1).bytes(1 << 20)).unwrap();
    }

    let runtime = runtime();
    let open = async || rpc::maintenance(rpc::streams(&url)).snapshot(SnapshotRequest {}).await;
    let unread = Vec::from_iter((0..TRANSFERS_MAX).map(|_| runtime.block_on(open()).unwrap()));

    let file = cluster.dir().join("db");
    let launch = cluster.ctl(0).launch(cluster.dir(), "snapshot");
    let mut saving = Server::spawn(&launch.args(&["save", &file.display().to_string()]));
    wait::until("the request has arrived", || {
        let labels = [("grpc_method", "Snapshot")];
        metrics::page(&url).value("grpc_server_started_total", &labels) > TRANSFERS_MAX as f64
    });

    cluster.ctl(0).enable_auth("secret");
    // The runtime owns the connections.
    drop((unread, runtime));
    assert!(!saving.wait_exit(wait::DEADLINE).unwrap().success());
    assert!(saving.log_text().contains("user name is empty"), "{}", saving.log_text());
    assert!(!file.exists());
}
