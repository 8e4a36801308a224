//! The table of directories that a process has opened, and resolves paths from.
//!
//! Invariant: a path resolves through the deepest anchor that it starts with. The comparison is
//! lexical, so callers must spell a directory the same way each time.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::RwLock;

/// Directory handles by the path that they were opened at. Clones share the table.
#[derive(Clone, Debug)]
pub(crate) struct Anchors<H>(Option<Arc<RwLock<Vec<Anchor<H>>>>>);

#[derive(Debug)]
struct Anchor<H> {
    dir: PathBuf,
    handle: H,
}

impl<H: Clone> Anchors<H> {
    /// A table that stays empty.
    pub(crate) const DISABLED: Self = Self(None);

    pub(crate) fn new() -> Self {
        Self(Some(Arc::default()))
    }

    /// Returns the handle from which `path` resolves, and the rest of `path`, which may be empty.
    pub(crate) fn resolve<'a>(&self, path: &'a Path) -> Option<(H, &'a Path)> {
        let table = self.0.as_ref()?.read();
        let above = table.iter().filter_map(|it| Some((it, path.strip_prefix(&it.dir).ok()?)));
        let (anchor, rest) = above.min_by_key(|(_, rest)| rest.as_os_str().len())?;
        Some((anchor.handle.clone(), rest))
    }

    /// Returns the handle of exactly `dir`.
    pub(crate) fn get(&self, dir: &Path) -> Option<H> {
        let (handle, rest) = self.resolve(dir)?;
        rest.as_os_str().is_empty().then_some(handle)
    }

    /// Adds or replaces the anchor of `dir`.
    pub(crate) fn set(&self, dir: &Path, handle: H) {
        let Some(table) = &self.0 else { return };
        let mut table = table.write();
        table.retain(|anchor| anchor.dir != dir);
        table.push(Anchor { dir: dir.to_owned(), handle });
    }
}
