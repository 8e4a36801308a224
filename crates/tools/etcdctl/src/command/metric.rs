//! What a server counts and measures, as Prometheus reads it.

use std::time::Duration;

use quoin_client::Tls;
use quoin_client::v2::{Page, fetch_page};
use quoin_diagnose::Metrics;
use tokio::time::timeout;

/// How long a server may take to answer.
const PATIENCE: Duration = Duration::from_secs(10);

/// Asks a server for a metric without labels; none if it does not have it.
pub(super) async fn ask(endpoint: &str, tls: Option<Tls>, name: &str) -> Option<f64> {
    let page = page(endpoint, tls, PATIENCE).await?;
    Metrics::read(&String::from_utf8_lossy(&page.body)).value(name)
}

/// Asks a server for all metrics; none if it does not answer in time.
pub(super) async fn page(endpoint: &str, tls: Option<Tls>, patience: Duration) -> Option<Page> {
    let url = url(endpoint, tls.as_ref());
    let tls = tls.unwrap_or_default();
    timeout(patience, fetch_page(&url, &tls, patience)).await.ok()?.ok()
}

/// Returns where a server has its metrics.
pub(super) fn url(endpoint: &str, tls: Option<&Tls>) -> String {
    match endpoint.contains("://") {
        true => format!("{endpoint}/metrics"),
        false if tls.is_some() => format!("https://{endpoint}/metrics"),
        false => format!("http://{endpoint}/metrics"),
    }
}
