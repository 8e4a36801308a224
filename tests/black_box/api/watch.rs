//! Tests watches: runs the same script against etcd and quoin, and checks clients that do not read.
//! Most tests run a second time through quoin's gRPC proxy.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, WatchCreateRequest, WatchResponse,
};
use quoin_api::mvccpb::KeyValue;
use quoin_tests::blocking::{BlockingClient, put_all, put_request, txn_of};
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::grpc_proxy::Proxy;
use quoin_tests::load::runtime;
use quoin_tests::programs;
use quoin_tests::rpc::{self, Kv};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;
use quoin_tests::watch::{WatchStream, watch_request};
use tonic::Code;
use tonic::transport::Channel;

/// Timeout for an expected response.
const SOON: Duration = wait::DEADLINE;
/// How long to wait to confirm that no response arrives.
const SILENCE: Duration = Duration::from_millis(200);

/// Whether clients connect directly or through the gRPC proxy.
#[derive(Clone, Copy)]
enum ClientRoute {
    Direct,
    Proxy,
}

impl ClientRoute {
    /// Starts the proxy if needed. Returns it and the URL that clients connect to.
    fn open(self, cluster: &Cluster) -> (Option<Proxy>, String) {
        let member_url = cluster.members[0].client_url.clone();
        match self {
            Self::Direct => (None, member_url),
            Self::Proxy => {
                let proxy =
                    Proxy::start(&programs::subject_etcd(), cluster.dir(), &[member_url], &[]);
                let url = proxy.url();
                (Some(proxy), url)
            }
        }
    }
}

fn channel(url: &str) -> Channel {
    rpc::channel(url, Duration::from_secs(60))
}

/// A client of one server, which sends writes and records its watch responses.
struct WatchRecorder {
    kv: Kv,
    url: String,
    streams: Vec<WatchStream>,
    /// The responses received in each step.
    seen: Vec<(&'static str, Vec<WatchResponse>)>,
}

impl WatchRecorder {
    fn new(url: &str) -> Self {
        let kv = rpc::kv(channel(url));
        Self { kv, url: url.to_owned(), streams: Vec::new(), seen: Vec::new() }
    }

    /// Opens a watch stream on its own connection, because an unread stream would exhaust a shared
    /// flow-control window.
    async fn open(&mut self, first: WatchCreateRequest) {
        let stream = WatchStream::open(channel(&self.url), first).await;
        self.streams.push(stream.expect("a stream"));
    }

    async fn put(&mut self, key: &str, value: impl AsRef<[u8]>) {
        self.kv.put(put_request(key, value)).await.expect("a put");
    }

    async fn delete(&mut self, key: &str, range_end: &str) {
        let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        self.kv.delete_range(request).await.expect("a deletion");
    }

    async fn txn(&mut self, puts: &[(&str, &str)]) {
        let puts = puts.iter().map(|(key, value)| Operation::RequestPut(put_request(key, value)));
        self.kv.txn(txn_of(puts)).await.expect("a transaction");
    }

    async fn compact(&mut self, revision: i64) {
        let request = CompactionRequest { revision, physical: true };
        self.kv.compact(request).await.expect("a compaction");
    }

    /// Reads exactly `count` responses from a stream, and records them sorted by watch ID, because
    /// ordering is defined only within one watcher.
    async fn expect(&mut self, step: &'static str, stream: usize, count: usize) {
        let mut responses = Vec::new();
        while responses.len() < count {
            let next = self.streams[stream].next(SOON).await.expect("the stream stays open");
            let next = next.unwrap_or_else(|| panic!("{step}: only {responses:#?}"));
            responses.push(next);
        }
        let more = self.streams[stream].next(SILENCE).await.expect("the stream stays open");
        assert_eq!(more, None, "{step}: after {responses:#?}");
        responses.sort_by_key(|response| response.watch_id);
        self.seen.push((step, responses));
    }

    async fn script(&mut self) {
        self.creation().await;
        self.events().await;
        self.history().await;
        self.progress().await;
        self.large().await;
    }

    async fn creation(&mut self) {
        self.put("a", "0").await;
        self.open(watch_request("a")).await;
        let stream = &self.streams[0];
        stream.create(WatchCreateRequest { watch_id: 7, ..watch_request("b") }).await;
        stream.create(WatchCreateRequest { watch_id: 7, ..watch_request("c") }).await;
        stream.create(WatchCreateRequest { watch_id: 1, ..watch_request("d") }).await;
        stream.create(watch_request("e")).await;
        self.expect("identifiers", 0, 5).await;
        let stream = &self.streams[0];
        stream.create(WatchCreateRequest { start_revision: -1, ..watch_request("a") }).await;
        stream.create(WatchCreateRequest { range_end: "a".into(), ..watch_request("b") }).await;
        stream.create(WatchCreateRequest { range_end: "b".into(), ..watch_request("b") }).await;
        self.expect("refusals", 0, 3).await;
        let stream = &self.streams[0];
        stream.cancel(99).await;
        stream.cancel(7).await;
        stream.cancel(7).await;
        stream.create(WatchCreateRequest { watch_id: 7, ..watch_request("b") }).await;
        self.expect("cancel", 0, 2).await;
    }

    async fn events(&mut self) {
        self.open(WatchCreateRequest { prev_kv: true, ..watch_request("a") }).await;
        let all = WatchCreateRequest { range_end: "\0".into(), ..watch_request("") };
        let stream = &self.streams[1];
        stream.create(all.clone()).await;
        stream.create(WatchCreateRequest { filters: vec![0], ..all.clone() }).await;
        stream.create(WatchCreateRequest { filters: vec![1], ..all.clone() }).await;
        stream.create(WatchCreateRequest { range_end: "c".into(), ..watch_request("b") }).await;
        stream.create(watch_request("")).await;
        self.expect("created", 1, 6).await;
        self.put("a", "1").await;
        self.expect("put", 1, 3).await;
        self.delete("a", "").await;
        self.expect("delete", 1, 3).await;
        self.put("a", "2").await;
        self.expect("create again", 1, 3).await;
        self.txn(&[("a", "3"), ("b", "3"), ("c", "3")]).await;
        self.expect("transaction", 1, 4).await;
        self.delete("a", "d").await;
        self.expect("delete range", 1, 4).await;
        self.expect("the first stream meanwhile", 0, 5 + 2).await;
    }

    async fn history(&mut self) {
        let all = WatchCreateRequest { range_end: "\0".into(), ..watch_request("\0") };
        self.open(WatchCreateRequest { start_revision: 1, prev_kv: true, ..all.clone() }).await;
        self.expect("from the beginning", 2, 2).await;
        // Revision 7 deleted the keys, revision 6 is the transaction before.
        let stream = &self.streams[2];
        stream.create(WatchCreateRequest { start_revision: 9, ..all.clone() }).await;
        self.expect("future", 2, 1).await;
        self.put("x", "1").await;
        self.expect("before the future", 2, 1).await;
        self.put("x", "2").await;
        self.expect("the future", 2, 2).await;
        self.compact(7).await;
        let stream = &self.streams[2];
        stream.create(WatchCreateRequest { start_revision: 6, watch_id: 40, ..all.clone() }).await;
        stream.create(WatchCreateRequest { start_revision: 7, watch_id: 41, ..all.clone() }).await;
        self.expect("compacted", 2, 4).await;
        let stream = &self.streams[2];
        stream.create(WatchCreateRequest { watch_id: 40, ..all.clone() }).await;
        stream.cancel(40).await;
        stream.create(WatchCreateRequest { watch_id: 40, ..all.clone() }).await;
        self.expect("the name of a compacted watcher", 2, 3).await;
        self.compact(9).await;
        self.put("x", "3").await;
        self.expect("current watchers survive compaction", 2, 4).await;
        let previous =
            WatchCreateRequest { start_revision: 9, prev_kv: true, ..watch_request("x") };
        self.open(previous).await;
        self.expect("a compacted previous value", 3, 2).await;
    }

    async fn progress(&mut self) {
        self.open(WatchCreateRequest { progress_notify: true, ..watch_request("p") }).await;
        self.expect("created for progress", 4, 1).await;
        self.streams[4].request_progress().await;
        self.expect("progress", 4, 1).await;
        self.put("q", "1").await;
        self.streams[4].request_progress().await;
        self.expect("progress of others' writes", 4, 1).await;
        self.put("p", "1").await;
        self.expect("an event", 4, 1).await;
        self.streams[4].request_progress().await;
        self.expect("progress behind it", 4, 1).await;
        self.streams[4].cancel(0).await;
        self.streams[4].request_progress().await;
        self.expect("no watcher, no progress", 4, 1).await;
        // A client that has half-closed the stream still receives events.
        self.streams[4].create(watch_request("p")).await;
        self.expect("created again", 4, 1).await;
        self.streams[4].close_requests();
        self.put("p", "2").await;
        self.expect("half closed", 4, 1).await;
    }

    async fn large(&mut self) {
        let range = WatchCreateRequest { range_end: "m".into(), ..watch_request("l") };
        self.open(WatchCreateRequest { prev_kv: true, ..range.clone() }).await;
        let fragments = WatchCreateRequest { prev_kv: true, fragment: true, ..range.clone() };
        self.streams[5].create(fragments).await;
        self.expect("created for large events", 5, 2).await;
        for key in ["l1", "l2", "l3", "l4"] {
            self.put(key, key.repeat(400_000)).await;
            self.expect("large put", 5, 2).await;
        }
        self.delete("l", "m").await;
        self.expect("large delete", 5, 1 + 2).await;
    }
}

/// The golden file records etcd 3.7.1's responses to the script. `UPDATE_GOLDEN=1` regenerates it
/// from the reference etcd.
#[test]
fn responses_match_etcd() {
    let dir = TempDir::new("watch");
    let twin = Member::single_member(dir.path(), "twin");
    let golden = golden();
    let reference = programs::reference_etcd();
    let (_reference, url) = twin.start_twin(&reference, &dir.join("reference"));
    let expected = runtime().block_on(answers(&url));
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&golden, &expected).expect("the golden file can be written");
    }
    assert_eq!(expected, read(&golden), "the golden file does not match etcd's responses");
    let (_server, url) = twin.start_twin(&programs::subject_etcd(), &dir.join("subject"));
    let answers = runtime().block_on(answers(&url));
    assert_eq!(answers, read(&golden));
}

/// The proxy must preserve headers and fragments, send progress only to watchers that requested it,
/// and respond when a compacted watcher is canceled.
#[test]
fn responses_match_etcd_through_the_proxy() {
    let (cluster, _) = Cluster::alone(&programs::subject_etcd(), "watch-proxy", &[]);
    let (_proxy, url) = ClientRoute::Proxy.open(&cluster);
    assert_eq!(runtime().block_on(answers(&url)), read(&golden()));
}

fn golden() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("data/golden/watch")
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{path:?}: {error}"))
}

/// Runs the script against a server, and returns its responses as text.
async fn answers(url: &str) -> String {
    let mut side = WatchRecorder::new(url);
    side.script().await;
    let steps = side.seen.iter().map(|(step, responses)| {
        let responses: String = responses.iter().map(show).collect();
        format!("{step}\n{responses}\n")
    });
    steps.collect()
}

fn show(response: &WatchResponse) -> String {
    let header = response.header.as_ref().expect("a header");
    assert!(header.cluster_id != 0 && header.member_id != 0 && header.raft_term == 2);
    let mut line = format!("  {} rev={}", response.watch_id, header.revision);
    let flags = [
        ("created", response.created),
        ("canceled", response.canceled),
        ("fragment", response.fragment),
    ];
    for (name, _) in flags.iter().filter(|(_, set)| *set) {
        line += &format!(" {name}");
    }
    if response.compact_revision != 0 {
        line += &format!(" compacted={}", response.compact_revision);
    }
    if !response.cancel_reason.is_empty() {
        line += &format!(": {}", response.cancel_reason);
    }
    line.push('\n');
    for event in &response.events {
        let pair = event.kv.as_ref().map(show_pair).expect("an event has a key");
        line += &format!("    {:?} {pair}", event.r#type());
        if let Some(previous) = &event.prev_kv {
            line += &format!(" was {}", show_pair(previous));
        }
        line.push('\n');
    }
    line
}

fn show_pair(pair: &KeyValue) -> String {
    let key = String::from_utf8_lossy(&pair.key);
    let value = match String::from_utf8_lossy(&pair.value) {
        text if text.len() < 20 => text.into_owned(),
        text => format!("{}..({} bytes)", &text[..8], text.len()),
    };
    let (create, modified) = (pair.create_revision, pair.mod_revision);
    format!("{key}={value} create={create} mod={modified} version={}", pair.version)
}

/// Progress notifications are periodic, and skip a watcher that received an event in the interval.
#[test]
fn idle_watchers_are_notified_of_progress() {
    check_idle_watchers(ClientRoute::Direct);
}

#[test]
fn idle_watchers_are_notified_of_progress_through_the_proxy() {
    check_idle_watchers(ClientRoute::Proxy);
}

fn check_idle_watchers(route: ClientRoute) {
    let settings = [("watch-progress-notify-interval", "300000000")];
    let (cluster, _) = Cluster::alone(&programs::subject_etcd(), "watch-progress", &settings);
    let (_proxy, url) = route.open(&cluster);
    runtime().block_on(async {
        let mut side = WatchRecorder::new(&url);
        side.put("other", "1").await;
        let request = WatchCreateRequest { progress_notify: true, ..watch_request("a") };
        let mut idle = WatchStream::created(&url, request).await;
        let mut silent = WatchStream::created(&url, watch_request("a")).await;
        for _ in 0..3 {
            let notice = idle.receive().await;
            assert_eq!((notice.watch_id, notice.events.len()), (0, 0));
            assert_eq!(notice.header.map(|header| header.revision), Some(2));
        }
        assert_eq!(silent.next(SILENCE).await.expect("the stream stays open"), None);
    });
}

/// A client that stops reading uses bounded memory and does not slow others. When it reads again,
/// it resumes without a gap, or learns that its revision was compacted.
#[test]
fn stalled_client_does_not_affect_others() {
    check_stalled_clients(ClientRoute::Direct);
}

#[test]
fn stalled_client_does_not_affect_others_through_the_proxy() {
    check_stalled_clients(ClientRoute::Proxy);
}

fn check_stalled_clients(route: ClientRoute) {
    const STALLED: usize = 20;
    const PUTS: usize = 1_500;
    const VALUE_BYTES: usize = 20_000;
    let mut cluster = Cluster::start(&programs::subject_etcd(), 1, "watch-slow");
    let (_proxy, url) = route.open(&cluster);
    runtime().block_on(async {
        let mut side = WatchRecorder::new(&url);
        let mut stalled = Vec::new();
        for _ in 0..STALLED {
            stalled.push(WatchStream::created(&url, watch_request("a")).await);
        }
        let mut healthy = WatchStream::created(&url, watch_request("a")).await;
        let before = resident_bytes(&mut cluster);
        for number in 0..PUTS {
            side.put("a", "v".repeat(VALUE_BYTES)).await;
            let response = healthy.receive().await;
            let revisions: Vec<i64> = revisions(&response);
            assert_eq!(
                revisions,
                [number as i64 + 2],
                "the healthy watcher gets the event immediately"
            );
        }
        // Allow for the history itself, and per stream for a 512 KiB queue plus the client's
        // window.
        let grown = resident_bytes(&mut cluster) - before;
        let bound = PUTS * VALUE_BYTES * 2 + STALLED * (4 << 20) + (32 << 20);
        assert!(grown < bound, "memory grew by {grown} bytes");
        let mut last = stalled.pop().expect("there is a stalled stream");
        for stream in &mut stalled {
            let mut next = 2;
            while next < PUTS as i64 + 2 {
                let response = stream.receive().await;
                for revision in revisions(&response) {
                    assert_eq!(revision, next, "no gap or duplicate");
                    next += 1;
                }
            }
        }
        side.compact(PUTS as i64).await;
        let (mut next, mut compacted) = (2, 0);
        while compacted == 0 {
            let response = last.receive().await;
            for revision in revisions(&response) {
                assert_eq!(revision, next, "no gap or duplicate");
                next += 1;
            }
            compacted = response.compact_revision;
        }
        assert_eq!(compacted, PUTS as i64);
        assert!(next < compacted);
    });
}

fn resident_bytes(cluster: &mut Cluster) -> usize {
    (cluster.server(0).status_field("VmRSS:") << 10) as usize
}

fn revisions(response: &WatchResponse) -> Vec<i64> {
    let pairs = response.events.iter().filter_map(|event| event.kv.as_ref());
    pairs.map(|pair| pair.mod_revision).collect()
}

/// One request deletes up to 200,000 keys that up to 60 clients watch. This must not stall their
/// thread's event loop, or copy all events for each stream.
#[test]
fn large_revision_does_not_stall_other_clients() {
    check_large_revision(ClientRoute::Direct);
}

#[test]
fn large_revision_does_not_stall_other_clients_through_the_proxy() {
    check_large_revision(ClientRoute::Proxy);
}

fn check_large_revision(route: ClientRoute) {
    let (keys, streams) = if programs::slow_tests() { (200_000, 60) } else { (20_000, 20) };
    let mut cluster = Cluster::start(&programs::subject_etcd(), 1, "watch-large");
    let (_proxy, url) = route.open(&cluster);
    runtime().block_on(async {
        let mut filling = WatchRecorder::new(&url);
        for first in (0..keys).step_by(100) {
            let names: Vec<String> = (first..first + 100).map(|key| format!("k{key:08}")).collect();
            let puts: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "v")).collect();
            filling.txn(&puts).await;
        }
        let everything = || WatchCreateRequest { range_end: "l".into(), ..watch_request("k") };
        let mut watching = Vec::new();
        for _ in 0..streams {
            watching.push(WatchStream::created(&url, everything()).await);
        }
        let before = resident_bytes(&mut cluster);
        // Measure on a separate thread, so that the watch clients' work does not count as server
        // latency.
        let url = url.clone();
        let putting = std::thread::spawn(move || {
            runtime().block_on(async {
                let mut side = WatchRecorder::new(&url);
                let mut longest = Duration::ZERO;
                side.delete("k", "l").await;
                for _ in 0..200 {
                    let began = std::time::Instant::now();
                    side.put("other", "v").await;
                    longest = longest.max(began.elapsed());
                }
                longest
            })
        });
        let longest = putting.join().expect("no panic");
        let grown = resident_bytes(&mut cluster).saturating_sub(before) >> 20;
        println!("{keys} keys, {streams} streams: longest put {longest:?}, {grown} MiB more");
        for stream in &mut watching {
            let response = stream.receive().await;
            assert_eq!(response.events.len(), keys, "a revision arrives in one response");
        }
    });
}

/// A require-leader stream fails after three election timeouts without a leader. Other streams stay
/// open.
#[test]
fn require_leader_streams_fail_without_a_leader() {
    check_lost_leader(ClientRoute::Direct);
}

#[test]
fn require_leader_streams_fail_without_a_leader_through_the_proxy() {
    check_lost_leader(ClientRoute::Proxy);
}

fn check_lost_leader(route: ClientRoute) {
    let mut cluster = Cluster::start(&programs::subject_etcd(), 3, "watch-leader");
    let (_proxy, url) = route.open(&cluster);
    runtime().block_on(async {
        let headers = [("hasleader", "true")];
        let strict = WatchStream::open_with(channel(&url), watch_request("a"), &headers).await;
        let mut strict = strict.expect("there is a leader");
        assert!(strict.receive().await.created);
        let mut patient = WatchStream::created(&url, watch_request("a")).await;
        cluster.kill(1);
        cluster.kill(2);
        let end = strict.next(SOON).await.expect_err("the leader is lost");
        assert_eq!((end.code(), end.message()), (Code::Unavailable, "etcdserver: no leader"));
        assert_eq!(patient.next(SILENCE).await.expect("the stream stays open"), None);
        let refused = WatchStream::open_with(channel(&url), watch_request("a"), &headers).await;
        let refused = match route {
            ClientRoute::Direct => refused.err(),
            // The proxy contacts the cluster only when the first watch is created.
            ClientRoute::Proxy => match refused {
                Ok(mut stream) => stream.next(SOON).await.err(),
                Err(status) => Some(status),
            },
        };
        let refused = refused.expect("there is no leader");
        assert_eq!(
            (refused.code(), refused.message()),
            (Code::Unavailable, "etcdserver: no leader")
        );
    });
}

/// Clients resume watches on quiet prefixes from before a long history of other keys, at a member
/// that has restarted. Together they must read less than that history once.
#[test]
fn resumed_watches_do_not_read_the_history_of_other_keys() {
    check_resumed_watches(ClientRoute::Direct);
}

#[test]
fn resumed_watches_do_not_read_the_history_of_other_keys_through_the_proxy() {
    check_resumed_watches(ClientRoute::Proxy);
}

fn check_resumed_watches(route: ClientRoute) {
    const CLIENTS: usize = 50;
    const HISTORY_BYTES: usize = 5_000_000;
    const VALUE_BYTES: usize = 1000;
    const TXN_KEYS: usize = 50;
    // Checkpoints move the history to files, which two background jobs would also read.
    let settings = [("snapshot-count", "10"), ("snap-db-max-age", "0"), ("scrub-interval", "0")];
    let (mut cluster, url) = Cluster::alone(&programs::subject_etcd(), "watch-resume", &settings);
    let client = BlockingClient::new(&url);
    let seen = client.put("start", b"").expect("a put");
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..HISTORY_BYTES / VALUE_BYTES / TXN_KEYS {
        let mut value = || (0..VALUE_BYTES).map(|_| random.u8(..)).collect();
        let pairs = (0..TXN_KEYS).map(|key| (format!("busy/{key}"), value()));
        client.txn(put_all(pairs)).expect("a transaction");
    }
    let pairs = (0..CLIENTS).map(|client| (format!("quiet/{client}/key"), Vec::new()));
    let written = client.txn(put_all(pairs)).expect("a transaction").header.unwrap().revision;

    cluster.stop(0);
    cluster.restart(0);
    let (_proxy, url) = route.open(&cluster);
    let before = cluster.server(0).io_field("rchar:");
    runtime().block_on(async {
        for client in 0..CLIENTS {
            let request = WatchCreateRequest {
                range_end: format!("quiet/{client}0").into(),
                start_revision: seen + 1,
                ..watch_request(format!("quiet/{client}/"))
            };
            let mut stream = WatchStream::created(&url, request).await;
            assert_eq!(revisions(&stream.receive().await), [written]);
        }
    });

    let read_bytes = cluster.server(0).io_field("rchar:") - before;
    assert!(read_bytes < HISTORY_BYTES as u64, "the member read {read_bytes} bytes");
}

/// A stopping member closes its watch streams with an error, and does not wait for the clients.
#[test]
fn streams_close_when_the_member_stops() {
    let (mut cluster, url) = Cluster::alone(&programs::subject_etcd(), "watch-stop", &[]);
    runtime().block_on(async {
        let mut stream = WatchStream::created(&url, watch_request("a")).await;
        let stopped = tokio::task::spawn_blocking(move || cluster.stop(0));
        let end = stream.next(SOON).await.expect_err("the member stops");
        assert_eq!((end.code(), end.message()), (Code::Unavailable, "etcdserver: server stopped"));
        stopped.await.expect("the member exits in time");
    });
}
