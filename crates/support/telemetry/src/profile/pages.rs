//! Which page is what, as Go's `net/http/pprof` has it.

use crate::profile::form::Profile;
use crate::profile::{cpu, system};

/// The time of a profile that is asked for without one, as in Go.
const SECONDS_DEFAULT: u64 = 30;

/// A page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The status of HTTP.
    pub status: u16,
    /// What the body is.
    pub content_type: &'static str,
    /// The body.
    pub body: Vec<u8>,
}

/// The profiles that the first page lists, with what is to be said of them here.
const PROFILES: [(&str, &str); 7] = [
    ("block", "always empty: nothing counts how long threads wait for each other"),
    ("goroutine", "the threads of this process, by their names"),
    ("heap", "the memory that the system gives this process"),
    ("allocs", "the same"),
    ("mutex", "always empty"),
    ("threadcreate", "the threads of this process, by their names"),
    ("profile?seconds=30", "samples of what the processors do; it takes as long as it says"),
];

/// Returns the page with this name, of those below `/debug/pprof/`. It may take as long as the
/// query says, so it must not be called where others wait.
pub fn page(name: &str, query: &str) -> Page {
    let profile = match name {
        "" => return html(),
        "cmdline" => return text(200, command_line()),
        // Profiles have their names with them.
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
        "trace" => return text(404, "there are no execution traces\n".to_owned()),
        _ => return text(404, "Unknown profile\n".to_owned()),
    };
    let debug = parameter(query, "debug").and_then(|text| text.parse::<i64>().ok());
    if debug.unwrap_or(0) > 0 && name != "profile" {
        return text(200, profile.text(name));
    }
    Page { status: 200, content_type: "application/octet-stream", body: profile.encode() }
}

fn text(status: u16, body: String) -> Page {
    Page { status, content_type: "text/plain; charset=utf-8", body: body.into() }
}

fn html() -> Page {
    let mut body = "<html><head><title>/debug/pprof/</title></head><body>\n<ul>\n".to_owned();
    for (name, what) in PROFILES {
        let line = format!("<li><a href=\"{name}\">{name}</a>: {what}</li>\n");
        body.push_str(&line);
    }
    body.push_str("</ul>\n</body></html>\n");
    Page { status: 200, content_type: "text/html; charset=utf-8", body: body.into() }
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
    fn each_name_has_its_page() {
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
