//! A log file that gives way to another one when it is full.
//!
//! A full file is renamed: `etcd.log` becomes `etcd-2026-01-02T15-04-05.000.log`, as etcd has it.
//! A thread of its own then compresses and removes renamed files, as the settings say.
//!
//! Invariants:
//! - A file has at most [`Rotation::max_bytes`], unless it cannot be renamed: nothing is lost then.
//! - Only files with such a name are removed, and only those of this log.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use flate2::Compression;
use flate2::write::GzEncoder;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
use time::{Duration, OffsetDateTime, PrimitiveDateTime, UtcOffset};

use crate::clock::Clock;

/// The permissions of a first file, as in etcd.
const MODE: u32 = 0o600;
const COMPRESSED: &str = ".gz";
/// The time in the name of a renamed file.
const TIME: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day]T[hour]-[minute]-[second].[subsecond digits:3]");

/// When a log file gives way, and what becomes of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// The size of the largest file.
    pub max_bytes: u64,
    /// Days after which a file is removed; 0 for never.
    pub max_age_days: u32,
    /// The number of old files that are kept; 0 for all.
    pub max_backups: usize,
    /// Whether names have local time instead of UTC.
    pub uses_local_time: bool,
    /// Whether old files are compressed.
    pub compresses: bool,
}

/// A file that is renamed when it is full. One write is never divided between two files.
pub struct RotatedFile {
    path: PathBuf,
    rotation: Rotation,
    clock: Clock,
    file: File,
    bytes: u64,
    /// The time in the name of the file that was renamed last.
    renamed_at: Option<OffsetDateTime>,
    /// Held by the thread that looks after old files.
    upkeep: Arc<Mutex<()>>,
}

impl RotatedFile {
    /// Opens the file, and makes it and its directory if they are not there.
    pub fn open(path: &Path, rotation: Rotation, clock: Clock) -> io::Result<Self> {
        if let Some(directory) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            fs::create_dir_all(directory)?;
        }
        let file = OpenOptions::new().append(true).create(true).mode(MODE).open(path)?;
        let bytes = file.metadata()?.len();
        let upkeep = Arc::default();
        Ok(Self { path: path.to_owned(), rotation, clock, file, bytes, renamed_at: None, upkeep })
    }

    /// Opens the path again if another program has removed, renamed or replaced the file. Returns
    /// whether it did. A renamed file stays in use if the path cannot be opened.
    ///
    /// # Errors
    /// If the file is deleted and cannot be created again, so that writes would be lost.
    pub fn reopen_if_moved(&mut self) -> io::Result<bool> {
        let open = self.file.metadata()?;
        if !open.is_file() {
            return Ok(false);
        }
        let is_same = |found: fs::Metadata| (found.dev(), found.ino()) == (open.dev(), open.ino());
        if fs::metadata(&self.path).is_ok_and(is_same) {
            // It may have been truncated.
            self.bytes = open.len();
            // A link such as /dev/stdout still leads to a deleted file.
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

    /// Renames the file and begins another one.
    fn rotate(&mut self) -> io::Result<()> {
        let now = self.clock.local_time();
        let now = if self.rotation.uses_local_time { now } else { now.to_offset(UtcOffset::UTC) };
        // A second file with the same millisecond in its name would replace the first.
        let now = self.renamed_at.map_or(now, |last| now.max(last + Duration::MILLISECOND));
        self.renamed_at = Some(now);
        let names = Names::of(&self.path);
        let mode = self.file.metadata().map_or(MODE, |found| found.permissions().mode());
        match fs::rename(&self.path, self.path.with_file_name(names.backup(now))) {
            // Somebody else has moved or removed it: then only the new one is missing.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        self.file = OpenOptions::new().append(true).create(true).mode(mode).open(&self.path)?;
        self.bytes = 0;
        let (path, rotation) = (self.path.clone(), self.rotation.clone());
        let upkeep = Arc::clone(&self.upkeep);
        // The next file that is full tries again if there is no thread now.
        drop(std::thread::Builder::new().name("log-files".to_owned()).spawn(move || {
            let _turn = upkeep.lock().unwrap_or_else(PoisonError::into_inner);
            // Nobody is left to tell: this is the log.
            drop(clean(&path, &rotation, now));
        }));
        Ok(())
    }
}

impl Write for RotatedFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.bytes > 0 && self.bytes + line.len() as u64 > self.rotation.max_bytes {
            // One that cannot be renamed goes on.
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

/// How the files of one log are called.
struct Names {
    prefix: String,
    extension: String,
}

impl Names {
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

    /// Returns when a file was renamed; none if it is no old file of this log.
    fn time_in(&self, name: &str) -> Option<PrimitiveDateTime> {
        let name = name.strip_suffix(COMPRESSED).unwrap_or(name);
        let time = name.strip_prefix(&self.prefix)?.strip_suffix(&self.extension)?;
        PrimitiveDateTime::parse(time, TIME).ok()
    }
}

/// Removes and compresses old files.
fn clean(path: &Path, rotation: &Rotation, now: OffsetDateTime) -> io::Result<()> {
    let names = Names::of(path);
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let mut found = Vec::new();
    for entry in fs::read_dir(directory.unwrap_or(Path::new(".")))? {
        let entry = entry?;
        if let Some(time) = entry.file_name().to_str().and_then(|name| names.time_in(name)) {
            found.push((time, entry.path()));
        }
    }
    // The newest first. One that is being compressed counts once with its copy.
    found.sort_by(|one, other| other.cmp(one));
    let now = PrimitiveDateTime::new(now.date(), now.time());
    let days = i64::from(rotation.max_age_days);
    let (mut last, mut count, mut kept) = (None, 0, Vec::new());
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
    // Only when the others are gone: on a full disk nothing can be compressed before.
    kept.iter().fold(done, |done, file| done.and(compress(file)))
}

fn is_compressed(file: &Path) -> bool {
    file.as_os_str().as_encoded_bytes().ends_with(COMPRESSED.as_bytes())
}

/// Puts a compressed file in the place of a file. It is whole before the other one goes.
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
    fn a_full_file_is_renamed_compressed_and_in_the_end_removed() {
        let dir = std::env::temp_dir().join(format!("quoin-rotated-{}", std::process::id()));
        fs::remove_dir_all(&dir).ok();
        let path = dir.join("logs/etcd.log");
        // Files that filled up within one millisecond once replaced each other.
        let clock = Clock { now: || SystemTime::UNIX_EPOCH, offset: UtcOffset::UTC };
        let mut file = RotatedFile::open(&path, rotation(), clock).unwrap();
        let other = dir.join("logs/etcd-other.log");
        fs::write(&other, "not ours").unwrap();
        for line in ["one\n", "two\n", "three\n", "longer than a file\n", "five\n"] {
            file.write_all(line.as_bytes()).unwrap();
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), "five\n");
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, MODE);
        let began = Instant::now();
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
            assert!(began.elapsed() < Time::from_secs(30), "{old:?} {count}");
            std::thread::sleep(Time::from_millis(5));
        };
        assert_eq!(texts, ["three\n", "longer than a file\n"]);
        assert!(other.exists());
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn only_files_with_a_time_are_old_ones() {
        let names = Names::of(Path::new("/x/etcd.log"));
        assert!(names.time_in("etcd-2026-01-02T15-04-05.000.log").is_some());
        assert!(names.time_in("etcd-2026-01-02T15-04-05.000.log.gz").is_some());
        for name in ["etcd.log", "etcd-x.log", "etcd-2026-01-02T15-04-05.000", "a-etcd.log"] {
            assert_eq!(names.time_in(name), None, "{name}");
        }
        assert_eq!(Names::of(Path::new("log")).prefix, "log-");
    }
}
