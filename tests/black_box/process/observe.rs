//! Tests observability features other than metrics: log rotation, profiles and traces.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use quoin_api::etcdserverpb::PutRequest;
use quoin_tests::cluster::Member;
use quoin_tests::programs;
use quoin_tests::rpc::{self, http_get};
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;
use rustix::net::{AddressFamily, SocketType};
use tokio::net::TcpListener;
use tonic::{Request, Response, Status};

const READY: &str = "ready to serve client requests";
const SOON: Duration = Duration::from_secs(60);

fn programs() -> [PathBuf; 2] {
    [programs::subject_etcd(), programs::reference_etcd()]
}

fn start(program: &Path, dir: &TempDir, settings: &[(&'static str, String)]) -> (Server, String) {
    let mut member = Member::single_member(dir.path(), "m1");
    member.settings.extend(settings.iter().cloned());
    (member.launch_by_flags(program, dir.path()).start(), member.client_url)
}

#[test]
fn log_file_is_rotated() {
    for program in programs() {
        let dir = TempDir::new("rotated");
        let log = dir.join("etcd.log");
        // Just under the 1 MiB limit, so that the first line triggers a rotation.
        File::create(&log).and_then(|file| file.set_len((1 << 20) - 10)).unwrap();
        let rotation = r#"{"maxsize":1,"compress":true}"#.to_owned();
        let settings = [
            // List the file first, so that it contains every line already seen on stderr.
            ("log-outputs", format!("{},stderr", log.display())),
            ("enable-log-rotation", "true".to_owned()),
            ("log-rotation-config-json", rotation),
        ];
        let (mut server, _) = start(&program, &dir, &settings);
        let text = fs::read_to_string(&log).unwrap();
        assert!(text.contains(READY), "{program:?}: {text}");
        let is_old = |name: &str| name.starts_with("etcd-2") && name.ends_with(".log.gz");
        let names = || -> Vec<String> {
            let files = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
            files.map(|name| name.into_string().unwrap()).collect()
        };
        wait::until_value(&format!("{program:?} rotates its log"), names, |names| {
            names.iter().any(|name| is_old(name))
        });
        server.stop();
    }
}

#[test]
fn go_tool_pprof_reads_profiles() {
    let dir = TempDir::new("profiles");
    let settings = [("enable-pprof", "true".to_owned())];
    let (_server, url) = start(&programs::subject_etcd(), &dir, &settings);
    let (code, list) = http_get(&url, "/debug/pprof/");
    assert!(code == 200 && list.contains("goroutine"), "{code} {list}");
    for (page, text) in [
        ("profile?seconds=1", "Type: cpu"),
        ("heap", "[anonymous memory]"),
        ("goroutine", "consensus"),
        ("mutex", "Type: delay"),
    ] {
        let page = format!("{url}/debug/pprof/{page}");
        let mut pprof = Command::new("go");
        // By default the tool waits about 6 s, which is too short to resolve symbols on a busy
        // machine.
        pprof.args(["tool", "pprof", "-top", "-timeout=120", &page]);
        pprof.env("PPROF_TMPDIR", dir.path());
        let output = pprof.output().expect("go is installed");
        let shown = String::from_utf8_lossy(&output.stdout).into_owned();
        let complaint = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && shown.contains(text), "{page}: {shown}{complaint}");
    }
    let plain = TempDir::new("no-profiles");
    let (_server, url) = start(&programs::subject_etcd(), &plain, &[]);
    assert_eq!(http_get(&url, "/debug/pprof/").0, 404);
}

/// `--socket-reuse-port` lets a member bind a port that another socket has bound with
/// `SO_REUSEPORT`.
#[test]
fn socket_reuse_port_shares_a_bound_port() {
    let other = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    rustix::net::sockopt::set_socket_reuseport(&other, true).unwrap();
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    rustix::net::bind(&other, &any).unwrap();
    let address = SocketAddr::try_from(rustix::net::getsockname(&other).unwrap()).unwrap();
    for (shares, expected) in [("false", "address already in use"), ("true", READY)] {
        let dir = TempDir::new("shared");
        let mut member = Member::single_member(dir.path(), "m1");
        member.client_url = format!("http://{address}");
        member.set("socket-reuse-port", shares);
        let mut server =
            Server::spawn(&member.launch_by_flags(&programs::subject_etcd(), dir.path()));
        server.expect_log(expected);
    }
}

/// An OpenTelemetry collector that stores every export request.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<ExportTraceServiceRequest>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.requests().push(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    fn requests(&self) -> MutexGuard<'_, Vec<ExportTraceServiceRequest>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    async fn listen(&self) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("the listener is bound");
        let service = TowerToHyperService::new(TraceServiceServer::new(self.clone()));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let service = service.clone();
                tokio::spawn(async move {
                    let builder = Builder::new(TokioExecutor::new());
                    builder.serve_connection(TokioIo::new(stream), service).await.ok();
                });
            }
        });
        address
    }

    /// Formats each span received so far as: resource attributes, trace ID, name, span attributes.
    fn spans(&self) -> Vec<String> {
        let mut found = Vec::new();
        for resource in self.requests().iter().flat_map(|request| &request.resource_spans) {
            let who = resource.resource.as_ref().map_or(String::new(), |it| show(&it.attributes));
            for span in resource.scope_spans.iter().flat_map(|scope| &scope.spans) {
                let trace: String =
                    span.trace_id.iter().map(|byte| format!("{byte:02x}")).collect();
                found.push(format!("{who} {trace} {} {}", span.name, show(&span.attributes)));
            }
        }
        found
    }
}

fn show(attributes: &[KeyValue]) -> String {
    let text = |value: &Option<AnyValue>| match value.as_ref().and_then(|it| it.value.as_ref()) {
        Some(Value::StringValue(text)) => text.clone(),
        Some(Value::IntValue(number)) => number.to_string(),
        Some(Value::BoolValue(flag)) => flag.to_string(),
        other => format!("{other:?}"),
    };
    let shown = attributes.iter().map(|it| format!("{}={}", it.key, text(&it.value)));
    let mut shown: Vec<String> = shown.collect();
    shown.sort();
    shown.join(",")
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_are_traced() {
    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    for program in programs() {
        let collector = Collector::default();
        let address = collector.listen().await;
        let dir = TempDir::new("traced");
        let settings = [
            ("enable-distributed-tracing", "true".to_owned()),
            ("distributed-tracing-address", address.to_string()),
            ("distributed-tracing-service-name", "a-service".to_owned()),
            ("distributed-tracing-instance-id", "a-member".to_owned()),
            ("distributed-tracing-sampling-rate", "1000000".to_owned()),
        ];
        let (mut server, url) = start(&program, &dir, &settings);
        let put = PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() };
        let mut request = Request::new(put.clone());
        let parent = format!("00-{TRACE}-b7ad6b7169203331-01");
        request.metadata_mut().insert("traceparent", parent.parse().unwrap());
        let mut kv = rpc::kv(rpc::channel(&url, SOON));
        kv.put(request).await.unwrap();
        kv.put(put).await.unwrap();
        // The server flushes its remaining spans before it exits.
        server.stop();
        let spans = collector.spans();
        let who = "service.instance.id=a-member,service.name=a-service";
        let of_request = format!("{who} {TRACE} put key=k");
        assert!(spans.contains(&of_request), "{program:?}: {spans:#?}");
        let call = format!("{who} {TRACE} etcdserverpb.KV/Put rpc.method=etcdserverpb.KV/Put");
        let call = spans.iter().find(|span| span.starts_with(&call));
        let call = call.unwrap_or_else(|| panic!("{program:?}: {spans:#?}"));
        assert!(call.contains("rpc.response.status_code=OK"), "{program:?}: {call}");
        let puts = spans.iter().filter(|span| span.contains(" put key=k")).count();
        assert_eq!(puts, 2, "{program:?}: {spans:#?}");
    }
}
