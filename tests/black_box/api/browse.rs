//! Tests the `Browse`, `Search`, `RevisionAt` and `RevisionTimes` RPCs.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quoin_api::quoinpb::inspect_client::InspectClient;
use quoin_api::quoinpb::{BrowseRequest, RevisionAtRequest, RevisionTimesRequest, SearchRequest};
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::{COMMAND_TIMEOUT, Etcdctl};
use quoin_tests::load::runtime;
use quoin_tests::programs::{subject_etcd, subject_etcdctl};
use quoin_tests::{rpc, wait};
use tonic::transport::Channel;

fn inspect(cluster: &Cluster) -> InspectClient<Channel> {
    InspectClient::new(rpc::channel(&cluster.endpoints()[0], COMMAND_TIMEOUT))
}

/// Lists a directory one entry per page, as `path keys bytes`.
async fn browse(cluster: &Cluster, prefix: &'static str) -> Vec<String> {
    let mut request = BrowseRequest { prefix: prefix.into(), start: "!".into(), limit: 1 };
    let mut lines = Vec::new();
    while !request.start.is_empty() && lines.len() < 100 {
        let page = inspect(cluster).browse(request.clone()).await.expect("a page").into_inner();
        for entry in page.entries {
            let path = entry.path.escape_ascii();
            let kind = if entry.is_directory { "directory" } else { "key" };
            lines.push(format!("{kind} {path} {} {}", entry.keys, entry.value_bytes));
        }
        request.start = page.next;
    }
    lines
}

/// Searches one key per page, and returns each match as `key@revision`.
async fn search(cluster: &Cluster, prefix: &'static str, text: &str, deleted: bool) -> String {
    let (prefix, text) = (prefix.into(), text.to_owned().into());
    let mut request = SearchRequest { prefix, text, start: "!".into(), limit: 1, deleted };
    let mut found = Vec::new();
    while !request.start.is_empty() && found.len() < 100 {
        let page = inspect(cluster).search(request.clone()).await.expect("a page").into_inner();
        let matches = page.matches.iter();
        found.extend(matches.map(|it| format!("{}@{}", it.key.escape_ascii(), it.mod_revision)));
        request.start = page.next;
    }
    found.join(" ")
}

#[test]
fn directories_are_listed_and_names_are_searched() {
    let cluster = Cluster::start(&subject_etcd(), 1, "browse");
    let ctl = Etcdctl::new(&subject_etcdctl(), &cluster.endpoints());
    for key in ["/a", "/a/", "/a/Web/1", "/a/web", "/gone/web", "/old/web", "z/web"] {
        ctl.ok(&["put", key, "123"]);
    }
    for line in [&["del", "/old/web"][..], &["compaction", "9"], &["del", "/gone/web"]] {
        ctl.ok(line);
    }
    runtime().block_on(async {
        let top = ["key /a 1 3", "directory /a/ 3 9", "directory z/ 1 3"];
        assert_eq!(browse(&cluster, "").await, top);
        let below = ["key /a/ 1 3", "directory /a/Web/ 1 3", "key /a/web 1 3"];
        assert_eq!(browse(&cluster, "/a/").await, below);
        assert_eq!(browse(&cluster, "z/").await, ["key z/web 1 3"]);
        assert_eq!(search(&cluster, "", "wEb", false).await, "/a/Web/1@4 /a/web@5 z/web@8");
        assert_eq!(search(&cluster, "z", "", false).await, "z/web@8");
        assert_eq!(search(&cluster, "", "web", true).await, "/gone/web@10");
    });
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is set").as_millis() as u64
}

#[test]
fn times_of_revisions_survive_a_restart() {
    let mut cluster = Cluster::start(&subject_etcd(), 1, "times");
    let ctl = Etcdctl::new(&subject_etcdctl(), &cluster.endpoints());
    let at = |cluster: &Cluster, unix_ms| {
        let request = RevisionAtRequest { unix_ms, ago_ms: 0 };
        let response = runtime().block_on(async { inspect(cluster).revision_at(request).await });
        response.expect("a revision").into_inner()
    };
    ctl.ok(&["put", "key", "good"]);
    // A request for the future makes the member confirm its revision.
    assert_eq!(at(&cluster, u64::MAX).revision, 2);
    let between_ms = now_ms();
    std::thread::sleep(Duration::from_millis(5));
    assert_eq!(at(&cluster, u64::MAX).revision, 2);
    ctl.ok(&["put", "key", "bad"]);
    assert_eq!(at(&cluster, u64::MAX).revision, 3);
    let after_ms = now_ms();

    let file = cluster.members[0].data_dir.join("member/store/times");
    wait::until("the time of revision 3 is saved", || {
        let bytes = std::fs::read(&file).unwrap_or_default();
        bytes.chunks(28).any(|record| record.starts_with(&3_u64.to_le_bytes()))
    });
    cluster.kill(0);
    cluster.start_all().expect("the member restarts");
    let found = at(&cluster, between_ms);
    assert_eq!((found.revision, found.complete_unix_ms), (2, between_ms));
    assert_eq!(at(&cluster, 1).revision, 0);
    let request = RevisionTimesRequest { revisions: vec![3, 4] };
    let times = runtime().block_on(async { inspect(&cluster).revision_times(request).await });
    let times = times.expect("times").into_inner().times;
    assert!(between_ms <= times[0].earliest_unix_ms && times[0].latest_unix_ms <= after_ms);
    assert_eq!(times[1].latest_unix_ms, 0);
}
