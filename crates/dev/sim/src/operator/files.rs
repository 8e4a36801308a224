//! An in-memory copy of a stopped member's data directory, and the edits that an operator can make
//! to it.
//!
//! A value file and a WAL segment with the same content count as two names of one file.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quoin_datadir::Marker;
use quoin_vfs::{CrashMode, FileSystem, MemFs, OpenMode};

use crate::check::{CheckResult, unexpected};
use crate::rng::Rng;
use crate::store_files::{DATA_ROOT, KEY_FILE, VALUE_FILE, data_dir, has_prefix};

/// Trailing zeros kept from a preallocated WAL segment. The rest are dropped to keep runs fast.
const PREALLOCATED_BYTES_MAX: usize = 8 << 10;

/// Every path below the data directory, with the content of a file or `None` for a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DirectoryImage(BTreeMap<PathBuf, Option<Bytes>>);

/// A kind of edit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EditKind {
    /// Deletes a file or a directory.
    Delete,
    /// Deletes all files with a common name prefix, like `rm checkpoint-*`.
    DeleteByPrefix,
    Truncate,
    FlipBit,
    /// Replaces a file or directory with its counterpart from another copy.
    Replace,
    /// Unpacks a directory from another copy over this one, keeping files that the copy lacks.
    UnpackOver,
}

impl DirectoryImage {
    /// Reads the tree below `root`, as if it were the data directory.
    pub(crate) fn read(disk: &MemFs, root: &str) -> Self {
        let mut files = BTreeMap::new();
        let mut pending = vec![PathBuf::new()];
        while let Some(dir) = pending.pop() {
            for name in disk.list(&Path::new(root).join(&dir)).unwrap_or_default() {
                let relative = dir.join(name);
                let content = read_file(disk, &Path::new(root).join(&relative)).ok();
                if content.is_none() {
                    pending.push(relative.clone());
                }
                files.insert(Path::new(DATA_ROOT).join(relative), content);
            }
        }
        Self(files)
    }

    /// Returns a new in-memory disk that durably contains these files.
    pub(crate) fn mount(&self) -> MemFs {
        let disk = MemFs::new();
        let write = |(path, content): (&PathBuf, &Option<Bytes>)| match content {
            None => disk.create_dir_all(path),
            Some(content) => {
                disk.create_dir_all(path.parent().unwrap_or(path))?;
                disk.create(path)?.write_at(content, 0)
            }
        };
        self.0.iter().try_for_each(write).expect("a new disk does not fail");
        for (values, segment) in self.links() {
            let linked = disk.remove(&values).and_then(|()| disk.link(&segment, &values));
            linked.expect("a new disk does not fail");
        }
        disk.crash(CrashMode::KeepAll)
    }

    /// Runs `operation` on a disk with these files, and keeps its changes.
    pub(super) fn change<T, E: ToString>(
        &mut self,
        operation: impl FnOnce(&MemFs) -> Result<T, E>,
    ) -> CheckResult {
        let disk = self.mount();
        operation(&disk).map_err(unexpected)?;
        *self = Self::read(&disk, DATA_ROOT);
        Ok(())
    }

    pub(super) fn has(&self, marker: Marker) -> bool {
        self.content(&marker.path(&data_dir())).is_some()
    }

    /// Returns each value file that is also a WAL segment, with the path of that segment.
    pub(super) fn links(&self) -> Vec<(PathBuf, PathBuf)> {
        let values = self.contents().filter(|it| has_prefix(it.0, VALUE_FILE) && !it.1.is_empty());
        let link = |(path, content): (&PathBuf, &Bytes)| {
            let segment = self.contents().find(|it| it.1 == content && is_wal_segment(it.0))?;
            Some((path.clone(), segment.0.clone()))
        };
        values.filter_map(link).collect()
    }

    /// Writes a file in place, which also changes it under its other name.
    fn overwrite(&mut self, path: PathBuf, content: Bytes) {
        for (values, segment) in self.links().into_iter().filter(|it| it.0 == path || it.1 == path)
        {
            self.write(values, content.clone());
            self.write(segment, content.clone());
        }
        self.write(path, content);
    }

    pub(crate) fn write(&mut self, path: PathBuf, content: Bytes) {
        self.0.insert(path, Some(content));
    }

    pub(super) fn content(&self, path: &Path) -> Option<&Bytes> {
        self.0.get(path)?.as_ref()
    }

    /// Returns the regular files.
    pub(super) fn contents(&self) -> impl Iterator<Item = (&PathBuf, &Bytes)> {
        self.0.iter().filter_map(|(path, content)| Some((path, content.as_ref()?)))
    }

    /// Returns a copy with only the paths that satisfy `keep`.
    pub(crate) fn filter(&self, keep: impl Fn(&Path) -> bool) -> Self {
        let mut files = self.clone();
        files.0.retain(|path, _| keep(path));
        files
    }

    pub(super) fn unpack(&mut self, archive: Self) {
        self.0.extend(archive.0);
    }

    /// Reverts the edits that turned `original` into `edited`, and keeps all later changes.
    pub(super) fn undo(&mut self, original: &Self, edited: &Self) {
        for path in edited.0.keys().filter(|path| !original.0.contains_key(*path)) {
            self.0.retain(|other, _| !other.starts_with(path));
        }
        let changed = original.0.iter().filter(|(path, old)| edited.0.get(*path) != Some(old));
        self.0.extend(changed.map(|(path, old)| (path.clone(), old.clone())));
    }

    /// Applies `edit` at a random path and returns a description of it. `other` is the source of
    /// copied files.
    pub(super) fn edit(&mut self, edit: EditKind, other: &Self, rng: &mut Rng) -> Option<String> {
        let mut paths: BTreeSet<&PathBuf> = match edit {
            EditKind::Delete => self.0.keys().collect(),
            EditKind::DeleteByPrefix | EditKind::Truncate | EditKind::FlipBit => {
                self.contents().filter(|it| !it.1.is_empty()).map(|it| it.0).collect()
            }
            EditKind::Replace => other.0.keys().collect(),
            EditKind::UnpackOver => {
                other.0.iter().filter(|it| it.1.is_none()).map(|it| it.0).collect()
            }
        };

        // Few directories have these files, so prefer them.
        for prefix in [VALUE_FILE, KEY_FILE] {
            if paths.iter().any(|path| has_prefix(path, prefix)) && rng.chance(200) {
                paths.retain(|path| has_prefix(path, prefix));
            }
        }
        let position = rng.below(paths.len().max(1));
        let path = paths.into_iter().nth(position)?.clone();

        let mut location = path.display().to_string();
        match edit {
            EditKind::Delete => self.0.retain(|it, _| !it.starts_with(&path)),
            EditKind::DeleteByPrefix => {
                location.truncate(location.rfind('-').map_or(location.len(), |dash| dash + 1));
                self.0.retain(|it, _| !it.to_string_lossy().starts_with(&location));
            }
            EditKind::Truncate | EditKind::FlipBit => {
                let mut content = self.0.get(&path)?.as_ref()?.to_vec();
                let is_emptied = edit == EditKind::Truncate && rng.chance(300);
                let offset = if is_emptied { 0 } else { rng.below(used_bytes(&content).max(1)) };
                if edit == EditKind::Truncate {
                    content.truncate(offset);
                } else {
                    content[offset] ^= 1 << rng.below(8);
                }
                location += &format!(" at {offset}");
                self.overwrite(path, content.into());
            }
            EditKind::Replace | EditKind::UnpackOver => {
                self.0.retain(|it, _| edit == EditKind::UnpackOver || !it.starts_with(&path));
                let copies = other.filter(|it| it.starts_with(&path));
                // Unlike `tar`, `cp` writes into the existing files.
                if !self.links().is_empty() && rng.chance(500) {
                    copies.contents().for_each(|it| self.overwrite(it.0.clone(), it.1.clone()));
                }
                self.unpack(copies);
            }
        }
        Some(format!("{edit:?} {location}"))
    }
}

pub(crate) fn is_wal_segment(path: &Path) -> bool {
    path.starts_with(data_dir().wal()) && path.extension().is_some_and(|it| it == "wal")
}

pub(crate) fn belongs_to_etcd(path: &Path) -> bool {
    is_wal_segment(path) || path.starts_with(data_dir().snap())
}

pub(crate) fn read_file(disk: &MemFs, path: &Path) -> io::Result<Bytes> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, 0)?;
    // Only the offline tools preallocate segments this large.
    if path.extension().is_some_and(|it| it == "wal") && bytes.len() >= 1 << 20 {
        bytes.truncate((used_bytes(&bytes) + PREALLOCATED_BYTES_MAX).next_multiple_of(512));
        bytes.shrink_to_fit();
    }
    Ok(bytes.into())
}

/// Returns the length of `bytes` without trailing zeros.
pub(crate) fn used_bytes(bytes: &[u8]) -> usize {
    const ZEROS: [u8; 512] = [0; 512];
    let zeros = bytes.rchunks_exact(ZEROS.len()).take_while(|chunk| *chunk == ZEROS).count();
    let rest = &bytes[..bytes.len() - zeros * ZEROS.len()];
    rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}
