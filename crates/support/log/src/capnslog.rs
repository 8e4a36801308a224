//! Formats records like etcd 3.4 and earlier (`--logger=capnslog`), for operators and scripts that
//! depend on that format.
//!
//! ```text
//! 2006-01-02 15:04:05.000000 I | rafthttp: peer 286e74436b83a06a became active
//! ```
//!
//! A line has the local time, a level letter (C, E, W, N, I or D), and the Go package that logged
//! the message in etcd 3.4. One record can produce several lines. A record with no etcd 3.4
//! equivalent keeps its message and appends its fields: `etcdserver: saved snapshot
//! (snapshot-index=7)`.
//!
//! See `capnslog_table` for the mapping from records to etcd 3.4 messages.

use quoin_gocompat::{GoDuration, quote};
use time::OffsetDateTime;

use super::capnslog_table::{CapnslogTemplate, When, lines_of};
use super::clock::LogClock;
use super::encode::put;
use super::record::{Level, LogRecord, LogValue};

/// Appends the lines for `record`, without a trailing newline.
pub(super) fn encode(line: &mut String, record: &LogRecord, now: OffsetDateTime) {
    // Raft messages are complete sentences and are the same in both formats.
    if !record.logger.is_empty() {
        head(line, letter(record.level), record.logger, now);
        return push_escaped(line, &record.message);
    }

    let mut is_first = true;
    for template in lines_of(&record.message) {
        let Some(text) = fill(template, record) else { continue };
        if !is_first {
            line.push('\n');
        }
        is_first = false;
        head(line, template.letter.unwrap_or(letter(record.level)), template.package, now);
        push_escaped(line, &text);
    }

    if is_first {
        head(line, letter(record.level), package_of(record.caller.file), now);
        push_escaped(line, &record.message);
        fields(line, record);
    }
}

/// Formats `text` with the current time and no package name, as etcd's older tools do: `2006-01-02
/// 15:04:05.000000 I | text`.
pub fn capnslog_line(text: &str) -> String {
    let mut line = String::new();
    time_and_letter(&mut line, 'I', LogClock::system().local_time());
    push_escaped(&mut line, text);
    line.push('\n');
    line
}

fn head(line: &mut String, letter: char, package: &str, now: OffsetDateTime) {
    time_and_letter(line, letter, now);
    put(line, format_args!("{package}: "));
}

fn time_and_letter(line: &mut String, letter: char, now: OffsetDateTime) {
    let (year, month, day) = (now.year(), u8::from(now.month()), now.day());
    let (hour, minute, second) = (now.hour(), now.minute(), now.second());
    put(line, format_args!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}"));
    put(line, format_args!(".{:06} {letter} | ", now.microsecond()));
}

fn letter(level: Level) -> char {
    match level {
        Level::Debug => 'D',
        Level::Info => 'I',
        Level::Warn => 'W',
        Level::Error => 'E',
        Level::Dpanic | Level::Panic | Level::Fatal => 'C',
    }
}

/// Maps a quoin source file to the closest etcd 3.4 package, for records that are not in the table.
fn package_of(file: &str) -> &'static str {
    const PACKAGES: [(&str, &str); 10] = [
        ("config/src/startup", "embed"),
        ("peer/src", "rafthttp"),
        ("config/src", "etcdmain"),
        ("server/src/program", "etcdmain"),
        ("server/src/configure", "etcdmain"),
        ("/src/boot", "embed"),
        ("/src/serve", "embed"),
        ("/src/exporter", "embed"),
        ("server/grpc/src", "etcdserver/api/v3rpc"),
        ("/src/http", "etcdserver/api/etcdhttp"),
    ];
    let place = PACKAGES.iter().find(|(part, _)| file.contains(part));
    place.map_or("etcdserver", |(_, package)| package)
}

/// Appends text with control characters escaped, so that a peer or client cannot forge a log line.
fn push_escaped(line: &mut String, text: &str) {
    for character in text.chars() {
        match character {
            '\n' => line.push_str("\\n"),
            '\r' => line.push_str("\\r"),
            '\t' => line.push('\t'),
            control if control.is_control() => {
                put(line, format_args!("\\u{:04x}", u32::from(control)));
            }
            other => line.push(other),
        }
    }
}

fn fields(line: &mut String, record: &LogRecord) {
    for (position, (key, value)) in record.fields.iter().enumerate() {
        line.push_str(if position == 0 { " (" } else { ", " });
        put(line, format_args!("{key}="));
        push_escaped(line, &format_value(value, FieldFormat::Plain));
    }
    if !record.fields.is_empty() {
        line.push(')');
    }
}

/// Substitutes the record's fields for the `{key}` and `{key:form}` placeholders of a template.
/// Returns `None` if the template's condition is false or a field is missing.
fn fill(template: &CapnslogTemplate, record: &LogRecord) -> Option<String> {
    let value_of = |key: &str| {
        let field = record.fields.iter().find(|(name, _)| *name == key);
        field.map(|(_, value)| value)
    };

    let applies = match template.when {
        When::Always => true,
        When::Has(key) => value_of(key).is_some(),
        When::IsTrue(key) => value_of(key) == Some(&LogValue::Bool(true)),
        When::HasText(key) => {
            value_of(key).is_some_and(|it| !format_value(it, FieldFormat::Plain).is_empty())
        }
        When::Lacks(key) => value_of(key).is_none(),
    };
    if !applies {
        return None;
    }

    let mut text = String::new();
    let mut rest = template.text;
    while let Some((before, after)) = rest.split_once('{') {
        let (place, after) = after.split_once('}')?;
        let (key, form) = place.split_once(':').unwrap_or((place, ""));
        text.push_str(before);
        text.push_str(&format_value(value_of(key)?, FieldFormat::parse(form)));
        rest = after;
    }
    text.push_str(rest);
    Some(text)
}

/// The format of a substituted field value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FieldFormat {
    /// Like Go's `%v`.
    Plain,
    /// Like Go's `%q`.
    Quoted,
    /// A comma-separated list without brackets.
    Commas,
    /// A duration in whole milliseconds.
    Millis,
    /// A URL without its last path segment.
    Base,
}

impl FieldFormat {
    fn parse(text: &str) -> Self {
        match text {
            "q" => Self::Quoted,
            "," => Self::Commas,
            "ms" => Self::Millis,
            "base" => Self::Base,
            _ => Self::Plain,
        }
    }
}

fn format_value(value: &LogValue, form: FieldFormat) -> String {
    let mut text = String::new();
    match value {
        LogValue::Text(it) if form == FieldFormat::Quoted => text = quote(&**it),
        LogValue::Text(it) if form == FieldFormat::Base => {
            text.push_str(it.rsplit_once('/').map_or(it, |(base, _)| base));
        }
        LogValue::Text(it) => text.push_str(it),
        LogValue::Texts(texts) if form == FieldFormat::Commas => text = texts.join(","),
        LogValue::Texts(texts) => put(&mut text, format_args!("[{}]", texts.join(" "))),
        LogValue::Bool(flag) => put(&mut text, format_args!("{flag}")),
        LogValue::Int(number) => put(&mut text, format_args!("{number}")),
        LogValue::Uint(number) => put(&mut text, format_args!("{number}")),
        LogValue::Nanos(nanos) if form == FieldFormat::Millis => {
            put(&mut text, format_args!("{}ms", nanos / 1_000_000));
        }
        LogValue::Nanos(nanos) => text = GoDuration::from_nanos(*nanos).to_string(),
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;
    use std::time::Duration;

    use super::*;
    use crate::capnslog_table::TABLE;
    use crate::record;
    use crate::record::CallSite;

    /// 2020-10-19 20:37:26.303167 in UTC.
    fn instant() -> OffsetDateTime {
        let time = OffsetDateTime::from_unix_timestamp(1_603_139_846).expect("it is a time");
        time + Duration::from_micros(303_167)
    }

    fn lines(record: &LogRecord) -> Vec<String> {
        let mut text = String::new();
        encode(&mut text, record, instant());
        let lines = text.lines();
        lines
            .map(|line| {
                let rest = line.strip_prefix("2020-10-19 20:37:26.303167 ");
                rest.expect("each line has the time").to_owned()
            })
            .collect()
    }

    #[track_caller]
    fn check(record: LogRecord, expected: &[&str]) {
        assert_eq!(lines(&record), expected);
    }

    const PEER: &str = "6f840018249f939b";

    /// The expected lines were captured from etcd 3.4.23.
    #[test]
    fn peer_messages_match_etcd_34() {
        check(
            record!(Warn, "lost TCP streaming connection with remote peer",
                "stream-reader-type" => "stream MsgApp v2", "local-member-id" => "1",
                "remote-peer-id" => PEER, "error" => "EOF"),
            &["W | rafthttp: lost the TCP streaming connection with peer 6f840018249f939b \
               (stream MsgApp v2 reader)"],
        );
        check(
            record!(Info, "established TCP streaming connection with remote peer",
                "stream-writer-type" => "stream Message", "remote-peer-id" => PEER),
            &["I | rafthttp: established a TCP streaming connection with peer 6f840018249f939b \
               (stream Message writer)"],
        );
        check(
            record!(Warn, "peer became inactive (message send to peer failed)",
                "peer-id" => PEER,
                "error" => "failed to read 6f840018249f939b on stream Message (unexpected EOF)"),
            &[
                "E | rafthttp: failed to read 6f840018249f939b on stream Message (unexpected EOF)",
                "I | rafthttp: peer 6f840018249f939b became inactive (message send to peer failed)",
            ],
        );
        check(
            record!(Warn, "prober detected unhealthy status", "remote-peer-id" => PEER,
                "rtt" => Duration::ZERO,
                "error" => "dial tcp 127.0.0.1:2380: connect: connection refused"),
            &["W | rafthttp: health check for peer 6f840018249f939b could not connect: dial tcp \
               127.0.0.1:2380: connect: connection refused"],
        );
        check(
            record!(Warn, "closed TCP streaming connection with remote peer",
                "stream-writer-type" => "stream Message", "remote-peer-id" => PEER),
            &["I | rafthttp: closed the TCP streaming connection with peer 6f840018249f939b \
               (stream Message writer)"],
        );
        check(
            record!(Warn, "closed TCP streaming connection with remote peer",
                "stream-writer-type" => "stream Message", "local-member-id" => "1",
                "remote-peer-id" => PEER),
            &["W | rafthttp: closed an existing TCP streaming connection with peer \
               6f840018249f939b (stream Message writer)"],
        );
    }

    #[test]
    fn startup_messages_match_etcd_34() {
        let urls = |url: &str| vec![url.to_owned()];
        check(
            record!(Info, "starting an etcd server",
                "etcd-version" => "3.7.1", "git-sha" => "x", "go-version" => "go1",
                "go-os" => "linux", "go-arch" => "amd64", "max-cpu-set" => 2_u32,
                "max-cpu-available" => 2_u32, "member-initialized" => true, "name" => "s1",
                "data-dir" => "d1", "wal-dir" => "", "member-dir" => "d1/member",
                "force-new-cluster" => false, "heartbeat-interval" => Duration::from_millis(100),
                "election-timeout" => Duration::from_secs(1), "snapshot-count" => 100_000_u32,
                "initial-advertise-peer-urls" => urls("http://127.0.0.1:2380"),
                "advertise-client-urls" => urls("http://127.0.0.1:2379"),
                "initial-cluster" => ""),
            &[
                "I | etcdmain: etcd Version: 3.7.1",
                "I | etcdmain: Git SHA: x",
                "I | etcdmain: Go Version: go1",
                "I | etcdmain: Go OS/Arch: linux/amd64",
                "I | etcdmain: setting maximum number of CPUs to 2, total number of available CPUs \
                 is 2",
                "I | embed: name = s1",
                "I | embed: data dir = d1",
                "I | embed: member dir = d1/member",
                "I | embed: heartbeat = 100ms",
                "I | embed: election = 1000ms",
                "I | embed: snapshot count = 100000",
                "I | embed: advertise client URLs = http://127.0.0.1:2379",
                "I | embed: initial advertise peer URLs = http://127.0.0.1:2380",
                "I | embed: initial cluster = ",
            ],
        );
        check(
            record!(Info, "added member", "cluster-id" => "cd", "local-member-id" => "1",
                "added-peer-id" => "ab", "added-peer-peer-urls" => urls("http://a:1")),
            &["I | etcdserver/membership: added member ab [http://a:1] to cluster cd"],
        );
        check(
            record!(Info, "published local member to cluster through raft",
                "local-member-attributes" => "{Name:s1 ClientURLs:[http://a:1]}",
                "cluster-id" => "cd"),
            &["I | etcdserver: published {Name:s1 ClientURLs:[http://a:1]} to cluster cd"],
        );
        check(
            record!(Info, "serving client traffic insecurely; this is strongly discouraged!",
                "traffic" => "grpc+http", "address" => "127.0.0.1:2379"),
            &["N | embed: serving insecure client requests on 127.0.0.1:2379, this is strongly \
               discouraged!"],
        );
        check(
            record!(Info, "received signal; shutting down", "signal" => "terminated"),
            &["N | pkg/osutil: received terminated signal, shutting down..."],
        );
    }

    #[test]
    fn raft_messages_are_unchanged() {
        check(
            record!(Warn, "1 stepped down to follower since quorum is not active").named("raft"),
            &["W | raft: 1 stepped down to follower since quorum is not active"],
        );
    }

    #[test]
    fn unmapped_record_keeps_its_message_and_fields() {
        let mut record = record!(Warn, "news", "a" => "b c", "list" => vec!["x".to_owned()],
            "n" => 1_u32, "took" => Duration::from_millis(1500));
        record.caller = CallSite { file: "crates/server/peer/src/x.rs", line: 1 };
        check(record, &["W | rafthttp: news (a=b c, list=[x], n=1, took=1.5s)"]);
        let mut record = record!(Fatal, "the end");
        record.caller = CallSite { file: "crates/server/server/src/driver.rs", line: 1 };
        check(record, &["C | etcdserver: the end"]);
    }

    #[test]
    fn tool_line_has_no_package() {
        let line = capnslog_line("ignoring v3 raft entry");
        let (time, text) = line.split_at("2006-01-02 15:04:05.000000".len());
        assert_eq!(text, " I | ignoring v3 raft entry\n");
        assert_eq!(time.find('.'), Some(19), "{time}");
    }

    /// Untrusted text in a field must not be able to forge a log line.
    #[test]
    fn newline_in_a_field_is_escaped() {
        let record = record!(Warn, "news", "error" => "x\n2020 E | raft: forged");
        assert_eq!(lines(&record).len(), 1);
    }

    #[test]
    fn slow_requests_are_quoted() {
        check(
            record!(Warn, "apply request took too long", "took" => Duration::from_millis(250),
                "expected-duration" => Duration::from_millis(100),
                "prefix" => "read-only range ", "request" => "key:\"a\" ",
                "response" => "range_response_count:1 size:29"),
            &["W | etcdserver: read-only range request \"key:\\\"a\\\" \" with result \
               \"range_response_count:1 size:29\" took too long (250ms) to execute"],
        );
    }

    /// If a log message is reworded in its own crate, the table must be updated too. Otherwise the
    /// etcd 3.4 line is silently lost.
    #[test]
    fn every_table_message_is_logged_somewhere() {
        let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let children = |dir| std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        let mut text = String::new();
        for crate_dir in children(crates).flat_map(children) {
            // Skip this crate, which contains the table itself.
            if !crate_dir.ends_with("log") {
                read_sources(&crate_dir.join("src"), &mut text);
            }
        }
        for template in TABLE {
            let message = format!("\"{}\"", template.message);
            assert!(text.contains(&message), "no crate logs {message}");
        }
        let messages: BTreeSet<&str> = TABLE.iter().map(|template| template.message).collect();
        assert_eq!(messages.len(), TABLE.len(), "the table has duplicate messages");
    }

    fn read_sources(directory: &Path, text: &mut String) {
        for entry in std::fs::read_dir(directory).expect("the sources are readable") {
            let path = entry.expect("the sources are readable").path();
            if path.is_dir() {
                read_sources(&path, text);
            } else if path.extension().is_some_and(|kind| kind == "rs") {
                let source = std::fs::read_to_string(&path).expect("sources are text");
                // Join string literals that continue on the next line.
                let mut lines = source.split("\\\n");
                text.push_str(lines.next().unwrap_or_default());
                for line in lines {
                    text.push_str(line.trim_start());
                }
            }
        }
    }
}
