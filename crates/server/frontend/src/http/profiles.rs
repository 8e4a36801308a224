//! The `/debug/pprof/` endpoints, enabled by `--enable-pprof` or `--log-level=debug`, as in etcd.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Response, StatusCode};
use http_body_util::Full;
use quoin_config::Config;
use quoin_telemetry::profile::ProfileResponse;
use tokio::sync::Semaphore;

/// The path prefix of the profiling endpoints.
pub(super) const PREFIX: &[u8] = b"/debug/pprof/";
/// The maximum number of concurrent profile requests. Each may block a thread for 30 seconds while
/// it collects samples.
const CONCURRENT_PROFILES_MAX: usize = 4;

static PROFILES: Semaphore = Semaphore::const_new(CONCURRENT_PROFILES_MAX);

/// Returns whether the profiling endpoints are enabled. An embedded server has none, because the
/// CPU profiler installs a signal handler.
pub(super) fn is_enabled(config: &Config) -> bool {
    (config.enable_pprof || config.log_level.eq_ignore_ascii_case("debug"))
        && !quoin_critical_task::is_embedded()
}

/// Serves the profiling endpoint `name`.
pub(super) async fn handle(name: String, query: String) -> Response<Full<Bytes>> {
    let Ok(permit) = PROFILES.try_acquire() else {
        return empty_response(StatusCode::TOO_MANY_REQUESTS);
    };

    let rendered = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        quoin_telemetry::profile::page(&name, &query)
    });
    let Ok(ProfileResponse { status, content_type, body }) = rendered.await else {
        return empty_response(StatusCode::INTERNAL_SERVER_ERROR);
    };

    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::OK);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

fn empty_response(status: StatusCode) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::default());
    *response.status_mut() = status;
    response
}
