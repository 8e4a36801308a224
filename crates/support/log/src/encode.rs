//! Encodes records in zap's JSON and console formats. See `capnslog` for the etcd 3.4 format.

use std::fmt::Write as _;

use quoin_gocompat::GoDuration;
use time::OffsetDateTime;

use super::capnslog;
use super::record::{LogRecord, LogValue};

/// The log line format, set by `--log-format` and `--logger`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineFormat {
    /// One JSON object per line.
    Json,
    /// Tab-separated columns, with the fields as a JSON object in the last column.
    Console,
    /// Like `Console`, with timestamps in whole seconds. Used by `etcdutl`.
    ShortConsole,
    /// The format of etcd 3.4 and earlier, `--logger=capnslog`.
    Capnslog,
}

/// Appends the encoded `record` and a newline to `line`.
pub(super) fn encode(
    line: &mut String,
    format: LineFormat,
    record: &LogRecord,
    now: OffsetDateTime,
) {
    match format {
        LineFormat::Json => json(line, record, now),
        LineFormat::Console => {
            timestamp(line, now);
            console(line, record);
        }
        LineFormat::ShortConsole => {
            seconds(line, now);
            offset(line, now, ":");
            console(line, record);
        }
        LineFormat::Capnslog => capnslog::encode(line, record, now),
    }
    line.push('\n');
}

fn json(line: &mut String, record: &LogRecord, now: OffsetDateTime) {
    line.push_str("{\"level\":\"");
    line.push_str(record.level.name());
    line.push_str("\",\"ts\":\"");
    timestamp(line, now);
    if !record.logger.is_empty() {
        line.push_str("\",\"logger\":\"");
        escape(line, record.logger);
    }
    put(line, format_args!("\",\"caller\":\"{}\",\"msg\":", record.caller));
    string(line, &record.message);
    for (key, value) in &record.fields {
        line.push(',');
        field(line, key, value, "");
    }
    line.push('}');
}

/// Appends the console columns that follow the timestamp.
fn console(line: &mut String, record: &LogRecord) {
    put(line, format_args!("\t{}\t", record.level.name()));
    if !record.logger.is_empty() {
        put(line, format_args!("{}\t", record.logger));
    }
    put(line, format_args!("{}\t{}", record.caller, record.message));
    for (position, (key, value)) in record.fields.iter().enumerate() {
        line.push_str(if position == 0 { "\t{" } else { ", " });
        field(line, key, value, " ");
    }
    if !record.fields.is_empty() {
        line.push('}');
    }
}

/// Appends `"key":value`, with `space` after each colon and comma.
fn field(line: &mut String, key: &str, value: &LogValue, space: &str) {
    string(line, key);
    line.push(':');
    line.push_str(space);

    match value {
        LogValue::Text(text) => string(line, text),
        LogValue::Texts(texts) => {
            line.push('[');
            for (position, text) in texts.iter().enumerate() {
                if position > 0 {
                    line.push(',');
                    line.push_str(space);
                }
                string(line, text);
            }
            line.push(']');
        }
        LogValue::Bool(flag) => put(line, format_args!("{flag}")),
        LogValue::Int(number) => put(line, format_args!("{number}")),
        LogValue::Uint(number) => put(line, format_args!("{number}")),
        LogValue::Nanos(nanos) => put(line, format_args!("\"{}\"", GoDuration::from_nanos(*nanos))),
    }
}

fn string(line: &mut String, text: &str) {
    line.push('"');
    escape(line, text);
    line.push('"');
}

/// Appends JSON-escaped text. Like zap, leaves `<`, `>` and `&` unescaped.
fn escape(line: &mut String, text: &str) {
    for character in text.chars() {
        match character {
            '"' => line.push_str("\\\""),
            '\\' => line.push_str("\\\\"),
            '\n' => line.push_str("\\n"),
            '\r' => line.push_str("\\r"),
            '\t' => line.push_str("\\t"),
            control if control.is_control() => {
                put(line, format_args!("\\u{:04x}", u32::from(control)));
            }
            other => line.push(other),
        }
    }
}

/// Appends a timestamp in the Go layout `2006-01-02T15:04:05.000000Z0700`.
pub(crate) fn timestamp(line: &mut String, now: OffsetDateTime) {
    seconds(line, now);
    put(line, format_args!(".{:06}", now.microsecond()));
    offset(line, now, "");
}

fn seconds(line: &mut String, now: OffsetDateTime) {
    let (year, month, day) = (now.year(), u8::from(now.month()), now.day());
    let (hour, minute, second) = (now.hour(), now.minute(), now.second());
    put(line, format_args!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}"));
}

/// Appends the UTC offset, with `colon` between the hours and minutes.
fn offset(line: &mut String, now: OffsetDateTime, colon: &str) {
    let offset_minutes = now.offset().whole_minutes();
    if offset_minutes == 0 {
        line.push('Z');
        return;
    }
    let sign = if offset_minutes < 0 { '-' } else { '+' };
    let minutes = offset_minutes.unsigned_abs();
    put(line, format_args!("{sign}{:02}{colon}{:02}", minutes / 60, minutes % 60));
}

pub(super) fn put(line: &mut String, text: std::fmt::Arguments<'_>) {
    line.write_fmt(text).expect("writing to a string cannot fail");
}
