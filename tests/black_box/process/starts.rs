//! Tests failing and unusual startups: the exit code and the logged messages.
//!
//! The expected results come from etcd 3.7.1, and every case also runs against the reference etcd.
//! Intended differences are in `docs/differences.md` and `differences.txt`, and have no case here.

use std::fs;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

use quoin_tests::ports::free_port;
use quoin_tests::programs;
use quoin_tests::server::{Launch, READY, Server, shell_code};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;

/// The result of a startup: the member serves, or exits with a code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartupResult {
    Serves,
    Code(i32),
}

use StartupResult::{Code, Serves};

/// One startup case. `DIR`, `CLIENT` and `PEER` are placeholders for its directory, client URL and
/// peer URL.
struct Start {
    /// Overrides of the default flags: `--name=value` replaces one, and `--name` omits it.
    flags: &'static [&'static str],
    variables: &'static [(&'static str, &'static str)],
    prepare: fn(&Path),
    descriptors: Option<u32>,
    end: StartupResult,
    expected_log: &'static [&'static str],
    /// The text that quoin logs instead, if it has its own wording.
    own_log: Option<&'static str>,
}

const DEFAULT_CASE: Start = Start {
    flags: &[],
    variables: &[],
    prepare: |_| {},
    descriptors: None,
    end: Serves,
    expected_log: &[],
    own_log: None,
};

const fn with(
    flags: &'static [&'static str],
    end: StartupResult,
    expected_log: &'static [&'static str],
) -> Start {
    Start { flags, end, expected_log, ..DEFAULT_CASE }
}

const fn in_dir(
    prepare: fn(&Path),
    end: StartupResult,
    expected_log: &'static [&'static str],
) -> Start {
    Start { prepare, end, expected_log, ..DEFAULT_CASE }
}

fn make_dir(path: &Path, mode: u32) {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).expect("a new directory");
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("the directory exists");
}

fn write_file(path: &Path, text: &str) {
    fs::write(path, text).expect("a new file");
}

const VERIFY: &str = "failed to verify flags";
const BOOTSTRAP: &str = "bootstrap failed";
const DISCOVERY: &str = "discovery failed";

/// Cases for what already exists at the data directory's path.
fn directories() -> Vec<Start> {
    vec![
        DEFAULT_CASE,
        in_dir(|dir| make_dir(&dir.join("data"), 0o700), Serves, &[]),
        in_dir(
            |dir| make_dir(&dir.join("data"), 0o755),
            Serves,
            &[
                "check file permission",
                "directory \\\"DIR/data\\\" exist, but the permission is \\\"drwxr-xr-x\\\". The \
                 recommended permission is \\\"-rwx------\\\" to prevent possible unprivileged \
                 access to the data",
            ],
        ),
        in_dir(
            |dir| {
                make_dir(&dir.join("data"), 0o700);
                make_dir(&dir.join("data/member"), 0o750);
            },
            Serves,
            &["directory \\\"DIR/data/member\\\" exist, but the permission is \\\"drwxr-x---\\\""],
        ),
        in_dir(
            |dir| write_file(&dir.join("data"), ""),
            Code(1),
            &["failed to list data directory"],
        ),
        in_dir(
            |dir| make_dir(&dir.join("data/stuff"), 0o700),
            Serves,
            &["found invalid file under data directory", "\"filename\":\"stuff\""],
        ),
        in_dir(
            |dir| {
                make_dir(&dir.join("data/proxy"), 0o700);
                make_dir(&dir.join("data/member"), 0o700);
            },
            Code(1),
            &["invalid datadir; both member and proxy directories exist"],
        ),
    ]
}

/// Cases for paths, file descriptor limits and environment variables.
fn surroundings() -> Vec<Start> {
    vec![
        Start { flags: &["--data-dir=DIR/a/b/c"], ..DEFAULT_CASE },
        Start {
            flags: &["--data-dir=DIR/file/data"],
            prepare: |dir| write_file(&dir.join("file"), ""),
            end: Code(1),
            expected_log: &["failed to list data directory"],
            ..DEFAULT_CASE
        },
        Start {
            descriptors: Some(150),
            end: Code(1),
            expected_log: &["file descriptor limit of etcd process is too low; please set higher"],
            ..DEFAULT_CASE
        },
        Start { descriptors: Some(151), ..DEFAULT_CASE },
        Start {
            variables: &[("ETCD_NAME", "x")],
            end: Code(1),
            expected_log: &[
                "conflicting environment variable is shadowed by corresponding command-line flag",
            ],
            ..DEFAULT_CASE
        },
        Start {
            variables: &[("ETCD_UNKNOWN", "x")],
            expected_log: &["unrecognized environment variable"],
            ..DEFAULT_CASE
        },
        Start { flags: &["--name"], variables: &[("ETCD_NAME", "m1")], ..DEFAULT_CASE },
        Start {
            variables: &[("ETCD_HEARTBEAT_INTERVAL", "x")],
            end: Code(1),
            expected_log: &[VERIFY, "invalid value \\\"x\\\" for ETCD_HEARTBEAT_INTERVAL"],
            ..DEFAULT_CASE
        },
    ]
}

/// Malformed flags, which print the usage and exit with code 2.
fn malformed() -> Vec<Start> {
    let malformed = |flags, said| with(flags, Code(2), said);
    vec![
        malformed(&["--foo"], &["flag provided but not defined: -foo"]),
        malformed(&["--foo=bar"], &["flag provided but not defined: -foo"]),
        malformed(
            &["--heartbeat-interval=x"],
            &["invalid value \"x\" for flag -heartbeat-interval"],
        ),
        malformed(
            &["--heartbeat-interval=-1"],
            &["invalid value \"-1\" for flag -heartbeat-interval"],
        ),
        malformed(&["--grpc-keepalive-interval=x"], &["invalid value \"x\" for flag"]),
        malformed(&["--pre-vote=x"], &["invalid boolean value \"x\" for -pre-vote"]),
        malformed(
            &["--quota-backend-bytes=x"],
            &["invalid value \"x\" for flag -quota-backend-bytes"],
        ),
        malformed(&["--max-concurrent-streams=x"], &["invalid value \"x\" for flag"]),
        malformed(
            &["--listen-client-urls=foo"],
            &["invalid value \"foo\" for flag -listen-client-urls"],
        ),
        malformed(
            &["--listen-client-urls=http://localhost"],
            &["URL address does not have the form"],
        ),
        malformed(&["--listen-client-urls=ftp://127.0.0.1:1"], &["URL scheme must be http"]),
        malformed(&["--listen-client-urls=http://127.0.0.1:1/x"], &["URL must not contain a path"]),
        malformed(
            &["--listen-peer-urls=http://127.0.0.1"],
            &["URL address does not have the form"],
        ),
        malformed(&["--listen-metrics-urls=foo"], &["invalid value \"foo\" for flag"]),
        malformed(&["--initial-cluster-state=foo"], &["invalid value \"foo\" for flag"]),
        malformed(&["--feature-gates=X=true"], &["unrecognized feature gate: X"]),
        malformed(&["--cors=x"], &["invalid value \"x\" for flag -cors"]),
    ]
}

/// Settings that conflict with each other or with the environment, and exit with code 1.
fn conflicting() -> Vec<Start> {
    let refused = |flags, said| with(flags, Code(1), said);
    vec![
        refused(&["foo"], &["\\\"foo\\\" is not a valid flag"]),
        refused(&["--heartbeat-interval=0"], &[VERIFY]),
        refused(&["--heartbeat-interval=500", "--election-timeout=1000"], &[VERIFY]),
        refused(&["--election-timeout=60000"], &[VERIFY, "should be set less than 50000ms"]),
        refused(
            &["--listen-client-urls=http://example.com:1"],
            &[VERIFY, "expected IP in URL for binding"],
        ),
        refused(
            &["--listen-peer-urls=http://example.com:1"],
            &[VERIFY, "expected IP in URL for binding"],
        ),
        refused(&["--advertise-client-urls"], &[VERIFY, "advertise client URLs are not set"]),
        refused(&["--logger=foo"], &["unknown logger option \\\"foo\\\""]),
        refused(&["--log-outputs=DIR/none/log"], &["no such file or directory"]),
        refused(&["--auto-compaction-mode=foo", "--auto-compaction-retention=1"], &[VERIFY]),
        refused(&["--auto-compaction-retention=x"], &["error parsing CompactionRetention"]),
        refused(&["--discovery-token=x"], &[VERIFY]),
        refused(&["--discovery-srv=example.com"], &[VERIFY]),
        refused(&["--enable-log-rotation=true"], &["--log-outputs requires a single file path"]),
        refused(&["--tls-min-version=TLS1.0"], &[VERIFY]),
        refused(&["--auth-token=foo"], &[DISCOVERY, "auth: invalid auth options"]),
        refused(&["--auth-token=simple,x"], &[DISCOVERY, "auth: invalid auth options"]),
        refused(&["--listen-client-urls=PEER"], &[DISCOVERY, "bind: address already in use"]),
        refused(
            &["--listen-client-urls=http://203.0.113.1:1"],
            &["bind: cannot assign requested address"],
        ),
        refused(&["--initial-cluster=x=PEER"], &[BOOTSTRAP, DISCOVERY, "couldn't find local name"]),
        refused(&["--initial-cluster="], &[BOOTSTRAP, "couldn't find local name"]),
        refused(&["--initial-cluster=m1=PEER,m2=PEER"], &[BOOTSTRAP, "has duplicate url"]),
        refused(&["--initial-cluster=m1=http://127.0.0.1:1"], &[BOOTSTRAP, "but missing from"]),
        refused(&["--initial-cluster=foo"], &[DISCOVERY]),
    ]
}

/// Unusual settings that do not prevent startup.
fn odd() -> Vec<Start> {
    vec![
        with(&["--initial-cluster-token="], Serves, &[]),
        with(&["--listen-metrics-urls="], Serves, &[]),
        with(&["--snapshot-count=0"], Serves, &[]),
        with(&["--quota-backend-bytes=-1"], Serves, &["disabled backend quota"]),
        with(&["--quota-backend-bytes=9000000000"], Serves, &["quota exceeds the maximum"]),
        with(
            &["--max-request-bytes=20000000"],
            Serves,
            &[
                "exceeded recommended request limit",
                "\"max-request-size\":\"20 MB\"",
                "\"recommended-request-size\":\"10 MB\"",
            ],
        ),
        with(
            &["--watch-progress-notify-interval=1ms"],
            Serves,
            &["adjusting watch progress notify interval to minimum period"],
        ),
        with(&["--metrics=foo"], Serves, &[]),
        with(&["--advertise-client-urls=http://0.0.0.0:1"], Serves, &[]),
    ]
}

/// Configuration files that fail startup, with messages that show how they were parsed.
fn files() -> Vec<Start> {
    macro_rules! file {
        ($text:expr, $said:expr, $own:expr) => {
            Start {
                flags: &["--config-file=DIR/c.yml"],
                prepare: |dir| write_file(&dir.join("c.yml"), $text),
                end: Code(1),
                expected_log: &[$said],
                own_log: Some($own),
                ..DEFAULT_CASE
            }
        };
    }
    const URLS: &str = "listen-client-urls: URL scheme must be http, https, unix, or unixs: x";
    const TIMEOUTS: &str = "[8ms] should be at least as 5 times as --heartbeat-interval[3ms]";
    vec![
        file!("\u{feff}name: a\nlisten-client-urls: x\n", URLS, URLS),
        file!("base: &b {pre-vote: off}\n<<: *b\nlisten-client-urls: x\n", URLS, URLS),
        file!("quota-backend-bytes: 8_589_934_592\nlisten-client-urls: x\n", URLS, URLS),
        file!("Listen-Client-URLs: x\n", URLS, URLS),
        file!("listen-client-urls: x\n---\nname: [\n", URLS, URLS),
        file!("election-timeout: 010\nheartbeat-interval: 0x3\n", TIMEOUTS, TIMEOUTS),
        file!("name: no\n", "cannot unmarshal bool into", "c.yml:1: name is a boolean"),
        file!("name: 0x10\n", "cannot unmarshal number into", "c.yml:1: name is a number"),
        file!("pre-vote: \"yes\"\n", "cannot unmarshal string", "c.yml:1: pre-vote is a string"),
        file!("snapshot-count: -0.0\n", "unmarshal number -0", "snapshot-count is a number"),
        file!("name: a\n  b: c\n", "line 2: mapping values are not", "c.yml:2: invalid YAML"),
        file!("a: &x [*x]\n", "anchor 'x' value contains itself", "c.yml:1: invalid YAML"),
        file!("a: *x\n", "unknown anchor 'x' referenced", "c.yml:1: invalid YAML"),
        file!("<<: 1\n", "map merge requires map", "c.yml:1: invalid YAML: `<<` needs a mapping"),
        file!("a:\n\tb: c\n", "cannot start any token", "indent line 2 with spaces"),
        file!("- name\n", "cannot unmarshal array", "c.yml:1: expected lines of the form"),
        Start {
            flags: &["--config-file=DIR/none.yml"],
            end: Code(1),
            expected_log: &["open DIR/none.yml: no such file or directory"],
            ..DEFAULT_CASE
        },
        Start {
            flags: &["--config-file=DIR"],
            end: Code(1),
            expected_log: &["read DIR: is a directory"],
            ..DEFAULT_CASE
        },
    ]
}

/// Runs one case, and returns its result and the log.
fn outcome(program: &Path, start: &Start) -> (StartupResult, String) {
    let dir = TempDir::new("starts");
    let [client, peer] = [(); 2].map(|()| format!("http://127.0.0.1:{}", free_port()));
    let fill = |text: &str| {
        let text = text.replace("DIR", &dir.path().display().to_string());
        text.replace("CLIENT", &client).replace("PEER", &peer)
    };
    (start.prepare)(dir.path());
    let usual = [
        "--name=m1",
        "--data-dir=DIR/data",
        "--listen-client-urls=CLIENT",
        "--advertise-client-urls=CLIENT",
        "--listen-peer-urls=PEER",
        "--initial-advertise-peer-urls=PEER",
        "--initial-cluster=m1=PEER",
    ];
    let name_of = |flag: &str| flag.split('=').next().map(str::to_owned);
    let is_usual = |flag: &str| usual.iter().any(|usual| name_of(usual) == name_of(flag));
    let is_replaced = |usual: &str| start.flags.iter().any(|flag| name_of(flag) == name_of(usual));
    let kept = usual.into_iter().filter(|usual| !is_replaced(usual));
    // A default flag given without a value is omitted.
    let given = start.flags.iter().copied().filter(|flag| flag.contains('=') || !is_usual(flag));
    let args: Vec<String> = kept.chain(given).map(fill).collect();
    let mut launch = match start.descriptors {
        None => Launch::new(program, dir.path(), "start"),
        Some(limit) => {
            let script = format!("ulimit -n {limit}; exec \"$@\"");
            let program = program.display().to_string();
            Launch::new(Path::new("sh"), dir.path(), "start").args(&["-c", &script, "sh", &program])
        }
    };
    launch.args.extend(args);
    launch = start.variables.iter().fold(launch, |launch, (name, value)| launch.env(name, value));
    let mut server = Server::spawn(&launch);
    let end =
        wait::until_ok(&format!("{:?} serves or exits", start.flags), || match server.try_exit() {
            Some(status) => Ok(Code(shell_code(status))),
            None if server.log_text().contains(READY) => Ok(Serves),
            None => Err(server.log_tail()),
        });
    server.kill();
    let log = server.log_text().replace(&dir.path().display().to_string(), "DIR");
    (end, log)
}

/// Runs the cases against both quoin and etcd.
fn check(starts: &[Start]) {
    let all = [("quoin", programs::subject_etcd()), ("etcd", programs::reference_etcd())];
    let mut wrong = Vec::new();
    for (number, start) in starts.iter().enumerate() {
        for (whose, program) in &all {
            let (end, log) = outcome(program, start);
            let has_own = *whose == "quoin" && start.own_log.is_some();
            let expected = if has_own { start.own_log.as_slice() } else { start.expected_log };
            let missing: Vec<_> = expected.iter().filter(|text| !log.contains(**text)).collect();
            if end != start.end || !missing.is_empty() {
                let flags = start.flags;
                wrong.push(format!(
                    "{number} {flags:?}: {whose} {end:?} without {missing:?}\n{log}"
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Like etcd, a member must warn about a world-readable data directory, and reject a limit of 150
/// file descriptors.
#[test]
fn data_directory_and_environment_are_checked() {
    check(&directories());
    check(&surroundings());
}

#[test]
fn malformed_flags_exit_with_usage() {
    check(&malformed());
}

#[test]
fn conflicting_settings_are_rejected() {
    check(&conflicting());
}

/// See `crates/support/yaml/src/read/tests.rs` for the YAML dialect.
#[test]
fn config_files_are_parsed_like_etcd() {
    check(&files());
}

#[test]
fn unusual_settings_start_with_a_warning() {
    check(&odd());
}
