//! Fetches a server's Prometheus metrics.

use std::time::Duration;

use quoin_client::Tls;
use quoin_client::v2::{Page, fetch_page};
use quoin_diagnose::ScrapedMetrics;
use tokio::time::timeout;

use crate::v2::with_scheme;

/// The timeout for fetching the metrics page.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the value of an unlabeled metric, or `None` if the request fails or the metric is
/// absent.
pub(super) async fn fetch_value(endpoint: &str, tls: Option<Tls>, name: &str) -> Option<f64> {
    let page = page(endpoint, tls, FETCH_TIMEOUT).await?;
    ScrapedMetrics::read(&String::from_utf8_lossy(&page.body)).value(name)
}

/// Fetches the metrics page, or returns `None` on an error or timeout.
pub(super) async fn page(endpoint: &str, tls: Option<Tls>, time_limit: Duration) -> Option<Page> {
    let url = url(endpoint, tls.as_ref());
    let tls = tls.unwrap_or_default();
    timeout(time_limit, fetch_page(&url, &tls, time_limit)).await.ok()?.ok()
}

/// Returns the URL of an endpoint's metrics page.
pub(super) fn url(endpoint: &str, tls: Option<&Tls>) -> String {
    format!("{}/metrics", with_scheme(endpoint, tls.is_some()))
}
