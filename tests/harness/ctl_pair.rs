//! Pairs an `etcdctl` with a server that has fixed IDs, so that the output of two such pairs can be
//! compared.
//!
//! Normalization removes only the parts that cannot match: server addresses, durations, file sizes,
//! the tool's own log lines, and the usage text after an error.

use std::path::Path;

use serde_json::Value;

use crate::cluster::Member;
use crate::ctl::{Etcdctl, Outcome};
use crate::rpc;
use crate::server::Server;
use crate::temp_dir::TempDir;
use crate::wait;

/// Placeholder for normalized values.
const VARIES: &str = "VARIES";

/// One side of a comparison: an `etcdctl` and its server.
#[derive(Debug)]
pub struct Side {
    /// The `etcdctl` runner, pointed at the server.
    pub ctl: Etcdctl,
    address: String,
    _server: Server,
}

/// Waits until the cluster version and then the storage version are set, which etcd does only after
/// it reports readiness.
///
/// # Panics
/// If they are not set in time.
pub fn wait_for_versions(url: &str) {
    let read = || rpc::http_get(url, "/version").1.parse::<Value>().expect("JSON");
    wait::until_value("the versions are set", read, |versions| {
        let cluster = &versions["etcdcluster"];
        // etcd before 3.6 has no storage version.
        cluster != "not_decided" && versions.get("storage").is_none_or(|it| it == cluster)
    });
}

impl Side {
    /// Starts `server` with the same IDs as `twin`, in the subdirectory `role` of `dir`.
    ///
    /// # Panics
    /// If the server fails to start.
    pub fn start(server: &Path, tool: &Path, twin: &Member, dir: &TempDir, role: &str) -> Self {
        let (server, url) = twin.start_twin(server, &dir.join(role));
        wait_for_versions(&url);
        let address = url.replace("http://", "");
        let ctl = Etcdctl::new(tool, &[url]);
        Self { ctl, address, _server: server }
    }

    /// Runs a command line, split at spaces; `''` denotes an empty argument.
    pub fn run(&self, line: &str, input: &str) -> Outcome {
        let args: Vec<&str> =
            line.split(' ').map(|arg| if arg == "''" { "" } else { arg }).collect();
        self.run_args(&args, input)
    }

    /// Runs a command and returns its normalized output.
    pub fn run_args(&self, args: &[&str], input: &str) -> Outcome {
        let outcome = self.ctl.run_with_input(args, input);
        Outcome {
            stdout: self.normal(&outcome.stdout),
            stderr: self.normal(without_usage(&without_log(&outcome.stderr))),
            code: outcome.code,
        }
    }

    fn normal(&self, text: &str) -> String {
        let text = text.replace(&self.address, "127.0.0.1:CLIENT");
        let text = hide_patch_release(&text);
        let fields: Vec<&str> = text.split(", ").map(hide_size).collect();
        hide_varying(&hide_cells(&fields.join(", ")))
    }
}

/// Removes what differs between etcd 3.7.1, which quoin reports, and the reference: the patch
/// number, and a second `RaftTerm` line in `endpoint status -w fields`.
pub fn hide_patch_release(text: &str) -> String {
    let text = text.replace("3.7.5", "3.7.1");
    let lines: Vec<&str> = text.split('\n').collect();
    let is_repeated = |at: usize| {
        at > 0
            && lines[at].starts_with("\"RaftTerm\"")
            && lines[at - 1].starts_with("\"RaftIndex\"")
    };
    let kept = (0..lines.len()).filter(|at| !is_repeated(*at)).map(|at| lines[at]);
    kept.collect::<Vec<&str>>().join("\n")
}

/// Removes the tool's log lines, which are JSON objects starting with `level`.
fn without_log(text: &str) -> String {
    let lines = text.lines().filter(|line| !line.starts_with("{\"level\":"));
    lines.map(|line| format!("{line}\n")).collect()
}

/// Removes the usage text: quoin words its flag descriptions differently, but the preceding error
/// must match etcd's.
fn without_usage(text: &str) -> &str {
    text.split_once("\nUsage:\n").map_or(text, |(error, _)| error)
}

/// Masks the database size and its unused percentage, which depend on when it was last written.
fn hide_size(field: &str) -> &str {
    let varies = field.ends_with(" kB") || field.ends_with('%');
    if varies { VARIES } else { field }
}

/// Masks sizes and durations in table cells, and removes the column padding that depends on them.
fn hide_cells(text: &str) -> String {
    let shown = |line: &str| {
        if line.starts_with(['\u{250c}', '\u{251c}', '\u{2514}']) {
            return line.replace('\u{2500}', "");
        }
        if !line.starts_with('\u{2502}') {
            return line.to_owned();
        }
        let hidden = |cell: &str| {
            let cell = hide_size(cell.trim());
            let is_duration = cell.ends_with('s') && cell.starts_with(|c: char| c.is_ascii_digit());
            if is_duration { VARIES.to_owned() } else { cell.to_owned() }
        };
        line.split('\u{2502}').map(hidden).collect::<Vec<String>>().join("\u{2502}")
    };
    text.split('\n').map(shown).collect::<Vec<String>>().join("\n")
}

/// Masks every duration and size that follows a known label, because they vary between runs.
fn hide_varying(text: &str) -> String {
    let mut rest = text;
    let mut result = String::new();
    while let Some((before, label)) = next_label(rest) {
        result.push_str(&rest[..before + label.len()]);
        rest = &rest[before + label.len()..];
        let is_part = |c: char| c.is_ascii_alphanumeric() || c == '.' || c == '\u{b5}';
        let after = rest.trim_start_matches(is_part);
        if after.len() < rest.len() {
            result.push_str(VARIES);
        }
        rest = after;
    }
    result + rest
}

fn next_label(text: &str) -> Option<(usize, &'static str)> {
    let labels = [
        "took = ",
        "]. took ",
        "remaining(",
        "\"took\":\"",
        "\"Took\" : ",
        "\"ttl\":",
        "\"TTL\" : ",
        "\"dbSize\":",
        "\"dbSizeInUse\":",
        "\"DBSize\" : ",
        "\"DBSizeInUse\" : ",
    ];
    let found = labels.iter().filter_map(|label| text.find(label).map(|at| (at, *label)));
    found.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masks_only_varying_values() {
        assert_eq!(hide_varying("took = 1.5ms\nnext 2ms"), "took = VARIES\nnext 2ms");
        assert_eq!(hide_varying(r#"{"took":"12.1us","x":3}"#), r#"{"took":"VARIES","x":3}"#);
        assert_eq!(hide_varying("took = "), "took = ");
        let table =
            "\u{250c}\u{2500}\u{252c}\u{2500}\u{2510}\n\u{2502} 3ms \u{2502} as \u{2502}\nms";
        let hidden = "\u{250c}\u{252c}\u{2510}\n\u{2502}VARIES\u{2502}as\u{2502}\nms";
        assert_eq!(hide_cells(table), hidden);
    }
}
