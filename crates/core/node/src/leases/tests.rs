//! Tests the lease entries that a leader proposes on its own.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{InternalRaftRequest, LeaseGrantRequest};
use quoin_api::membershippb::ClusterVersionSetRequest;
use quoin_datadir::{Bootstrap, DataDir};
use quoin_raft::NodeId;
use quoin_store::Member;
use quoin_vfs::{FileSystem, MemFs};
use quoin_wal::WalMetadata;

use crate::recover::recover;
use crate::{Node, NodeOptions, Urgency};

/// Returns the number of entries that an otherwise idle leader appends while one lease is alive.
fn background_entries(lease_checkpoints: bool) -> u64 {
    let fs: Arc<dyn FileSystem> = Arc::new(MemFs::new());
    let member = Member { id: 1, peer_urls: vec!["http://m1".to_owned()], ..Member::default() };
    let metadata = WalMetadata { node: NodeId(1), cluster: 9 };
    let bootstrap = Bootstrap { metadata, members: vec![member] };
    let options = NodeOptions { lease_checkpoints, ..crate::tests::options() };
    let ticks = 5 * options.lease_checkpoint_ticks;
    let dir = DataDir::new(Path::new("/data"));
    let recovered = recover(&fs, &dir, &quoin_wal::WalOptions::default(), options, &bootstrap);
    let mut node: Node<()> = recovered.expect("an empty directory can be bootstrapped").node;
    let settle = |node: &mut Node<()>| {
        loop {
            let turn = node.turn();
            if let Some(ready) = turn.log.ready {
                node.persisted(ready);
            }
            if turn.idle {
                return;
            }
        }
    };
    settle(&mut node);
    node.campaign();
    settle(&mut node);
    let ver = "3.7.0".to_owned();
    let cluster_version_set = Some(ClusterVersionSetRequest { ver });
    let version = InternalRaftRequest { cluster_version_set, ..InternalRaftRequest::default() };
    let lease_grant = Some(LeaseGrantRequest { id: 7, ttl: 600 });
    let grant = InternalRaftRequest { lease_grant, ..InternalRaftRequest::default() };
    for (id, request) in (1..).zip([version, grant]) {
        node.propose(id, Bytes::from(request.encode_to_vec()), Urgency::Normal, ());
        settle(&mut node);
    }
    let before = node.status().applied.0;
    for _ in 0..ticks {
        node.tick();
        settle(&mut node);
    }
    node.status().applied.0 - before
}

/// With `--feature-gates=LeaseCheckpoint=false`, the leader must not log remaining TTLs.
#[test]
fn leader_proposes_no_lease_checkpoints_when_disabled() {
    assert!(background_entries(true) > 0);
    assert_eq!(background_entries(false), 0);
}
