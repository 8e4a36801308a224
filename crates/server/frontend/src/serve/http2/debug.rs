//! Logs request headers to stderr, for debugging clients.
//!
//! Go's HTTP/2 library writes the same lines in etcd when `GODEBUG` contains `http2debug=2`.

use std::io::{self, Write as _};
use std::sync::LazyLock;

use http::header::HOST;
use quoin_gocompat::quote;
use quoin_http_codec::Http2Head;

/// Whether header logging is enabled. The environment is read only once.
pub(super) static LOGS_HEADERS: LazyLock<bool> = LazyLock::new(|| {
    let settings = std::env::var("GODEBUG").unwrap_or_default();
    settings.split(',').any(|setting| setting == "http2debug=2")
});

/// Writes a request's header fields to stderr.
pub(super) fn log_headers(head: &Http2Head) {
    let method = (":method", head.method.as_str().as_bytes());
    let path = (":path", head.path.as_str().as_bytes());
    let fields = head.headers.iter().map(|(name, value)| {
        let name = if name == HOST { ":authority" } else { name.as_str() };
        (name, value.as_bytes())
    });

    let mut text = String::new();
    for (name, value) in [method, path].into_iter().chain(fields) {
        let name = quote(name);
        let value = quote(value);
        text += &format!("http2: decoded hpack field header field {name} = {value}\n");
    }
    // Ignore the error if stderr is closed.
    drop(io::stderr().write_all(text.as_bytes()));
}
