//! The limits on clients that etcd does not have can be configured.

use std::time::Duration;

use quoin_tests::cluster::Cluster;
use quoin_tests::http::{Connection, Request};
use quoin_tests::watch::{WatchStream, watch_request};
use quoin_tests::{load, metrics, programs, rpc, wait};

fn start(flag: &'static str, limit: &str) -> (Cluster, String) {
    Cluster::alone(&programs::subject_etcd(), "limit", &[(flag, limit)])
}

#[test]
fn connection_limit_is_configurable() {
    let (_cluster, url) = start("max-client-connections", "3");
    let connect = || {
        let mut connection = Connection::new(&url);
        connection.send(&Request::new("GET", "/version")).map(|_| connection)
    };

    let _open = [(); 3].map(|()| wait::until_ok("a free connection", connect));
    assert!(connect().is_err());
}

#[test]
fn rpc_limit_is_configurable() {
    let (_cluster, url) = start("max-client-rpcs", "2");
    load::runtime().block_on(async {
        let open = || WatchStream::open(rpc::streams(&url), watch_request("k"));
        let _open = [open().await.expect("a stream"), open().await.expect("a stream")];
        assert!(open().await.is_err());
        assert_eq!(metrics::page(&url).value("quoin_client_calls_max", &[]) as u64, 2);
    });
}

#[test]
fn watcher_limit_is_configurable() {
    let (_cluster, url) = start("max-watchers-per-stream", "2");
    load::runtime().block_on(async {
        let mut stream =
            WatchStream::open(rpc::streams(&url), watch_request("k")).await.expect("a stream");
        for expected in ["", "", "etcdserver: too many watchers"] {
            let response = stream.next(Duration::from_secs(20)).await.expect("no error");
            assert_eq!(response.expect("a response").cancel_reason, expected);
            stream.create(watch_request("k")).await;
        }
    });
}
