//! The heads of calls, written out for those who look for a fault in a client.
//!
//! etcd's libraries write them if `GODEBUG` has `http2debug=2`. Whoever knows that finds the same
//! lines here.

use std::io::{self, Write as _};
use std::sync::LazyLock;

use http::header::HOST;
use quoin_gocompat::quote;
use quoin_http_codec::Head;

/// Whether heads are written. Read once: nobody pays for it otherwise.
pub(super) static SHOWS_HEADS: LazyLock<bool> = LazyLock::new(|| {
    let settings = std::env::var("GODEBUG").unwrap_or_default();
    settings.split(',').any(|setting| setting == "http2debug=2")
});

/// Writes the fields of a head.
pub(super) fn show(head: &Head) {
    let method = (":method", head.method.as_str().as_bytes());
    let path = (":path", head.path.as_str().as_bytes());
    let fields = head.headers.iter().map(|(name, value)| {
        let name = if name == HOST { ":authority" } else { name.as_str() };
        (name, value.as_bytes())
    });
    let mut text = String::new();
    for (name, value) in [method, path].into_iter().chain(fields) {
        let (name, value) = (quote(name), quote(value));
        text += &format!("http2: decoded hpack field header field {name} = {value}\n");
    }
    // Whoever closed the output does not want to read it.
    drop(io::stderr().write_all(text.as_bytes()));
}
