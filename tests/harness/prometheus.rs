//! Runs a real Prometheus server that scrapes the members every second.

use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use crate::ports::free_port;
use crate::rpc::http_get;
use crate::server::{Launch, Server};
use crate::wait;

/// Startup timeout, generous enough for a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A running Prometheus server.
#[derive(Debug)]
pub struct Prometheus {
    url: String,
    _server: Server,
}

impl Prometheus {
    /// Starts Prometheus with its files in `dir`, scraping the URLs in `members` as the job `etcd`.
    ///
    /// # Panics
    /// If `prometheus` is missing or fails to start.
    pub fn start(dir: &Path, members: &[String]) -> Self {
        let targets: Vec<String> =
            members.iter().map(|url| format!("'{}'", url.trim_start_matches("http://"))).collect();
        let text = format!(
            "global: {{scrape_interval: 1s, scrape_timeout: 1s}}\nscrape_configs:\n\
             - {{job_name: etcd, static_configs: [{{targets: [{}]}}]}}\n",
            targets.join(", ")
        );
        Self::with_config(dir, &text)
    }

    /// Starts Prometheus with its files in `dir`, and `text` as its configuration.
    ///
    /// # Panics
    /// If `prometheus` is missing or fails to start.
    pub fn with_config(dir: &Path, text: &str) -> Self {
        let file = dir.join("prometheus.yml");
        std::fs::write(&file, text).expect("a new file");
        let address = format!("127.0.0.1:{}", free_port());
        let flags = [
            format!("--config.file={}", file.display()),
            format!("--storage.tsdb.path={}", dir.join("prometheus").display()),
            format!("--web.listen-address={address}"),
        ];
        let flags = flags.each_ref().map(String::as_str);
        let launch = Launch::new(Path::new("prometheus"), dir, "prometheus").args(&flags);
        let mut server = Server::spawn(&launch);
        let ready = server.wait_log("Server is ready to receive web requests", START_TIMEOUT);
        ready.unwrap_or_else(|error| panic!("{error}"));
        Self { url: format!("http://{address}"), _server: server }
    }

    /// Evaluates a PromQL instant query. An alert expression is firing if the result is not empty.
    ///
    /// # Panics
    /// If the expression is invalid.
    pub fn query(&self, expression: &str) -> Vec<f64> {
        let escaped: String = expression.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let (status, body) = http_get(&self.url, &format!("/api/v1/query?query={escaped}"));
        let answer: Value = serde_json::from_str(&body).unwrap_or_default();
        let results = answer["data"]["result"].as_array();
        let results = results.unwrap_or_else(|| panic!("{expression}: {status}\n{body}"));
        let value = |result: &Value| result["value"][1].as_str()?.parse().ok();
        results.iter().filter_map(value).collect()
    }

    /// Polls a query until its result is not empty, and returns the values.
    ///
    /// # Panics
    /// On timeout.
    pub fn wait_for(&self, what: &str, expression: &str) -> Vec<f64> {
        let what = format!("{what} has a value: {expression}");
        wait::until_value(&what, || self.query(expression), |values| !values.is_empty())
    }
}
