//! Tests of the checks that run before a handler.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderName, HeaderValue};
use prost::Message as _;
use quoin_api::raftpb::{ConfChange, ConfChangeType};
use quoin_metrics::Metrics;
use quoin_node::{NodeStatus, RequestIds};
use quoin_raft::NodeId;
use quoin_runtime::RequestLimits;

use quoin_store::{EntryData, Store};

use super::*;

const ID: u64 = 7;

const STREAMS: [&str; 4] = [
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/etcdserverpb.KV/RangeStream",
    "/etcdserverpb.Maintenance/Snapshot",
];
const CALLS: [&str; 8] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Maintenance/HashKV",
];

/// Builds a voter or a learner. A `leader` of 0 means that the cluster has no leader.
fn member(kind: ConfChangeType, leader: u64) -> NodeHandle {
    let mut store = Store::new();
    let is_learner = kind == ConfChangeType::ConfChangeAddLearnerNode;
    let member =
        format!("{{\"id\":{ID},\"peerURLs\":[\"http://h:1\"],\"isLearner\":{is_learner}}}");
    let context = Bytes::from(member);
    let change = ConfChange { id: 0, r#type: kind.into(), node_id: ID, context };
    let entry = Bytes::from(change.encode_to_vec());
    store.apply(1, 1, EntryData::ConfChange(&entry)).unwrap().result.unwrap();
    let memory = quoin_node::MemoryBudget::UNLIMITED;
    let limits = RequestLimits { request_bytes: 1 << 20, txn_ops: 128, min_lease_ttl_s: 1, memory };
    let (inputs, _) = quoin_runtime::input_channel();
    let ids = RequestIds::new(NodeId(ID), 0);
    let metrics = Arc::new(Metrics::new(false));
    let member = NodeHandle::new(ID, 1, limits, metrics, ids, inputs, store.view());
    member.publish_status(NodeStatus { leader: NodeId(leader), ..NodeStatus::default() });
    member
}

fn headers(needs_leader: Option<&'static str>) -> HeaderMap {
    let value = needs_leader.map(HeaderValue::from_static);
    value.into_iter().map(|value| (HeaderName::from_static("hasleader"), value)).collect()
}

/// Returns the methods that the member rejects, and asserts that all fail with the same error.
fn rejected(
    member: &NodeHandle,
    needs_leader: Option<&'static str>,
) -> (Vec<&'static str>, Option<Error>) {
    let (mut paths, mut errors) = (Vec::new(), Vec::new());
    for path in STREAMS.into_iter().chain(CALLS) {
        if let Err(error) =
            Preflight::new(Rpc::from_path(path), &headers(needs_leader)).check_as_etcd(member)
        {
            paths.push(path);
            errors.push(error);
        }
    }
    errors.dedup();
    assert!(errors.len() <= 1, "{errors:?}");
    (paths, errors.pop())
}

/// Like etcd, a learner must reject writes, member lists and hash requests.
#[test]
fn learner_serves_only_status_snapshot_and_range() {
    let learner = member(ConfChangeType::ConfChangeAddLearnerNode, 9);
    for needs_leader in [None, Some("true")] {
        let (paths, error) = rejected(&learner, needs_leader);
        assert_eq!(error, Some(Error::NotSupportedForLearner));
        let served: Vec<&str> = STREAMS.into_iter().chain(CALLS).collect();
        let served: Vec<&str> = served.into_iter().filter(|path| !paths.contains(path)).collect();
        let expected = ["Maintenance/Snapshot", "KV/Range", "Maintenance/Status"]
            .map(|method| format!("/etcdserverpb.{method}"));
        assert_eq!(served, expected);
    }
    assert_eq!(rejected(&member(ConfChangeType::ConfChangeAddNode, 9), None), (vec![], None));
}

/// etcd checks the header on every RPC, not only on watch and lease streams.
#[test]
fn require_leader_rejects_every_rpc_without_a_leader() {
    let leaderless = member(ConfChangeType::ConfChangeAddNode, 0);
    let (paths, error) = rejected(&leaderless, Some("true"));
    assert_eq!((paths.len(), error), (STREAMS.len() + CALLS.len(), Some(Error::NoLeader)));
    assert_eq!(rejected(&leaderless, None), (vec![], None));
    assert_eq!(rejected(&leaderless, Some("false")), (vec![], None));
    let with_leader = member(ConfChangeType::ConfChangeAddNode, 9);
    assert_eq!(rejected(&with_leader, Some("true")), (vec![], None));
}

#[tokio::test(start_paused = true)]
async fn rejection_waits_for_the_first_message_but_not_forever() {
    use futures_util::{FutureExt as _, stream};
    use http_body_util::{Full, StreamBody};

    assert!(await_first_message(Full::new(&b"renewal"[..])).now_or_never().is_some());

    let silent = stream::pending::<Result<hyper::body::Frame<&[u8]>, Status>>();
    let mut waiting = std::pin::pin!(await_first_message(StreamBody::new(silent)));
    assert!(waiting.as_mut().now_or_never().is_none());
    waiting.await;
}
