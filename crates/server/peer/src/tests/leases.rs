//! Lease forwarding, with raw requests as etcd sends them and between two transports.

use std::assert_matches;

use prost::Message as _;
use quoin_api::etcdserverpb::{LeaseKeepAliveRequest, LeaseTimeToLiveRequest};
use quoin_api::leasepb::LeaseInternalRequest;

use super::harness::{TestPeer, identity_headers, raw_request};
use crate::{LeaseCallError, LeaseRequest};

#[tokio::test]
async fn lease_errors_use_etcd_status_codes() {
    let member = TestPeer::start(1).await;
    let renew = |id| LeaseKeepAliveRequest { id }.encode_to_vec();
    let time = |id| {
        let lease_time_to_live_request = Some(LeaseTimeToLiveRequest { id, keys: true });
        LeaseInternalRequest { lease_time_to_live_request }.encode_to_vec()
    };
    let late = "waiting for node to catch up its applied index has timed out\n";
    let cases = [
        ("POST /leases", renew(404), 404, "lease not found\n"),
        ("POST /leases", renew(400), 400, "not a primary lessor\n"),
        ("POST /leases", renew(408), 408, late),
        ("POST /leases", vec![0xff; 9], 400, "error unmarshalling request\n"),
        ("POST /leases", vec![0; 64 * 1024 + 1], 413, "request body too large\n"),
        ("POST /leases/internal", time(404), 404, "lease not found\n"),
        ("POST /leases/internal", time(400), 500, "not a primary lessor\n"),
        ("POST /leases/internal", time(408), 408, late),
        // This request would panic the handler goroutine in etcd.
        ("POST /leases/internal", Vec::new(), 400, "error unmarshalling request\n"),
        ("GET /leases", Vec::new(), 405, "Method Not Allowed\n"),
        ("PUT /leases/internal", Vec::new(), 405, "Method Not Allowed\n"),
    ];
    for (line, body, status, text) in cases {
        let (got, _, response) =
            raw_request(&member.address, line, &identity_headers(2), &body).await;
        assert_eq!((got, response.as_str()), (status, text), "{line} {body:?}");
    }
    let (status, head, _) = raw_request(&member.address, "POST /leases", "", &renew(1)).await;
    assert_eq!(status, 200, "etcd sends no identity headers on this path");
    assert!(head.contains("Content-Type: application/protobuf"), "{head}");
}

#[tokio::test]
async fn lease_requests_are_forwarded_over_pooled_connections() {
    let (one, two) = (TestPeer::start(1).await, TestPeer::start(2).await);
    two.add_peer(&one);
    for _ in 0..3 {
        let renewed = two.transport.forward_lease_request(1, LeaseRequest::Renew(1)).await;
        let renewed = renewed.expect("the request succeeds").expect("the lease exists");
        assert_eq!((renewed.id, renewed.ttl), (1, 59));
        let request = LeaseRequest::Time { id: 1, keys: true };
        let time = two.transport.forward_lease_request(1, request).await;
        let time = time.expect("the request succeeds").expect("the lease exists");
        assert_eq!((time.ttl, time.granted_ttl, time.keys.len()), (59, 60, 1));
        let unknown = two.transport.forward_lease_request(1, LeaseRequest::Renew(404)).await;
        assert_eq!(unknown.expect("the request succeeds"), None);
        let refused = two.transport.forward_lease_request(1, LeaseRequest::Renew(400)).await;
        assert_matches!(refused, Err(LeaseCallError::Failed(_)));
    }
    let unknown = two.transport.forward_lease_request(9, LeaseRequest::Renew(1)).await;
    assert_matches!(unknown, Err(LeaseCallError::Unknown));
}

#[tokio::test]
async fn concurrent_lease_requests_all_succeed() {
    let (one, two) = (TestPeer::start(1).await, TestPeer::start(2).await);
    two.add_peer(&one);
    let requests = (0..300).map(|_| two.transport.forward_lease_request(1, LeaseRequest::Renew(1)));
    for response in futures_util::future::join_all(requests).await {
        assert_matches!(response, Ok(Some(_)));
    }
}
