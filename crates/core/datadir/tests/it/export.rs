//! Tests the export by reading the result back with the etcd import code.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use prost::Message as _;
use quoin_api::etcdserverpb::InternalRaftRequest;
use quoin_api::membershippb::DowngradeInfoSetRequest;
use quoin_datadir::export::{ExportDirError, Exported, export};
use quoin_datadir::{DataDir, RecoverError};
use quoin_raft::{Entry, HardState, Index, NodeId};
use quoin_store::{Checkpoint, Store};
use quoin_vfs::FileSystem;

use crate::fixtures::{TERM, check_same, dir, entries, fs, store_at, write_log};
use quoin_node::recover::{Recovered, recover};

fn target() -> &'static Path {
    Path::new("/for-etcd")
}

fn export_at(fs: &Arc<dyn FileSystem>, version: Option<&str>) -> Result<Exported, ExportDirError> {
    let version = version.map(|version| version.parse().unwrap());
    export(fs, &dir(), target(), version, None)
}

/// Recovers a member from the exported directory.
fn start(fs: &Arc<dyn FileSystem>) -> Result<Recovered<()>, RecoverError> {
    let options = crate::fixtures::options();
    let (dir, wal) = (DataDir::new(target()), quoin_wal::WalOptions::default());
    let bootstrap = quoin_datadir::Bootstrap {
        metadata: quoin_wal::WalMetadata::default(),
        members: Vec::new(),
    };
    recover(fs, &dir, &wal, options, &bootstrap)
}

fn write_checkpoint(fs: &dyn FileSystem, store: &mut Store) {
    store.checkpoint(store.view().conf()).write(fs, &dir().store()).unwrap();
}

fn log_tail(fs: &Arc<dyn FileSystem>) -> Vec<Entry> {
    let found = quoin_wal::snapshots(fs.as_ref(), &DataDir::new(target()).wal()).unwrap();
    let replay = quoin_wal::read(fs.as_ref(), &DataDir::new(target()).wal(), found.last()).unwrap();
    let state = HardState { term: TERM, vote: NodeId(1), commit: Index(18) };
    assert_eq!(replay.hard_state, state, "the vote is kept");
    replay.entries.load(fs.as_ref()).unwrap()
}

/// With two members, entries after the commit index may have been acknowledged and must be kept.
#[test]
fn exported_state_is_at_commit_index() {
    for checkpoint in [0, 10] {
        let (fs, entries) = (fs(), entries(Some("3.7.0"), 20));
        write_log(&fs, &entries, 18);
        if checkpoint > 0 {
            write_checkpoint(fs.as_ref(), &mut store_at(&entries, checkpoint));
        }
        let exported = export_at(&fs, None).unwrap();
        assert_eq!((exported.index, exported.term, exported.entries), (18, TERM.0, 5));
        assert_eq!(log_tail(&fs), entries[18..]);
        let expected = store_at(&entries, 18);
        let recovered = start(&fs).unwrap();
        assert_eq!(recovered.imported.map(|imported| imported.index), Some(18));
        check_same(&recovered.node.store().view(), &expected.view());
        assert_eq!(recovered.node.raft().conf().voters, [NodeId(1), NodeId(2)]);
        assert!(fs.list(&dir().snap()).unwrap().is_empty(), "the source directory is not modified");
    }
}

#[test]
fn an_entry_that_quoin_cannot_apply_can_be_left_to_etcd() {
    let (fs, mut entries) = (fs(), entries(Some("3.7.0"), 20));
    entries[14].data = vec![0xff].into();
    write_log(&fs, &entries, 18);
    let failure = export_at(&fs, None).unwrap_err();
    assert_matches!(failure, ExportDirError::Entry(_), "{failure}");

    let version = "3.5.0".parse().ok();
    let exported = export(&fs, &dir(), target(), version, Some(Index(15))).unwrap();
    assert_eq!((exported.index, log_tail(&fs)), (14, entries[14..].to_vec()));
}

/// etcd does not start during a downgrade to a version above its own.
#[test]
fn export_for_an_older_etcd_cancels_a_downgrade() {
    let (fs, mut entries) = (fs(), entries(Some("3.7.0"), 20));
    let downgrade_info_set = Some(DowngradeInfoSetRequest { enabled: true, ver: "3.6.0".into() });
    let request = InternalRaftRequest { downgrade_info_set, ..InternalRaftRequest::default() };
    entries[14].data = request.encode_to_vec().into();
    write_log(&fs, &entries, 18);
    assert!(store_at(&entries, 18).membership().downgrade().target_version.is_some());

    export_at(&fs, Some("3.5.0")).unwrap();
    let recovered = start(&fs).unwrap();
    assert_eq!(recovered.node.store().membership().downgrade().target_version, None);
}

/// All of a sole voter's entries are committed, regardless of its stored commit index.
#[test]
fn sole_voter_exports_all_entries_as_committed() {
    let (fs, mut entries) = (fs(), entries(Some("3.7.0"), 20));
    entries.remove(1);
    for (index, entry) in (1..).zip(&mut entries) {
        entry.index = Index(index);
    }
    write_log(&fs, &entries, 3);
    let exported = export_at(&fs, None).unwrap();
    assert_eq!((exported.index, exported.entries), (22, 0));
}

#[test]
fn export_lowers_cluster_version_for_older_etcd() {
    let (unsettled, mut entries) = (fs(), entries(Some("3.7.0"), 20));
    let mut raised = entries[2].clone();
    raised.index = Index(entries.len() as u64 + 1);
    entries.push(raised);
    write_log(&unsettled, &entries, 18);
    let refused = export_at(&unsettled, Some("3.4.0")).unwrap_err();
    assert_matches!(refused, ExportDirError::UnsupportedEntry { index: Index(24) }, "{refused}");
    // The remaining uncommitted entries are puts, which every etcd version supports.
    entries.pop();
    let fs = fs();
    write_log(&fs, &entries, 18);
    let exported = export_at(&fs, Some("3.4.0")).unwrap();
    assert_eq!(exported.version.unwrap().to_string(), "3.4.0");
    assert_eq!((exported.entries, log_tail(&fs)), (5, entries[18..].to_vec()));
    let recovered = start(&fs).unwrap();
    let version = recovered.node.store().membership().version();
    assert_eq!(version, exported.version);
}

#[test]
fn missing_or_locked_source_and_existing_target_are_rejected() {
    let (fs, entries) = (fs(), entries(Some("3.7.0"), 20));
    let refused = export_at(&fs, None).unwrap_err();
    assert_matches!(refused, ExportDirError::NoLog { .. }, "{refused}");
    write_log(&fs, &entries, 20);
    let lock = fs.lock(&dir().wal()).unwrap();
    let refused = export_at(&fs, None).unwrap_err();
    assert_matches!(refused, ExportDirError::InUse { .. }, "{refused}");
    drop(lock);
    export_at(&fs, None).unwrap();
    let refused = export_at(&fs, None).unwrap_err();
    assert_matches!(refused, ExportDirError::Exists { .. }, "{refused}");
    assert_eq!(Checkpoint::list(fs.as_ref(), &dir().store()).unwrap(), []);
}
