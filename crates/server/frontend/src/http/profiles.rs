//! The `/debug/pprof/` endpoints, enabled by `--enable-pprof` or `--log-level=debug`, as in etcd.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Response, StatusCode};
use http_body_util::Full;
use quoin_config::Config;
use quoin_telemetry::profile::Page;
use tokio::sync::Semaphore;

/// The path prefix of the profiling endpoints.
pub(super) const PREFIX: &[u8] = b"/debug/pprof/";
/// The maximum number of concurrent profile requests. Each may block a thread for 30 seconds while
/// it collects samples.
const PAGES_AT_ONCE: usize = 4;

static PAGES: Semaphore = Semaphore::const_new(PAGES_AT_ONCE);

/// Returns whether the profiling endpoints are enabled.
pub(super) fn are_served(config: &Config) -> bool {
    config.enable_pprof || config.log_level.eq_ignore_ascii_case("debug")
}

/// Serves the profiling endpoint `name`.
pub(super) async fn handle(name: String, query: String) -> Response<Full<Bytes>> {
    let Ok(place) = PAGES.try_acquire() else {
        return refused(StatusCode::TOO_MANY_REQUESTS);
    };
    let made = tokio::task::spawn_blocking(move || {
        let _place = place;
        quoin_telemetry::profile::page(&name, &query)
    });
    let Ok(Page { status, content_type, body }) = made.await else {
        return refused(StatusCode::INTERNAL_SERVER_ERROR);
    };
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::OK);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

fn refused(status: StatusCode) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::default());
    *response.status_mut() = status;
    response
}
