use std::cell::{Cell, RefCell};
use std::io::Write;
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use super::*;
use crate::queue::{QUEUED_BYTES_MAX, Timestamps};
use crate::record::{RECORD_BYTES_MAX, TEXT_BYTES_MAX};

impl writer::Output for &mut Vec<u8> {}
impl writer::Output for &Disk {}

fn queue() -> &'static Queue {
    Box::leak(Box::default())
}

/// The lines without their times; null for one that is not JSON.
fn parse(bytes: &[u8]) -> Vec<Value> {
    let parse = |line| {
        let mut value: Value = serde_json::from_str(line).ok()?;
        value.as_object_mut()?.remove("ts")?;
        Some(value)
    };
    str::from_utf8(bytes).unwrap().lines().map(|line| parse(line).unwrap_or_default()).collect()
}

fn written(queue: &Queue) -> Vec<u8> {
    let mut file = Vec::new();
    Writer::new(&mut file, false).drain(queue);
    file
}

#[test]
fn a_record_has_its_fields_also_if_it_is_dropped() {
    let queue = queue();
    let mut record = Record::begin(queue, "Txn", "10.0.200.7:80".parse().ok());
    record.list("success", &["a", ""], |record, key| {
        record.text("key", key);
    });
    record.number("revision", 7).number("deleted", 0).id("lease", 255).flag("succeeded", false);
    record.end("OK");
    drop(Record::begin(queue, "Lock", "[::1]:80".parse().ok()));
    let expected = [
        json!({"op": "Txn", "remote": "10.0.200.7:80", "success": [{"key": "a"}, {}],
            "revision": 7, "lease": "ff", "succeeded": false, "result": "OK"}),
        json!({"op": "Lock", "remote": "[::1]:80", "result": "Abandoned"}),
    ];
    assert_eq!(parse(&written(queue)), expected);
}

#[test]
fn no_byte_of_a_key_breaks_the_line() {
    let queue = queue();
    for byte in 0..=u8::MAX {
        Record::begin(queue, "Put", None).text("key", [byte]);
    }
    let lines = parse(&written(queue));
    assert_eq!(lines.len(), 256);
    for (byte, line) in (0..128).zip(&lines) {
        assert_eq!(line["key"], char::from(byte).to_string());
    }
    assert_eq!(lines[255]["key_base64"], "/w==");
}

#[test]
fn what_is_too_long_is_cut_and_says_so() {
    let (queue, key) = (queue(), "k".repeat(5000));
    let mut record = Record::begin(queue, "Txn", None);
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

/// Escapes are six times as long as their bytes. Comparisons of 185 kB filled a record, and the
/// deletion after them was only counted.
#[test]
fn padding_hides_no_operation_and_is_dropped_from_a_refusal() {
    let queue = queue();
    for is_refused in [false, true] {
        let mut record = Record::begin(queue, "Txn", None);
        let key = |record: &mut Record, key: &&[u8]| {
            record.text("key", key);
        };
        record.list("compare", &[&[1; 1024][..]; 1536], key).list("success", &[&b"a"[..]], key);
        record.text("user", "ann");
        if is_refused {
            record.shorten();
        }
        record.end("any");
    }
    let lines = parse(&written(queue));
    assert_eq!(lines[0]["success"], json!([{"key": "a"}]));
    assert_eq!(lines[1], json!({"op": "Txn", "user": "ann", "shortened": true, "result": "any"}));
}

/// Anybody could name a token that the member would wait for, and leave. A few hundred of such
/// records pushed all others out of the files.
#[test]
fn padding_is_dropped_from_a_request_that_was_abandoned() {
    let queue = queue();
    Record::begin(queue, "Txn", None).list("compare", &[[1; 1024]; 128], |record, key| {
        record.text("key", key);
    });
    let lines = parse(&written(queue));
    assert_eq!(lines, [json!({"op": "Txn", "shortened": true, "result": "Abandoned"})]);
}

#[test]
fn times_have_six_digits_and_follow_the_second() {
    let mut timestamps = Timestamps::default();
    for (micros, text) in [(42, "00.000042"), (999_999, "00.999999"), (1_000_000, "01.000000")] {
        let mut line = Vec::new();
        timestamps.begin_line(&mut line, UNIX_EPOCH + Duration::from_micros(micros));
        assert_eq!(line, format!("{{\"ts\":\"1970-01-01T00:00:{text}Z\",").as_bytes());
    }
}

#[test]
fn a_full_queue_drops_records_and_the_file_says_how_many() {
    let queue = queue();
    let quarter = format!("\"key\":\"{}\"}}\n", "k".repeat(QUEUED_BYTES_MAX / 4));
    (0..7).for_each(|_| queue.push(quarter.as_bytes()));
    assert_eq!(queue.counts(), Counts { records: 7, lost: 3 });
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
fn after_a_full_disk_the_gap_is_reported_in_its_place() {
    let (queue, disk) = (queue(), Disk::default());
    let mut writer = Writer::new(&disk, false);
    // There is room for a line and a half, then for nothing, then for all.
    for (free, operations) in [(90, &["a", "b", "c"][..]), (0, &["d"]), (1000, &["e"])] {
        disk.free.set(free);
        operations.iter().for_each(|operation| Record::begin(queue, operation, None).end("OK"));
        writer.drain(queue);
    }
    let ok = |operation| json!({"op": operation, "result": "OK"});
    let lost = json!({"op": "AuditLost", "records": 3});
    assert_eq!(parse(&disk.bytes.borrow()), [ok("a"), Value::Null, lost, ok("e")]);
    assert_eq!(queue.counts(), Counts { records: 5, lost: 3 });
}

#[test]
fn escapes_do_not_multiply_a_large_record() {
    let queue = queue();
    let mut record = Record::begin(queue, "Txn", None);
    record.list("success", &[[1; 1023]; 1000], |record, key| {
        record.text("key", key);
    });
    record.end("OK");
    let file = written(queue);
    assert!(file.len() < 1_400_000, "{}", file.len());
    assert_eq!(parse(&file)[0]["success"][999]["key_base64"], "AQEB".repeat(341));
}

/// After `rm audit.log`, records went to the deleted file and were not counted as lost.
#[test]
fn records_follow_the_path_or_are_counted_as_lost() {
    let dir = std::env::temp_dir().join(format!("quoin-audit-moved-{}", std::process::id()));
    let path = dir.join("audit.log");
    let rotation = Rotation {
        max_bytes: u64::MAX,
        max_age_days: 0,
        max_backups: 0,
        uses_local_time: false,
        compresses: false,
    };
    let file = RotatedFile::open(&path, rotation, Clock::system()).unwrap();
    let (queue, mut writer) = (queue(), Writer::new(file, false));
    let mut record = |operation| {
        Record::begin(queue, operation, None).end("OK");
        writer.drain(queue);
        // An idle pass must not report a gap into a deleted file.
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
    assert_eq!(queue.counts(), Counts { records: 5, lost: 1 });
    fs::remove_dir_all(&dir).unwrap();
}
