//! Size-based log file rotation.
//!
//! A full file is renamed as in etcd: `etcd.log` becomes `etcd-2026-01-02T15-04-05.000.log`. A
//! background thread then compresses and deletes rotated files according to the settings.
//!
//! Invariants:
//! - A file is limited to [`Rotation::max_bytes`]. If the rename fails, the file keeps growing, so
//!   no lines are lost.
//! - Only files that match this log's rotated name pattern are deleted.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flate2::Compression;
use flate2::write::GzEncoder;
use parking_lot::Mutex;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
use time::{Duration, OffsetDateTime, PrimitiveDateTime, UtcOffset};

use crate::clock::LogClock;

/// The permissions of a newly created log file, as in etcd.
const MODE: u32 = 0o600;
const COMPRESSED: &str = ".gz";
/// The timestamp format in the names of rotated files.
const TIME: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day]T[hour]-[minute]-[second].[subsecond digits:3]");

/// The rotation and retention settings for a log file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// The maximum file size before rotation.
    pub max_bytes: u64,
    /// The number of days after which a rotated file is deleted. 0 means no age limit.
    pub max_age_days: u32,
    /// The number of rotated files to keep. 0 keeps all.
    pub max_backups: usize,
    /// Whether rotated file names use local time instead of UTC.
    pub uses_local_time: bool,
    /// Whether rotated files are compressed with gzip.
    pub compresses: bool,
}

/// A log file that is rotated when it is full. A single write is never split across files.
pub struct RotatedFile {
    path: PathBuf,
    rotation: Rotation,
    clock: LogClock,
    file: File,
    bytes: u64,
    /// The timestamp in the name of the most recently rotated file.
    renamed_at: Option<OffsetDateTime>,
    /// Serializes the background threads that compress and delete rotated files.
    cleanup_lock: Arc<Mutex<()>>,
}

impl RotatedFile {
    /// Opens the file for appending, creating it and its directory if necessary.
    pub fn open(path: &Path, rotation: Rotation, clock: LogClock) -> io::Result<Self> {
        if let Some(directory) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            fs::create_dir_all(directory)?;
        }
        let file = OpenOptions::new().append(true).create(true).mode(MODE).open(path)?;
        let bytes = file.metadata()?.len();
        let cleanup_lock = Arc::default();
        Ok(Self {
            path: path.to_owned(),
            rotation,
            clock,
            file,
            bytes,
            renamed_at: None,
            cleanup_lock,
        })
    }

    /// Reopens the path if another process has removed, renamed or replaced the file, and returns
    /// whether it did. If the path cannot be opened, keeps writing to the renamed file.
    ///
    /// # Errors
    /// Fails if the file was deleted and cannot be recreated, because writes would then be lost.
    pub fn reopen_if_moved(&mut self) -> io::Result<bool> {
        let open = self.file.metadata()?;
        if !open.is_file() {
            return Ok(false);
        }
        let is_same = |found: fs::Metadata| (found.dev(), found.ino()) == (open.dev(), open.ino());
        if fs::metadata(&self.path).is_ok_and(is_same) {
            // Refresh the size, because another process may have truncated the file.
            self.bytes = open.len();
            // A link such as `/dev/stdout` can still resolve to a deleted file.
            let deleted = || io::Error::new(io::ErrorKind::NotFound, "the file was deleted");
            return if open.nlink() > 0 { Ok(false) } else { Err(deleted()) };
        }
        match Self::open(&self.path, self.rotation.clone(), self.clock) {
            Ok(Self { file, bytes, .. }) => (self.file, self.bytes) = (file, bytes),
            Err(_) if open.nlink() > 0 => return Ok(false),
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Renames the current file, opens a new one and starts the background cleanup.
    fn rotate(&mut self) -> io::Result<()> {
        let now = self.clock.local_time();
        let now = if self.rotation.uses_local_time { now } else { now.to_offset(UtcOffset::UTC) };
        // Keep timestamps unique: a second rotation in the same millisecond would overwrite the
        // first file.
        let now = self.renamed_at.map_or(now, |last| now.max(last + Duration::MILLISECOND));
        self.renamed_at = Some(now);

        let names = RotatedNames::of(&self.path);
        let mode = self.file.metadata().map_or(MODE, |found| found.permissions().mode());
        match fs::rename(&self.path, self.path.with_file_name(names.backup(now))) {
            // If another process already moved or removed the file, just create the new one.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        self.file = OpenOptions::new().append(true).create(true).mode(mode).open(&self.path)?;
        self.bytes = 0;

        self.start_cleanup(now);
        Ok(())
    }

    /// Deletes and compresses rotated files on a background thread.
    fn start_cleanup(&self, now: OffsetDateTime) {
        let path = self.path.clone();
        let rotation = self.rotation.clone();
        let cleanup_lock = Arc::clone(&self.cleanup_lock);

        // If the thread cannot be spawned, the next rotation retries the cleanup.
        drop(std::thread::Builder::new().name("log-files".to_owned()).spawn(move || {
            let _turn = cleanup_lock.lock();
            // Ignore errors: the logger has nowhere to report its own failures.
            drop(clean(&path, &rotation, now));
        }));
    }
}

impl Write for RotatedFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.bytes > 0 && self.bytes + line.len() as u64 > self.rotation.max_bytes {
            // If rotation fails, keep writing to the current file.
            drop(self.rotate());
        }
        let written = self.file.write(line)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// The name pattern of one log's rotated files.
struct RotatedNames {
    prefix: String,
    extension: String,
}

impl RotatedNames {
    fn of(path: &Path) -> Self {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let (stem, extension) = match name.rfind('.') {
            Some(dot) => name.split_at(dot),
            None => (name.as_str(), ""),
        };
        Self { prefix: format!("{stem}-"), extension: extension.to_owned() }
    }

    fn backup(&self, now: OffsetDateTime) -> String {
        let time = now.format(TIME).unwrap_or_default();
        format!("{}{time}{}", self.prefix, self.extension)
    }

    /// Returns the rotation time in a file name, or `None` if the name is not a rotated file of
    /// this log.
    fn time_in(&self, name: &str) -> Option<PrimitiveDateTime> {
        let name = name.strip_suffix(COMPRESSED).unwrap_or(name);
        let time = name.strip_prefix(&self.prefix)?.strip_suffix(&self.extension)?;
        let time = PrimitiveDateTime::parse(time, TIME).ok()?;

        // The parser also accepts a signed year. Only a file with exactly our name may be deleted.
        (self.backup(time.assume_utc()) == name).then_some(time)
    }
}

/// Deletes the rotated files that exceed the retention limits, and compresses the rest if enabled.
fn clean(path: &Path, rotation: &Rotation, now: OffsetDateTime) -> io::Result<()> {
    let names = RotatedNames::of(path);
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let mut found = Vec::new();
    for entry in fs::read_dir(directory.unwrap_or(Path::new(".")))? {
        let entry = entry?;
        if let Some(time) = entry.file_name().to_str().and_then(|name| names.time_in(name)) {
            found.push((time, entry.path()));
        }
    }

    // Sort newest first. A file and its partial compressed copy have the same timestamp and count
    // as one.
    found.sort_by(|one, other| other.cmp(one));

    let now = PrimitiveDateTime::new(now.date(), now.time());
    let days = i64::from(rotation.max_age_days);
    let mut last = None;
    let mut count = 0;
    let mut kept = Vec::new();
    let mut done = Ok(());
    for (time, file) in found {
        if last.replace(time) != Some(time) {
            count += 1;
        }

        let is_beyond = rotation.max_backups > 0 && count > rotation.max_backups;
        if is_beyond || days > 0 && now - time > Duration::days(days) {
            done = done.and(fs::remove_file(&file));
        } else if rotation.compresses && !is_compressed(&file) {
            kept.push(file);
        }
    }

    // Compress after deleting, because on a full disk compression needs the freed space.
    kept.iter().fold(done, |done, file| done.and(compress(file)))
}

fn is_compressed(file: &Path) -> bool {
    file.as_os_str().as_encoded_bytes().ends_with(COMPRESSED.as_bytes())
}

/// Replaces a file with a gzip copy. The copy is synced before the original is removed.
fn compress(path: &Path) -> io::Result<()> {
    let mut from = File::open(path)?;
    let mode = from.metadata()?.permissions().mode();
    let mut name = OsString::from(path);
    name.push(COMPRESSED);
    let mut options = OpenOptions::new();
    let to = options.write(true).create(true).truncate(true).mode(mode).open(&name)?;
    let mut encoder = GzEncoder::new(to, Compression::default());
    io::copy(&mut from, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::time::{Duration as Time, Instant, SystemTime};

    use flate2::read::GzDecoder;

    use super::*;

    fn rotation() -> Rotation {
        Rotation {
            max_bytes: 10,
            max_age_days: 0,
            max_backups: 2,
            uses_local_time: false,
            compresses: true,
        }
    }

    #[test]
    fn full_file_is_rotated_compressed_and_eventually_deleted() {
        let dir = std::env::temp_dir().join(format!("quoin-rotated-{}", std::process::id()));
        fs::remove_dir_all(&dir).ok();
        let path = dir.join("logs/etcd.log");
        // Use a frozen clock to check that rotations within one millisecond do not overwrite each
        // other.
        let clock = LogClock { now: || SystemTime::UNIX_EPOCH, offset: UtcOffset::UTC };
        let mut file = RotatedFile::open(&path, rotation(), clock).unwrap();
        let other = dir.join("logs/etcd-other.log");
        fs::write(&other, "not ours").unwrap();
        for line in ["one\n", "two\n", "three\n", "longer than a file\n", "five\n"] {
            file.write_all(line.as_bytes()).unwrap();
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), "five\n");
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, MODE);
        let started = Instant::now();
        let texts = loop {
            let names = fs::read_dir(dir.join("logs")).unwrap().map(|entry| entry.unwrap().path());
            let mut old: Vec<PathBuf> = names.filter(|name| is_compressed(name)).collect();
            old.sort();
            let count = fs::read_dir(dir.join("logs")).unwrap().count();
            if old.len() == 2 && count == 4 {
                break old
                    .iter()
                    .map(|name| {
                        let mut text = String::new();
                        GzDecoder::new(File::open(name).unwrap())
                            .read_to_string(&mut text)
                            .unwrap();
                        text
                    })
                    .collect::<Vec<_>>();
            }
            assert!(started.elapsed() < Time::from_secs(30), "{old:?} {count}");
            std::thread::sleep(Time::from_millis(5));
        };
        assert_eq!(texts, ["three\n", "longer than a file\n"]);
        assert!(other.exists());
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn only_timestamped_names_match_rotated_files() {
        let names = RotatedNames::of(Path::new("/x/etcd.log"));
        assert!(names.time_in("etcd-2026-01-02T15-04-05.000.log").is_some());
        assert!(names.time_in("etcd-2026-01-02T15-04-05.000.log.gz").is_some());
        for name in ["etcd.log", "etcd-x.log", "etcd-2026-01-02T15-04-05.000", "a-etcd.log"] {
            assert_eq!(names.time_in(name), None, "{name}");
        }
        assert_eq!(names.time_in("etcd-+2026-12-31T15-04-05.000.log"), None);
        for time in ["15-04-05", "15-04-05.0", "15-04-05.0000", "15:04:05.000", "23-59-60.000"] {
            assert_eq!(names.time_in(&format!("etcd-2026-12-31T{time}.log")), None, "{time}");
        }
        assert_eq!(RotatedNames::of(Path::new("log")).prefix, "log-");
    }
}
