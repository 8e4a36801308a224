//! Sends edge-case values in every field of every RPC. One test changes a single field at a time
//! and compares with etcd's recorded responses; a fuzz test combines them and checks that the
//! member survives.
//!
//! `every_rpc/table.txt` holds the gRPC responses of etcd 3.7.1, and `json.txt` those of its JSON
//! gateway. `RPC_TABLE=write` regenerates them from the reference. `RPC_FUZZ_SECONDS` sets the
//! duration of the fuzz test.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use prost::bytes::Bytes;
use prost_reflect::{DynamicMessage, MethodDescriptor, Value};
use quoin_api::BytesCodec;
use quoin_tests::cluster::Cluster;
use quoin_tests::fields::{Case, LEASE, hide, methods, show};
use quoin_tests::http;
use quoin_tests::rng::Rng;
use quoin_tests::users::Script;
use quoin_tests::{load, programs, rpc};
use tokio_stream::StreamExt as _;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

const PATIENCE: Duration = Duration::from_secs(20);
/// How long to wait on a stream that is expected to stay silent.
const SILENCE: Duration = Duration::from_millis(300);
const NO_RESPONSE: &str = "no response";

/// Fields whose values depend on a member's timing, ports or files.
const VARYING: &[&str] = &[
    "cluster_id",
    "member_id",
    "raft_term",
    "Member.",
    ".StatusResponse.db",
    ".StatusResponse.leader",
    ".StatusResponse.raft",
    ".StatusResponse.storageVersion",
    "HashResponse.hash",
    "SnapshotResponse.",
    "LeaseTimeToLiveResponse.TTL",
];
/// Methods whose success changes the member so that the next case needs a fresh one.
const LASTING: [&str; 4] = ["MemberAdd", "Alarm", "Downgrade", "AuthEnable"];
/// Intentional differences from etcd, as (part of the case name, part of quoin's error). Each is
/// listed in `api/differences.txt` or `cluster/differences.txt`.
const INTENDED: &[(&str, &str)] = &[
    ("MemberUpdate empty", BAD_URLS),
    ("MemberUpdate peerURLs=''", BAD_URLS),
    ("MemberUpdate peerURLs='\\0'", BAD_URLS),
    ("MemberUpdate peerURLs='root'", BAD_URLS),
    ("MemberUpdate peerURLs='3.6'", BAD_URLS),
    ("Alarm action=-1", ""),
    ("Alarm action=99", ""),
];
const BAD_URLS: &str = "etcdserver: given member URLs are invalid";

#[derive(Clone, Copy)]
enum Protocol {
    Grpc,
    Json,
}

fn grpc_path(method: &MethodDescriptor) -> String {
    format!("/{}/{}", method.parent_service().full_name(), method.name())
}

fn json_path(method: &MethodDescriptor) -> Option<String> {
    let mut routes = quoin_json_gateway::GatewayMethod::all();
    routes.find(|(_, it)| it.grpc_path() == grpc_path(method)).map(|(path, _)| path)
}

/// Returns whether the member picks a lease ID for this request, which makes the response
/// unpredictable.
fn is_random(method: &MethodDescriptor, case: &Case) -> bool {
    matches!(method.name(), "LeaseGrant" | "Lock" | "Campaign")
        && matches!(case.name.as_str(), "empty" | "ID=0" | "lease=0")
}

/// Sends a gateway request. Returns the status and the first line of the body, or `None` on timeout
/// or failure.
fn post(url: &str, request: &http::Request, within: Duration) -> Option<(u16, Vec<u8>)> {
    let (mut connection, deadline) = (http::Connection::new(url), Instant::now() + within);
    let head = connection.open(request, deadline).ok()?;
    if head.framing != http::Framing::Chunked {
        return Some((head.status, connection.read_body(&head, deadline).ok()?));
    }
    let mut body = Vec::new();
    while !connection.take_chunks(&mut body).ok()? && !body.contains(&b'\n') {
        connection.poll().ok().filter(|_| Instant::now() < deadline)?;
    }
    Some((head.status, body.split(|byte| *byte == b'\n').next()?.to_vec()))
}

/// A single-member cluster under test.
struct Subject {
    cluster: Cluster,
    channel: Channel,
    script: Script,
}

impl Subject {
    fn start(program: &Path) -> Self {
        let settings =
            [("bcrypt-cost", "4"), ("heartbeat-interval", "10"), ("election-timeout", "100")];
        let cluster = Cluster::start_with(program, 1, "every-rpc", &settings);
        let url = &cluster.endpoints()[0];
        Self { channel: rpc::streams(url), script: Script::new(url), cluster }
    }

    /// Recreates the keys, lease, user and role that the baseline requests refer to, undoing the
    /// previous case.
    async fn reset(&mut self) {
        let keys = ["delete \0 *", &format!("lease {LEASE}"), "put a v", "put b v"];
        let users = ["user-add a a", "role-add a", "grant-role a a", "allow a READ a"];
        for line in keys.into_iter().chain(users) {
            self.script.run(&format!("- {line}")).await;
        }
    }

    /// Sends a gRPC request. Returns the first response, or `None` on timeout.
    async fn call(
        &self,
        method: &MethodDescriptor,
        request: Bytes,
        within: Duration,
    ) -> Result<Option<Bytes>, Status> {
        let path = grpc_path(method);
        // Keep the request stream open for client-streaming methods.
        let rest = tokio_stream::pending().take(usize::from(method.is_client_streaming()));
        let request = Request::new(tokio_stream::once(request).chain(rest));
        let response = async {
            let mut client = Grpc::new(self.channel.clone());
            client.ready().await.map_err(|error| Status::unknown(error.to_string()))?;
            let opened = client.streaming(request, path.parse().expect("a path"), BytesCodec);
            opened.await?.into_inner().message().await
        };
        tokio::time::timeout(within, response).await.unwrap_or(Ok(None))
    }

    async fn outcome(
        &mut self,
        method: &MethodDescriptor,
        case: &Case,
        within: Duration,
    ) -> String {
        match self.call(method, case.bytes(), within).await {
            Ok(None) => NO_RESPONSE.to_owned(),
            Ok(Some(_)) if is_random(method, case) => "{..}".to_owned(),
            Ok(Some(bytes)) => {
                let response = DynamicMessage::decode(method.output(), bytes).expect("a response");
                show(&Value::Message(response), VARYING)
            }
            Err(_) if self.has_panicked() => "panics".to_owned(),
            Err(status) => format!("{:?}: {}", status.code(), status.message().escape_debug()),
        }
    }

    fn json_outcome(&mut self, method: &MethodDescriptor, case: &Case, within: Duration) -> String {
        let request = http::Request::new("POST", &json_path(method).expect("it has a path"));
        let request = request.body("application/json", &case.json());
        match post(&self.cluster.endpoints()[0], &request, within) {
            None if self.has_panicked() => "panics".to_owned(),
            None => NO_RESPONSE.to_owned(),
            Some((200, _)) if is_random(method, case) => "{..}".to_owned(),
            Some((200, body)) => {
                let mut json: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
                let is_stream = method.is_server_streaming();
                let message = if is_stream { &mut json["result"] } else { &mut json };
                hide(message, &method.output(), VARYING);
                json.to_string()
            }
            Some((status, body)) => {
                let json: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
                format!("{status}: {json}")
            }
        }
    }

    fn has_panicked(&mut self) -> bool {
        let log = self.cluster.server(0).log_text();
        log.contains("panicked") || log.contains("panic: ")
    }
}

fn intended(name: &str) -> Option<&'static str> {
    INTENDED.iter().find(|(part, _)| name.contains(part)).map(|(_, ours)| *ours)
}

/// Runs every case of etcd's RPCs. Returns one line per case: its name, a tab and its outcome.
async fn table_of(program: &Path, protocol: Protocol, expected: &str) -> String {
    let mut table = String::new();
    for method in methods().iter().filter(|it| !it.full_name().starts_with("quoinpb")) {
        if matches!(protocol, Protocol::Json) && json_path(method).is_none() {
            continue;
        }
        let mut running = None;
        for case in Case::all_of(method) {
            let name =
                format!("{}/{} {}", method.parent_service().name(), method.name(), case.name);
            let is_silent = expected.contains(&format!("{name}\t{NO_RESPONSE}"))
                || (expected.is_empty() && method.is_server_streaming());
            let subject = running.get_or_insert_with(|| Subject::start(program));
            subject.reset().await;
            let within = if is_silent { SILENCE } else { PATIENCE };
            let outcome = match protocol {
                Protocol::Grpc => subject.outcome(method, &case, within).await,
                Protocol::Json => subject.json_outcome(method, &case, within),
            };
            let lasts = LASTING.contains(&method.name()) && outcome.starts_with('{');
            if lasts || outcome == "panics" || intended(&name).is_some() {
                running = None;
            }
            table += &format!("{name}\t{outcome}\n");
        }
    }
    table
}

#[test]
fn edge_case_values_match_etcd_over_grpc() {
    compare(Protocol::Grpc);
}

#[test]
fn edge_case_values_match_etcd_over_json() {
    compare(Protocol::Json);
}

fn compare(protocol: Protocol) {
    let (file, refusal) = match protocol {
        Protocol::Grpc => ("table.txt", "InvalidArgument"),
        Protocol::Json => ("json.txt", "400"),
    };
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("black_box/api/every_rpc").join(file);
    if std::env::var_os("RPC_TABLE").is_some_and(|value| value == "write") {
        let table = load::runtime().block_on(table_of(&programs::reference_etcd(), protocol, ""));
        std::fs::write(&path, table).expect("the table can be written");
    }
    let expected = std::fs::read_to_string(path).expect("the table is there");
    let ours = load::runtime().block_on(table_of(&programs::subject_etcd(), protocol, &expected));
    assert_eq!(ours.lines().count(), expected.lines().count());
    let mut differences = String::new();
    for (ours, theirs) in ours.lines().zip(expected.lines()) {
        let (name, outcome) = ours.split_once('\t').expect("a name and an outcome");
        let is_refused = |part| outcome.starts_with(refusal) && outcome.contains(part);
        if !intended(name).map_or(ours == theirs, is_refused) {
            differences += &format!("etcd: {theirs}\nours: {ours}\n");
        }
    }
    assert!(differences.is_empty(), "\n{differences}");
}

#[test]
fn no_request_makes_a_member_panic() {
    /// Requests per member. After that many, alarms or authentication may reject most further ones.
    const ROUND: usize = 500;
    let seconds = std::env::var("RPC_FUZZ_SECONDS").map_or(15, |it| it.parse().expect("seconds"));
    let seed = Rng::seed_of_run("every rpc");
    let mut rng = fastrand::Rng::with_seed(seed);
    let all: Vec<_> = methods().into_iter().map(|it| (Case::all_of(&it), it)).collect();
    let (began, mut sent) = (Instant::now(), 0);
    load::runtime().block_on(async {
        while began.elapsed().as_secs() < seconds {
            let mut subject = Subject::start(&programs::subject_etcd());
            subject.reset().await;
            for _ in 0..ROUND {
                let (cases, method) = rng.choice(&all).expect("there are methods");
                // Concatenated protobuf messages decode as one message with all their fields
                // merged.
                let parts = (0..rng.usize(1..5)).filter_map(|_| rng.choice(cases));
                let mut request: Vec<u8> = parts.flat_map(Case::bytes).collect();
                if let Some(byte) = rng.choice(&mut request).filter(|_| rng.u8(..4) == 0) {
                    *byte = rng.u8(..);
                }
                // Many requests block indefinitely; the short timeout also exercises cancellation.
                let response = subject.call(method, request.into(), SILENCE / 30).await;
                sent += 1;
                // The added member never starts, so the cluster has lost its quorum.
                if method.name() == "MemberAdd" && response.is_ok() {
                    break;
                }
            }
            assert_eq!(rpc::http_get(subject.script.url(), "/version").0, 200);
            assert!(!subject.has_panicked(), "{}", subject.cluster.logs());
        }
    });
    println!("{sent} random requests");
}

#[test]
fn non_utf8_client_api_version_is_rejected() {
    load::runtime().block_on(async {
        let subject = Subject::start(&programs::subject_etcd());
        let mut request = Request::new(quoin_api::etcdserverpb::RangeRequest::default());
        let version = b"\xff".try_into().expect("HTTP allows it");
        request.metadata_mut().insert("client-api-version", version);
        let status = rpc::kv(subject.channel.clone()).range(request).await.expect_err("no text");
        let expected = (Code::InvalidArgument, "etcdserver: invalid client api version");
        assert_eq!((status.code(), status.message()), expected);
    });
}
