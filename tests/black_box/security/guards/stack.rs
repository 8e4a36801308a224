//! One member with authentication and an audit log, behind a gRPC proxy and a console.

use quoin_api::etcdserverpb::alarm_request::AlarmAction;
use quoin_api::etcdserverpb::{AlarmRequest, AlarmType, StatusRequest};
use quoin_tests::cluster::Cluster;
use quoin_tests::grpc_proxy::Proxy;
use quoin_tests::http::Request;
use quoin_tests::programs::{subject_etcd, subject_etcdctl};
use quoin_tests::rpc;
use quoin_tests::server::{Launch, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::users::Script;
use serde_json::Value;
use tonic::transport::Channel;

use super::entry::{self, Entry};
use super::table::Row;

/// `stranger` has no role, and `tenant` may use all keys.
const SETUP: [&str; 12] = [
    "lease 7",
    "put a v lease=7",
    "put a/1 v",
    "user-add root secret",
    "role-add root",
    "grant-role root root",
    "user-add stranger secret",
    "user-add tenant secret",
    "role-add tenant",
    "grant-role tenant tenant",
    "allow tenant READWRITE \0 *",
    "enable",
];

pub(crate) struct Stack {
    pub(crate) url: String,
    script: Script,
    to_member: Channel,
    to_proxy: Channel,
    pub(crate) proxy: Proxy,
    console_link: String,
    _console: Server,
    pub(crate) cluster: Cluster,
    dir: TempDir,
}

impl Stack {
    /// Starts the stack. `settings` are applied by a restart after `SETUP` has run.
    pub(crate) async fn start(settings: &[(&'static str, &str)]) -> Self {
        let dir = TempDir::new("guards-tools");
        let audit = dir.join("audit.log").display().to_string();
        let base = [("bcrypt-cost", "4"), ("audit-log", audit.as_str())];
        let mut cluster = Cluster::start_with(&subject_etcd(), 1, "guards", &base);
        let url = cluster.endpoints().remove(0);
        let mut script = Script::new(&url);
        for line in SETUP {
            run(&mut script, &format!("- {line}")).await;
        }
        if !settings.is_empty() {
            cluster.kill(0);
            cluster.members[0].set_all(settings);
            cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
        }
        let proxy = Proxy::of(&cluster, &[]);
        let launch = Launch::new(&subject_etcdctl(), dir.path(), "console");
        let mut console =
            Server::spawn(&launch.args(&["console", "--writable", "--endpoints", &url]));
        console.expect_log("#secret=");
        let mut stack = Self {
            script: Script::new(&url),
            to_member: rpc::streams(&url),
            to_proxy: rpc::streams(&proxy.url()),
            console_link: console.log_text().lines().last().expect("the link").to_owned(),
            _console: console,
            url,
            proxy,
            cluster,
            dir,
        };
        stack.log_in_all().await;
        stack
    }

    async fn log_in_all(&mut self) {
        for user in ["root", "stranger", "tenant"] {
            run(&mut self.script, &format!("- login {user} secret")).await;
        }
    }

    /// Re-enables authentication and logs in again, because disabling it revokes all tokens.
    pub(crate) async fn enable_auth(&mut self) {
        run(&mut self.script, "- enable").await;
        self.log_in_all().await;
    }

    pub(crate) async fn add_user(&mut self, user: &str) {
        run(&mut self.script, &format!("root user-add {user} secret")).await;
        run(&mut self.script, &format!("- login {user} secret")).await;
    }

    /// Runs `etcdctl` as root.
    pub(crate) fn etcdctl(&self, command: &str) {
        let args: Vec<&str> = command.split(' ').chain(["--user=root:secret"]).collect();
        self.cluster.ctl_all().ok(&args);
    }

    pub(crate) async fn set_alarm(&self, alarm: AlarmType, is_raised: bool) {
        let mut maintenance = rpc::maintenance(self.to_member.clone());
        let status = maintenance.status(self.as_root(StatusRequest {})).await.expect("the status");
        let member_id = status.into_inner().header.expect("a header").member_id;
        let action = if is_raised { AlarmAction::Activate } else { AlarmAction::Deactivate };
        let request = AlarmRequest { action: action.into(), member_id, alarm: alarm.into() };
        // After `AuthDisable` the token is ignored.
        maintenance.alarm(self.as_root(request)).await.expect("root may change alarms");
    }

    fn as_root<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        let token = self.script.token("root").expect("root has logged in");
        request.metadata_mut().insert("token", token.parse().expect("plain text"));
        request
    }

    pub(crate) fn audit_records(&self) -> Vec<Value> {
        let text = std::fs::read_to_string(self.dir.join("audit.log")).expect("the audit log");
        // The last line may be incomplete.
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    pub(crate) async fn call(&self, entry: Entry, row: &Row, user: Option<&str>) -> String {
        let token = user.map(|user| self.script.token(user).expect("the user has logged in"));
        let json = row.json.replace("PEER", &self.cluster.members[0].peer_url);
        let path = || row.gateway_path().expect("the gateway serves this method");
        let request =
            |method, target: &str| Request::new(method, target).body("application/json", &json);
        match entry {
            Entry::Grpc => entry::grpc(&self.to_member, row, &json, token).await,
            Entry::GrpcProxy => entry::grpc(&self.to_proxy, row, &json, token).await,
            Entry::Json => entry::http(&self.url, request("POST", &path()), token),
            Entry::WebSocket => entry::websocket(&self.url, &path(), &json, token),
            Entry::Console => {
                let (url, secret) =
                    self.console_link.split_once("/console/#secret=").expect("a link");
                let request = request("POST", &path()).header("Host", "localhost");
                entry::http(url, request.header("x-console-secret", secret), token)
            }
            Entry::Http => {
                let (method, target) = row.name.split_once(':').expect("a method and a target");
                entry::http(&self.url, request(method, target), token)
            }
        }
    }
}

async fn run(script: &mut Script, line: &str) {
    let response = script.run(line).await;
    assert!(!response.contains("etcdserver:"), "{line}: {response}");
}
