//! Gives each parser of user input a tenth of its limit, its limit, and more, under caps on memory
//! and CPU time. The tests compare CPU time, which the load of the machine does not change much.

use std::fs;
use std::path::Path;

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::http::{Connection, Request};
use quoin_tests::programs::{subject_etcd, subject_etcdctl};
use quoin_tests::wait;

const MEMORY_BYTES_MAX: u64 = 256 << 20;
const CPU_SECONDS_MAX: f64 = 30.0;
const MIB: usize = 1 << 20;

/// A generator of input, the largest count that is within the limit, and the error beyond it.
type Shape = (fn(usize) -> String, usize, &'static str);

fn numbered(count: usize, item: &str) -> String {
    (0..count).map(|number| item.replace('#', &format!("{number:05x}"))).collect()
}

/// Pads `text` with spaces to `bytes`.
fn padded(text: String, bytes: usize) -> String {
    let spaces = " ".repeat(bytes - text.len());
    text + &spaces
}

/// Returns a JSON object with `count` values, most of them in the array `name`.
fn objects(name: &str, count: usize) -> String {
    format!("{{\"{name}\":[{}{{}}]}}", "{},".repeat(count - 3))
}

fn nested(depth: usize) -> String {
    format!("{{\"a\": {}{}}}", "[".repeat(depth - 1), "]".repeat(depth - 1))
}

/// The limits that every reader of YAML has.
const YAML: [Shape; 2] = [
    (nested, 100, " limit"),
    (|bytes| format!("%TAG ! {}\n---\na: b\n", "b".repeat(bytes - 6)), 1024, "directive exceeds"),
];

/// Checks one parser. `parse` returns its output and its CPU seconds.
fn check(name: &str, shapes: &[Shape], mut parse: impl FnMut(&str) -> (String, f64)) {
    for &(generate, limit, error) in shapes {
        let counts = [limit / 10, limit, limit + 1, 3 * limit];
        let [tenth, full, _, _] = counts.map(|count| {
            let (output, seconds) = parse(&generate(count));
            println!("{name}, {count} ({error}): {seconds:.2} s");
            assert_eq!(output.contains(error), count > limit, "{name}, {count}: {output:.600}");
            assert!(seconds < CPU_SECONDS_MAX, "{name}, {count}: {seconds} s");
            seconds
        });
        // A quadratic parser takes 100 times as long. The constant covers the clock's resolution.
        assert!(full < 30.0 * tenth + 1.0, "{name} ({error}): {tenth} s, then {full} s");
    }
}

/// Checks a command that reads the file `input`.
fn check_command(command: &str, shapes: &[Shape]) {
    let cluster = Cluster::start(&subject_etcd(), 1, "parser-limits");
    let script = format!(
        "cd '{}'; PATH='{}'; ulimit -d {} -t {CPU_SECONDS_MAX}; time {command} 2>&1",
        cluster.dir().display(),
        subject_etcdctl().with_file_name("").display(),
        MEMORY_BYTES_MAX >> 10,
    );
    let bash = Etcdctl::bare(Path::new("bash")).env("TIMEFORMAT", "%U");
    let bash = bash.env("ETCDCTL_ENDPOINTS", &cluster.endpoints()[0]);
    check(command, shapes, |input| {
        fs::write(cluster.dir().join("input"), input).expect("the input is written");
        let outcome = bash.run(&["-c", &script]);
        let is_crash = outcome.code > 128 || outcome.stdout.contains("panicked");
        assert!(!is_crash, "{command}, {} bytes: {:.600}", input.len(), outcome.stdout);
        (outcome.stdout, outcome.stderr.trim().parse().expect("the CPU time"))
    });
}

/// Checks the body of a request to a member.
fn check_route(path: &str, shapes: &[Shape]) {
    let mut cluster =
        Cluster::start_with(&subject_etcd(), 1, "parser-limits", &[("enable-console", "true")]);
    let url = cluster.endpoints().remove(0);
    let server = cluster.server(0);
    let cpu_seconds = || quoin_tests::metrics::page(&url).value("process_cpu_seconds_total", &[]);
    check(path, shapes, |input| {
        let request = Request::new("POST", path).body("application/json", input);
        let before = cpu_seconds();
        let mut output = String::new();
        let peak = server.peak_memory_during(|| {
            // The member may close the connection before it has read an oversized body.
            let response = Connection::new(&url).send_within(&request, wait::DEADLINE);
            output = response.map_or("too large".to_owned(), |response| response.text());
        });
        assert!(peak < MEMORY_BYTES_MAX / 2, "{path}: {peak} bytes");
        (output, cpu_seconds() - before)
    });
}

#[test]
fn configuration_file_is_bounded() {
    let command = "etcd --check-config --config-file=input";
    check_command(command, &YAML);
    check_command(
        command,
        &[
            (|count| format!("a: [{}]", "0,".repeat(count - 3)), 400_000, "too complex"),
            (
                |count| format!("a: &a {}\nb: [{}]", "x".repeat(MIB / 16), "*a,".repeat(count)),
                254,
                "too complex",
            ),
        ],
    );
}

#[test]
fn context_file_is_bounded() {
    let command = "ETCDCTL_CONTEXT_FILE=input etcdctl context list";
    check_command(command, &YAML);
    check_command(
        command,
        &[
            (|bytes| format!("current-context: {}", "x".repeat(bytes)), 128, "at most 128 bytes"),
            (
                |bytes| {
                    padded(
                        format!("contexts:\n{}", numbered(bytes / 32, " c#: {endpoints: 'a:1'}\n")),
                        bytes,
                    )
                },
                MIB,
                "large",
            ),
        ],
    );
}

#[test]
fn input_lines_are_bounded() {
    let long_line: Shape = (|bytes| "x".repeat(bytes), 64 * MIB, "longer than 64 MiB");
    check_command(
        "etcdctl import input",
        &[
            (|count| objects("value", count), 10_000, "JSON values"),
            (nested, 100, "exceeded max depth"),
            long_line,
        ],
    );
    let words: Shape =
        (|count| format!("\n{}\n\n\n", "'put' ".repeat(count)), 1_000, "invalid syntax");
    check_command("etcdctl txn <input", &[words, long_line]);
}

#[test]
fn certificate_file_is_bounded() {
    let blocks = |bytes| padded("-----BEGIN CERTIFICATE-----\n".repeat(bytes / 28), bytes);
    check_command("etcdutl tls show input", &[(blocks, MIB, "large")]);
    check_command(
        "etcd --check-config --peer-cert-file=input --peer-key-file=input",
        &[(blocks, 16 * MIB, "large")],
    );
}

#[test]
fn request_bodies_are_bounded() {
    let keys = |bytes| padded(numbered(bytes / 12, "k#: [0]\n"), bytes);
    check_route("/console/validate?format=yaml", &YAML);
    check_route("/console/validate?format=yaml", &[(keys, MIB / 2, "large")]);

    let series =
        |bytes| padded(format!("{{\"metrics\":\"{}\"}}", numbered(bytes / 16, "m# 1\\n")), bytes);
    check_route(
        "/console/diagnose",
        &[(|count| objects("members", count), 16_384, "JSON values"), (series, 2 * MIB, "large")],
    );
    check_route(
        "/v2/members",
        &[
            (|count| objects("peerURLs", count), 100_000, "JSON values"),
            (nested, 500, "exceeded max depth"),
        ],
    );
    check_route("/v3/kv/txn", &[(nested, 10_000, "exceeded max depth")]);
}
