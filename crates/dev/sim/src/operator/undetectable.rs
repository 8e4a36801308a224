//! The edits that a member cannot detect in its own files. It must detect or survive all others.
//!
//! | edit | why it is not detected | still checked |
//! |---|---|---|
//! | all data files are deleted | like a new member; the server asks its peers | |
//! | WAL segments and the `synced` mark both change | like an older or other member | no mix |
//! | a sibling history's segment with etcd's database | etcd ignores the mark | no mix |
//! | a foreign checkpoint has the same index and term | the lineage covers only the log | |
//! | etcd's files are corrupt or mixed before an import | etcd has no checksum or lineage | |
//!
//! "No mix" means that the member may have lost its vote or acknowledged entries, or gained entries
//! of another history, but its state and log still match one point of one history. The first two
//! rows apply to any file format. The others are limits of quoin's and etcd's formats.

use std::path::Path;

use quoin_datadir::etcd_db::Origin;

use super::files::{DirectoryImage, is_wal_segment};
use crate::simulation::data_dir;

/// A data directory before and after an operator's edits.
pub(super) struct DirectoryEdit {
    pub(super) original: DirectoryImage,
    pub(super) edited: DirectoryImage,
    /// Whether some files were copied from a backup.
    pub(super) has_copies: bool,
    /// Data directories of other histories from which files were copied.
    pub(super) foreign: Vec<DirectoryImage>,
}

impl DirectoryEdit {
    pub(super) fn leaves_no_data(&self) -> bool {
        let has_copy = || match self.origin() {
            Some(Origin::Copy(stamp)) => stamp.index > 0,
            Some(Origin::Other) => true,
            Some(Origin::Placeholder) | None => false,
        };
        !self.edited.contents().any(|(path, _)| holds_data(path)) && !has_copy()
    }

    /// Returns whether both the WAL segments and the `synced` mark were changed.
    pub(super) fn is_log_replaced(&self) -> bool {
        let mark = data_dir().wal().join("synced");
        self.affects(|path| path == mark) && self.affects(is_wal_segment)
    }

    /// Returns whether the result may be the valid directory of an older or different member.
    pub(super) fn may_be_another_member(&self) -> bool {
        let has_log = self.edited.contents().any(|(path, _)| is_wal_segment(path));
        // Members that wrote the same entries have identical `synced` marks.
        let is_peers = self.has_copies && !self.keeps_id() && self.affects(is_wal_segment);
        let is_etcds = self.has_sibling_log() && self.origin() == Some(Origin::Other);
        has_log && (self.is_log_replaced() || is_etcds || is_peers)
    }

    /// Returns whether a file other than the WAL still identifies this member.
    pub(super) fn keeps_id(&self) -> bool {
        let list = data_dir().store().join("members");
        self.edited.content(&list).is_some() && !self.affects(|path| path == list)
    }

    pub(super) fn affects_import(&self) -> bool {
        self.affects(|path| path.starts_with(data_dir().snap())) || self.has_sibling_log()
    }

    /// Returns whether the newest checkpoint was copied from another history without its lineage
    /// file.
    pub(super) fn has_checkpoint_without_lineage(&self) -> bool {
        let prefix = data_dir().store().join("checkpoint-").display().to_string();
        let paths = self.edited.contents().map(|(path, _)| path.display().to_string());
        let Some(newest) = paths.filter(|path| path.starts_with(&prefix)).max() else {
            return false;
        };
        let lineage = newest.replace("checkpoint-", "lineage-");
        let is_from = |files: &DirectoryImage, path: &str| {
            files.content(Path::new(path)) == self.edited.content(Path::new(path))
        };
        let lacks_lineage =
            |source: &DirectoryImage| is_from(source, &newest) && !is_from(source, &lineage);
        !is_from(&self.original, &newest) && self.foreign.iter().any(lacks_lineage)
    }

    fn origin(&self) -> Option<Origin> {
        Origin::read(&self.edited.mount(), &data_dir().snap().join("db")).ok()
    }

    pub(super) fn has_sibling_log(&self) -> bool {
        !self.foreign.is_empty() && self.affects(is_wal_segment)
    }

    fn affects(&self, is_compared: impl Fn(&Path) -> bool) -> bool {
        self.original.filter(&is_compared) != self.edited.filter(&is_compared)
    }
}

pub(super) fn holds_data(path: &Path) -> bool {
    [data_dir().wal(), data_dir().store()].iter().any(|dir| path.starts_with(dir))
}
