//! The routes under `/debug/pprof/`, modeled on Go's `net/http/pprof`.

use crate::profile::format::Profile;
use crate::profile::{cpu, system};

/// Default duration of a CPU profile, as in Go.
const SECONDS_DEFAULT: u64 = 30;

/// The HTTP response of a profiling endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProfileResponse {
    /// The HTTP status code.
    pub status: u16,
    /// The `Content-Type` header.
    pub content_type: &'static str,
    /// The response body.
    pub body: Vec<u8>,
}

/// The profiles listed on the index page, with their descriptions.
const PROFILES: [(&str, &str); 7] = [
    ("block", "always empty: blocking is not tracked"),
    ("goroutine", "threads of this process, by name"),
    ("heap", "resident memory of this process"),
    ("allocs", "same as heap"),
    ("mutex", "always empty"),
    ("threadcreate", "threads of this process, by name"),
    ("profile?seconds=30", "CPU profile; the request takes the given number of seconds"),
];

/// Serves the endpoint `name` under `/debug/pprof/`. A CPU profile blocks for the requested
/// duration, so do not call this on an event loop.
pub fn page(name: &str, query: &str) -> ProfileResponse {
    let profile = match name {
        "" => return html(),
        "cmdline" => return text(200, command_line()),
        // Profiles already include symbol names, so there is nothing to look up.
        "symbol" => return text(200, "num_symbols: 1\n".to_owned()),
        "profile" => {
            let seconds = parameter(query, "seconds").and_then(|text| text.parse().ok());
            match cpu::take(seconds.filter(|seconds| *seconds > 0).unwrap_or(SECONDS_DEFAULT)) {
                Ok(profile) => profile,
                Err(reason) => {
                    let reason = format!("Could not enable CPU profiling: {reason}\n");
                    return text(500, reason);
                }
            }
        }
        "goroutine" | "threadcreate" => system::threads(name),
        "heap" | "allocs" => system::memory(),
        "block" | "mutex" => Profile::of(&[("contentions", "count"), ("delay", "nanoseconds")]),
        "trace" => return text(404, "execution traces are not supported\n".to_owned()),
        _ => return text(404, "Unknown profile\n".to_owned()),
    };

    let debug = parameter(query, "debug").and_then(|text| text.parse::<i64>().ok());
    if debug.unwrap_or(0) > 0 && name != "profile" {
        return text(200, profile.text(name));
    }
    ProfileResponse {
        status: 200,
        content_type: "application/octet-stream",
        body: profile.encode(),
    }
}

fn text(status: u16, body: String) -> ProfileResponse {
    ProfileResponse { status, content_type: "text/plain; charset=utf-8", body: body.into() }
}

fn html() -> ProfileResponse {
    let mut body = "<html><head><title>/debug/pprof/</title></head><body>\n<ul>\n".to_owned();
    for (name, what) in PROFILES {
        let line = format!("<li><a href=\"{name}\">{name}</a>: {what}</li>\n");
        body.push_str(&line);
    }
    body.push_str("</ul>\n</body></html>\n");
    ProfileResponse { status: 200, content_type: "text/html; charset=utf-8", body: body.into() }
}

fn parameter<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
}

fn command_line() -> String {
    let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    words.collect::<Vec<_>>().join("\0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_endpoint_has_its_status_and_content_type() {
        for (name, status, kind) in [
            ("", 200, "text/html; charset=utf-8"),
            ("cmdline", 200, "text/plain; charset=utf-8"),
            ("symbol", 200, "text/plain; charset=utf-8"),
            ("heap", 200, "application/octet-stream"),
            ("goroutine", 200, "application/octet-stream"),
            ("mutex", 200, "application/octet-stream"),
            ("trace", 404, "text/plain; charset=utf-8"),
            ("x", 404, "text/plain; charset=utf-8"),
        ] {
            let page = page(name, "");
            assert_eq!((page.status, page.content_type), (status, kind), "{name}");
        }
        let threads = page("goroutine", "debug=1").body;
        let threads = String::from_utf8(threads).unwrap();
        assert!(threads.starts_with("goroutine profile: total "), "{threads}");
    }
}
