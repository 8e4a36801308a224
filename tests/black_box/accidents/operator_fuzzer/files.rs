//! Operations on the files of stopped members and of backups.

use std::path::{Path, PathBuf};

use quoin_tests::ctl::Etcdctl;
use quoin_tests::member_files::files_under;
use quoin_tests::rng::Rng;

use super::workload::VALUE_MARK;

/// Returns all files under `dir`, sorted, except preallocated and incomplete ones.
pub(crate) fn list(dir: &Path) -> Vec<PathBuf> {
    let mut files = files_under(dir);
    files.retain(|it| it.extension().is_none_or(|it| it != "tmp") && !text(it).contains('#'));
    files
}

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().expect("the paths of a test are UTF-8")
}

/// Removes a file or a directory, if it exists.
pub(crate) fn remove(path: &Path) {
    if path.is_dir() {
        std::fs::remove_dir_all(path).expect("the directory can be removed");
    } else if path.exists() {
        std::fs::remove_file(path).expect("the file can be removed");
    }
}

pub(crate) fn rename(from: &Path, to: &Path) {
    remove(to);
    std::fs::rename(from, to).expect("the file can be renamed");
}

pub(crate) fn tar(args: &[&str]) -> String {
    Etcdctl::bare(Path::new("tar")).ok(args)
}

pub(crate) fn pack(dir: &Path, archive: &Path) {
    tar(&["-C", text(dir), "--exclude=*.tmp", "--sparse", "-cf", text(archive), "member"]);
}

/// Unpacks `archive` over the existing contents of `dir`.
pub(crate) fn unpack(archive: &Path, dir: &Path) {
    std::fs::create_dir_all(dir).expect("the directory can be created");
    tar(&["-C", text(dir), "-xf", text(archive)]);
}

/// Reads at most the first MiB of a file, and trims trailing zeros, which are preallocated space in
/// a WAL segment.
pub(crate) fn contents(path: &Path) -> Vec<u8> {
    use std::io::Read as _;
    let mut bytes = Vec::new();
    if let Ok(file) = std::fs::File::open(path) {
        file.take(1 << 20).read_to_end(&mut bytes).expect("the file can be read");
    }
    bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
    bytes
}

fn open(path: &Path) -> std::fs::File {
    std::fs::File::options().write(true).open(path).expect("the file can be opened")
}

/// Truncates at least one byte of data, and returns the new length.
pub(crate) fn truncate(path: &Path, rng: &mut Rng) -> u64 {
    let length = contents(path).len() as u64;
    let choices = [0, length.saturating_sub(1), rng.below(length), rng.below(length)];
    let length = *rng.pick(&choices);
    open(path).set_len(length).expect("the file can be truncated");
    length
}

/// Flips one bit, preferably in a value, and returns its offset. An empty file gains a byte.
pub(crate) fn flip_bit(path: &Path, rng: &mut Rng) -> u64 {
    use std::os::unix::fs::FileExt as _;
    let (bytes, mark) = (contents(path), VALUE_MARK.as_bytes());
    let values: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(mark)).collect();
    let used_bytes = match text(path).contains("/store/") {
        true => path.metadata().expect("the file exists").len(),
        false => bytes.len() as u64,
    };
    let offset = match rng.chance(70) && !values.is_empty() {
        true => *rng.pick(&values),
        false => rng.below(used_bytes) as usize,
    };
    let mut byte = [0];
    std::fs::File::open(path)
        .and_then(|file| file.read_at(&mut byte, offset as u64))
        .expect("the file can be read");
    byte[0] ^= 1 << rng.below(8);
    open(path).write_all_at(&byte, offset as u64).expect("the file can be written");
    offset as u64
}
