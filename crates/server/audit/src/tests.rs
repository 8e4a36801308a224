use std::cell::{Cell, RefCell};
use std::io::Write;
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use super::*;
use crate::queue::{QUEUED_BYTES_MAX, Timestamps};
use crate::record::{RECORD_BYTES_MAX, TEXT_BYTES_MAX};

impl writer::AuditSink for &mut Vec<u8> {}
impl writer::AuditSink for &Disk {}

fn queue() -> &'static AuditQueue {
    Box::leak(Box::default())
}

/// Parses each line and strips its timestamp. A line that is not JSON becomes null.
fn parse(bytes: &[u8]) -> Vec<Value> {
    let parse = |line| {
        let mut value: Value = serde_json::from_str(line).ok()?;
        value.as_object_mut()?.remove("ts")?;
        Some(value)
    };
    str::from_utf8(bytes).unwrap().lines().map(|line| parse(line).unwrap_or_default()).collect()
}

fn written(queue: &AuditQueue) -> Vec<u8> {
    let mut file = Vec::new();
    AuditWriter::new(&mut file, false).drain(queue);
    file
}

#[test]
fn completed_and_dropped_records_are_written() {
    let queue = queue();
    let mut record = AuditRecord::begin(queue, "Txn", "10.0.200.7:80".parse().ok());
    record.list("success", &["a", ""], |record, key| {
        record.text("key", key);
    });
    record.number("revision", 7).number("deleted", 0).id("lease", 255).flag("succeeded", false);
    record.end("OK");
    drop(AuditRecord::begin(queue, "Lock", "[::1]:80".parse().ok()));
    let expected = [
        json!({"op": "Txn", "remote": "10.0.200.7:80", "success": [{"key": "a"}, {}],
            "revision": 7, "lease": "ff", "succeeded": false, "result": "OK"}),
        json!({"op": "Lock", "remote": "[::1]:80", "result": "Abandoned"}),
    ];
    assert_eq!(parse(&written(queue)), expected);
}

#[test]
fn any_key_byte_yields_valid_json() {
    let queue = queue();
    for byte in 0..=u8::MAX {
        AuditRecord::begin(queue, "Put", None).text("key", [byte]);
    }
    let lines = parse(&written(queue));
    assert_eq!(lines.len(), 256);
    for (byte, line) in (0..128).zip(&lines) {
        assert_eq!(line["key"], char::from(byte).to_string());
    }
    assert_eq!(lines[255]["key_base64"], "/w==");
}

#[test]
fn oversized_keys_and_lists_are_truncated_and_marked() {
    let (queue, key) = (queue(), "k".repeat(5000));
    let mut record = AuditRecord::begin(queue, "Txn", None);
    record.list("success", &[(); 20_000], |record, ()| {
        record.text("key", &key);
    });
    record.end("OK");
    let file = written(queue);
    assert!(file.len() < RECORD_BYTES_MAX + 2 * TEXT_BYTES_MAX);
    let lines = parse(&file);
    let (last, items) = lines[0]["success"].as_array().unwrap().split_last().unwrap();
    assert_eq!(items[0], json!({"key": key[..TEXT_BYTES_MAX], "key_length": 5000}));
    assert_eq!(last["omitted"], 20_000 - items.len());
}

/// JSON escapes expand a byte sixfold, so 185 kB of compares could fill a record and hide the
/// delete that follows them.
#[test]
fn padding_hides_no_operation_and_is_dropped_on_rejection() {
    let queue = queue();
    for is_refused in [false, true] {
        let mut record = AuditRecord::begin(queue, "Txn", None);
        let key = |record: &mut AuditRecord, key: &&[u8]| {
            record.text("key", key);
        };
        record.list("compare", &[&[1; 1024][..]; 1536], key).list("success", &[&b"a"[..]], key);
        record.text("user", "ann");
        if is_refused {
            record.drop_long_lists();
        }
        record.end("any");
    }
    let lines = parse(&written(queue));
    assert_eq!(lines[0]["success"], json!([{"key": "a"}]));
    assert_eq!(lines[1], json!({"op": "Txn", "user": "ann", "shortened": true, "result": "any"}));
}

/// Any client can send a token that makes the member wait, then disconnect. A few hundred such
/// records must not rotate all other records out of the log.
#[test]
fn padding_is_dropped_from_abandoned_request() {
    let queue = queue();
    AuditRecord::begin(queue, "Txn", None).list("compare", &[[1; 1024]; 128], |record, key| {
        record.text("key", key);
    });
    let lines = parse(&written(queue));
    assert_eq!(lines, [json!({"op": "Txn", "shortened": true, "result": "Abandoned"})]);
}

#[test]
fn timestamps_are_zero_padded_and_roll_over() {
    let mut timestamps = Timestamps::default();
    for (micros, text) in [(42, "00.000042"), (999_999, "00.999999"), (1_000_000, "01.000000")] {
        let mut line = Vec::new();
        timestamps.begin_line(&mut line, UNIX_EPOCH + Duration::from_micros(micros));
        assert_eq!(line, format!("{{\"ts\":\"1970-01-01T00:00:{text}Z\",").as_bytes());
    }
}

#[test]
fn full_queue_drops_records_and_logs_their_count() {
    let queue = queue();
    let quarter = format!("\"key\":\"{}\"}}\n", "k".repeat(QUEUED_BYTES_MAX / 4));
    (0..7).for_each(|_| queue.push(quarter.as_bytes()));
    assert_eq!(queue.counts(), RecordCounts { records: 7, lost: 3 });
    assert_eq!(parse(&written(queue))[4..], [json!({"op": "AuditLost", "records": 3})]);
}

#[derive(Default)]
struct Disk {
    bytes: RefCell<Vec<u8>>,
    free: Cell<usize>,
}

impl Write for &Disk {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(self.free.get());
        self.free.set(self.free.get() - count);
        self.bytes.borrow_mut().extend(&bytes[..count]);
        if count == 0 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(count) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn gap_after_full_disk_is_reported_in_order() {
    let (queue, disk) = (queue(), Disk::default());
    let mut writer = AuditWriter::new(&disk, false);
    // The disk has space for a line and a half, then for nothing, then for everything.
    for (free, operations) in [(90, &["a", "b", "c"][..]), (0, &["d"]), (1000, &["e"])] {
        disk.free.set(free);
        operations
            .iter()
            .for_each(|operation| AuditRecord::begin(queue, operation, None).end("OK"));
        writer.drain(queue);
    }
    let ok = |operation| json!({"op": operation, "result": "OK"});
    let lost = json!({"op": "AuditLost", "records": 3});
    assert_eq!(parse(&disk.bytes.borrow()), [ok("a"), Value::Null, lost, ok("e")]);
    assert_eq!(queue.counts(), RecordCounts { records: 5, lost: 3 });
}

#[test]
fn escaping_does_not_inflate_large_record() {
    let queue = queue();
    let mut record = AuditRecord::begin(queue, "Txn", None);
    record.list("success", &[[1; 1023]; 1000], |record, key| {
        record.text("key", key);
    });
    record.end("OK");
    let file = written(queue);
    assert!(file.len() < 1_400_000, "{}", file.len());
    assert_eq!(parse(&file)[0]["success"][999]["key_base64"], "AQEB".repeat(341));
}

/// After `rm audit.log`, records must go to a new file or be counted as lost, never silently to the
/// deleted file.
#[test]
fn moved_file_is_reopened_or_records_count_as_lost() {
    let dir = std::env::temp_dir().join(format!("quoin-audit-moved-{}", std::process::id()));
    let path = dir.join("audit.log");
    let rotation = Rotation {
        max_bytes: u64::MAX,
        max_age_days: 0,
        max_backups: 0,
        uses_local_time: false,
        compresses: false,
    };
    let file = RotatedFile::open(&path, rotation, LogClock::system()).unwrap();
    let (queue, mut writer) = (queue(), AuditWriter::new(file, false));
    let mut record = |operation| {
        AuditRecord::begin(queue, operation, None).end("OK");
        writer.drain(queue);
        // A drain with no records must not write the gap notice to the deleted file.
        writer.drain(queue);
    };
    let operations = |path: &Path| -> Vec<Value> {
        parse(&fs::read(path).unwrap()).iter().map(|line| line["op"].clone()).collect()
    };
    record("a");
    fs::rename(&path, dir.join("renamed")).unwrap();
    record("b");
    assert_eq!(operations(&dir.join("renamed")), ["a"]);
    assert_eq!(operations(&path), ["AuditReopen", "b"]);
    fs::remove_dir_all(&dir).unwrap();
    record("c");
    assert_eq!(operations(&path), ["AuditReopen", "c"]);

    fs::remove_file(&path).unwrap();
    fs::create_dir(&path).unwrap();
    record("d");
    fs::remove_dir(&path).unwrap();
    record("e");
    assert_eq!(operations(&path), ["AuditReopen", "AuditLost", "e"]);
    assert_eq!(queue.counts(), RecordCounts { records: 5, lost: 1 });
    fs::remove_dir_all(&dir).unwrap();
}
