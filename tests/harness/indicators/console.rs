//! Loads the console's findings from `etcdctl console`, with the requests of `page/survey.js`.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};

use super::reading::ConsoleReport;
use crate::ctl::Etcdctl;
use crate::http::{Connection, Request};
use crate::server::Server;
use crate::wait;

/// The timeout of the page's requests.
const TIMEOUT: Duration = Duration::from_secs(5);
const LINK_PATTERN: &str = "/console/#secret=";
const UNIMPLEMENTED: &str = "HTTP 501";

/// A running `etcdctl console`.
pub(super) struct ConsoleProcess {
    /// The origin and the secret, or the output of a command that has failed.
    link: Result<(String, String), String>,
    _process: Server,
}

impl ConsoleProcess {
    pub(super) fn start(ctl: &Etcdctl, dir: &Path) -> Self {
        let mut process = Server::spawn(&ctl.launch(dir, "console"));
        let link = process.wait_log(LINK_PATTERN, wait::DEADLINE).map(|()| {
            let log = process.log_text();
            let link = log.lines().find_map(|line| line.split_once(LINK_PATTERN));
            let (origin, secret) = link.expect("the log has the link");
            (origin.to_owned(), secret.to_owned())
        });
        Self { link, _process: process }
    }

    /// Returns what the page shows with `endpoint` selected.
    pub(super) fn findings(&self, endpoint: usize) -> ConsoleReport {
        match self.load(endpoint) {
            Ok(findings) => ConsoleReport::Findings(findings),
            Err(error) if error.starts_with(UNIMPLEMENTED) => ConsoleReport::Unsupported,
            Err(error) => ConsoleReport::Failed(error),
        }
    }

    fn load(&self, endpoint: usize) -> Result<Value, String> {
        let post = |path: &str, body: Value| {
            let request = Request::new("POST", path).body("application/json", &body.to_string());
            let text = self.send(endpoint, request)?;
            serde_json::from_str::<Value>(&text).map_err(|error| format!("{path}: {error}"))
        };

        let status = post("/v3/maintenance/status", json!({}))?;
        let assessment = post("/v3/quoin/assess", json!({}))?;
        let metrics = self.send(endpoint, Request::new("GET", "/metrics"))?;

        let mut observation = assessment["states"].clone();
        observation["time"] = json!(UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs());
        observation["polled_member"] = status["header"]["member_id"].clone();
        observation["metrics"] = json!(metrics);
        observation["evidence"] = assessment.get("evidence").cloned().unwrap_or(json!([]));
        post("/console/diagnose", observation)
    }

    fn send(&self, endpoint: usize, request: Request) -> Result<String, String> {
        let (origin, secret) = self.link.as_ref()?;
        let request = request.header("Host", origin.trim_start_matches("http://"));
        let request = request.header("x-console-secret", secret);
        let request = request.header("x-console-endpoint", &endpoint.to_string());

        let response = Connection::new(origin).send_within(&request, TIMEOUT)?;
        match response.head.status {
            200 => Ok(response.text()),
            status => Err(format!("HTTP {status} for {}: {}", request.target, response.text())),
        }
    }
}
