//! Reports on the metrics URLs what a member waits for before it can open its data.

use std::sync::Arc;

use http::header::{CONNECTION, HeaderValue};
use http::{Response, StatusCode};
use quoin_peer::{StartupHandler, plain_text};
use tokio::sync::watch;

/// The current reason for a wait, as a phrase for the operator.
pub type WaitReason = watch::Receiver<String>;

/// Returns the handler of the metrics ports. It serves the probes and one metric.
#[must_use]
pub fn metrics_handler(reason: WaitReason) -> StartupHandler {
    Arc::new(move |request| {
        let response = respond(request.uri().path(), &reason.borrow());
        Box::pin(async move { Some(response) })
    })
}

fn respond(path: &str, reason: &str) -> Response<String> {
    let unavailable = StatusCode::SERVICE_UNAVAILABLE;
    let mut response = match path {
        // A restart would not shorten the wait.
        "/livez" | "/livez/serializable_read" => plain_text(StatusCode::OK, "ok"),
        "/health" => {
            plain_text(unavailable, &format!(r#"{{"health":"false","reason":{reason:?}}}"#))
        }
        "/metrics" => {
            plain_text(StatusCode::OK, &format!("quoin_startup_waiting{{reason={reason:?}}} 1"))
        }
        _ => plain_text(unavailable, &format!("this member is waiting to start: {reason}")),
    };

    // The next request may find the member started.
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(CONNECTION, close);
    response
}
