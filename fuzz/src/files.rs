//! Helpers for in-memory files.

use std::path::Path;

use quoin_vfs::{FileSystem, MemFs, OpenMode};

/// Creates an in-memory file system with `files` in `dir`.
pub(crate) fn with_files<'a>(
    dir: &Path,
    files: impl IntoIterator<Item = (&'a str, &'a [u8])>,
) -> MemFs {
    let fs = MemFs::new();
    fs.create_dir_all(dir).expect("in-memory I/O succeeds");
    for (name, bytes) in files {
        let file = fs.create(&dir.join(name)).expect("in-memory I/O succeeds");
        file.write_at(bytes, 0).expect("in-memory I/O succeeds");
    }
    fs
}

/// Returns the name and content of every file in `dir`.
pub(crate) fn files_of(fs: &MemFs, dir: &Path) -> Vec<(String, Vec<u8>)> {
    let read = |name: String| {
        let file = fs.open(&dir.join(&name), OpenMode::Read).expect("the file was listed");
        let length = file.len().expect("in-memory I/O succeeds");
        let mut bytes = vec![0; usize::try_from(length).expect("the file is in memory")];
        file.read_exact_at(&mut bytes, 0).expect("in-memory I/O succeeds");
        (name, bytes)
    };
    fs.list(dir).expect("the directory exists").into_iter().map(read).collect()
}
