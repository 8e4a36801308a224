//! Tests the lease entries that a leader proposes on its own.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{InternalRaftRequest, LeaseGrantRequest, LeaseRevokeRequest};
use quoin_api::membershippb::ClusterVersionSetRequest;
use quoin_datadir::{Bootstrap, DataDir};
use quoin_raft::NodeId;
use quoin_store::Member;
use quoin_vfs::{FileSystem, MemFs};
use quoin_wal::WalMetadata;

use crate::recover::recover;
use crate::{Completion, LeaseCall, Node, NodeOptions, Urgency};

fn settle(node: &mut Node<()>) {
    for _ in 0..100 {
        let turn = node.turn();
        if let Some(ready) = turn.log.ready {
            node.persisted(ready);
        }
        if turn.idle {
            return;
        }
    }
    panic!("the node does not become idle");
}

/// Returns a sole member that has granted lease 7.
fn leader_with_lease(lease_checkpoints: bool) -> Node<()> {
    let fs: Arc<dyn FileSystem> = Arc::new(MemFs::new());
    let member = Member { id: 1, peer_urls: vec!["http://m1".to_owned()], ..Member::default() };
    let metadata = WalMetadata { node: NodeId(1), cluster: 9 };
    let bootstrap = Bootstrap { metadata, members: vec![member] };
    let options = NodeOptions { lease_checkpoints, ..crate::tests::options() };
    let dir = DataDir::new(Path::new("/data"));
    let recovered = recover(&fs, &dir, &quoin_wal::WalOptions::default(), options, &bootstrap);
    let mut node: Node<()> = recovered.expect("an empty directory can be bootstrapped").node;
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
    node
}

/// Returns the number of entries that an otherwise idle leader appends while one lease is alive.
fn background_entries(lease_checkpoints: bool) -> u64 {
    let mut node = leader_with_lease(lease_checkpoints);
    let before = node.status().applied.0;
    for _ in 0..5 * node.options().lease_checkpoint_ticks {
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

/// Three committed entries wait, the last of which revokes a lease. Each turn has time for one.
#[test]
fn renewal_passes_waiting_entries_unless_one_revokes_its_lease() {
    for (revoked, expected) in [(8, [Some(true), None, None]), (7, [None, None, Some(false)])] {
        let mut node = leader_with_lease(false);
        for (id, lease) in (10..).zip([9, 9, revoked]) {
            let lease_revoke = Some(LeaseRevokeRequest { id: lease });
            let request = InternalRaftRequest { lease_revoke, ..InternalRaftRequest::default() };
            node.propose(id, request.encode_to_vec().into(), Urgency::Normal, ());
        }
        let ready = node.turn().log.ready.expect("the entries are written");
        node.persisted(ready);
        node.lease(LeaseCall::Renew(7), ());

        let renewed = [(); 3].map(|()| {
            let turn = node.turn_while(|| false);
            assert_eq!(turn.counts.applied, 1);
            turn.completions.into_iter().find_map(|completion| {
                let Completion::Lease((), result) = completion else { return None };
                Some(result.unwrap().is_some())
            })
        });
        assert_eq!(renewed, expected);
    }
}
