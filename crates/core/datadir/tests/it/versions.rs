//! Tests the cluster version that a start finds in the files.

use std::assert_matches;
use std::sync::Arc;

use quoin_datadir::{Bootstrap, Marker, Opened, OtherMembers, RecoverError};
use quoin_raft::{Entry, Index};
use quoin_vfs::FileSystem;

use crate::fixtures::*;

fn open(fs: &Arc<dyn FileSystem>, others: OtherMembers) -> Result<Opened, RecoverError> {
    let bootstrap = Bootstrap { metadata: METADATA, members: Vec::new() };
    quoin_datadir::open(fs, &dir(), &OPTIONS, &bootstrap, others, 0)
}

/// Returns 8 entries at version 3.7, and then one for each of `versions`.
fn log_with(versions: &[&str]) -> Vec<Entry> {
    let mut log = entries(Some("3.7.0"), 5);
    for version in versions {
        let entry = entries(Some(version), 0).pop().unwrap();
        log.push(Entry { index: Index(log.len() as u64 + 1), ..entry });
    }
    log
}

/// The files besides the log. Each number is the last entry of a state.
#[derive(Clone, Copy, Debug)]
struct Layout {
    checkpoint: Option<u64>,
    database: Option<u64>,
}

impl Layout {
    fn all() -> impl Iterator<Item = Self> {
        let states = [None, Some(8), Some(9)];
        let with = move |checkpoint| states.map(|database| Self { checkpoint, database });
        states.into_iter().flat_map(with)
    }

    fn write(self, log: &[Entry]) -> Arc<dyn FileSystem> {
        let fs = fs();
        write_log(&fs, log, log.len() as u64);
        match self.checkpoint {
            Some(index) => {
                let mut store = store_at(log, index);
                let checkpoint = store.checkpoint(store.view().conf());
                checkpoint.write(fs.as_ref(), &dir().store()).unwrap();
            }
            None => write(fs.as_ref(), &Marker::LogBegun.path(&dir()), b""),
        }
        if let Some(index) = self.database {
            write_database(fs.as_ref(), &database(), &store_at(log, index));
        }
        fs
    }
}

#[test]
fn newer_version_is_refused_whichever_file_has_it() {
    for layout in Layout::all() {
        let fs = layout.write(&log_with(&["3.8.0"]));
        for others in [OtherMembers::Kept, OtherMembers::Removed, OtherMembers::MayBeAhead] {
            let refused = open(&fs, others).unwrap_err();
            assert_matches!(refused, RecoverError::NewerVersion { .. }, "{layout:?}: {refused}");
            assert!(!refused.is_corruption());
        }
    }
}

/// etcd's database has to reach the downgrade too, as for etcd 3.7.
#[test]
fn newer_version_is_accepted_after_a_downgrade() {
    for layout in Layout::all() {
        let opened = open(&layout.write(&log_with(&["3.8.0", "3.7.0"])), OtherMembers::Kept);
        assert_eq!(opened.is_ok(), layout.database != Some(9), "{layout:?}: {:?}", opened.err());
    }
}
