//! Lease forwarding, with raw requests as etcd sends them and between two transports.

use prost::Message as _;
use quoin_api::etcdserverpb::{LeaseKeepAliveRequest, LeaseTimeToLiveRequest};
use quoin_api::leasepb::LeaseInternalRequest;

use super::harness::{Member, ask, introduction};
use crate::{LeaseCallError, LeaseRequest};

#[tokio::test]
async fn lease_errors_use_etcd_status_codes() {
    let member = Member::start(1).await;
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
        let (got, _, answer) = ask(&member.address, line, &introduction(2), &body).await;
        assert_eq!((got, answer.as_str()), (status, text), "{line} {body:?}");
    }
    let (status, head, _) = ask(&member.address, "POST /leases", "", &renew(1)).await;
    assert_eq!(status, 200, "etcd sends no identity headers on this path");
    assert!(head.contains("Content-Type: application/protobuf"), "{head}");
}

#[tokio::test]
async fn lease_requests_are_forwarded_over_pooled_connections() {
    let (one, two) = (Member::start(1).await, Member::start(2).await);
    two.knows(&one);
    for _ in 0..3 {
        let renewed = two.transport.ask_lease(1, LeaseRequest::Renew(1)).await;
        let renewed = renewed.expect("the request succeeds").expect("the lease exists");
        assert_eq!((renewed.id, renewed.ttl), (1, 59));
        let question = LeaseRequest::Time { id: 1, keys: true };
        let time = two.transport.ask_lease(1, question).await;
        let time = time.expect("the request succeeds").expect("the lease exists");
        assert_eq!((time.ttl, time.granted_ttl, time.keys.len()), (59, 60, 1));
        let unknown = two.transport.ask_lease(1, LeaseRequest::Renew(404)).await;
        assert_eq!(unknown.expect("the request succeeds"), None);
        let refused = two.transport.ask_lease(1, LeaseRequest::Renew(400)).await;
        assert!(matches!(refused, Err(LeaseCallError::Failed(_))), "{refused:?}");
    }
    let unknown = two.transport.ask_lease(9, LeaseRequest::Renew(1)).await;
    assert!(matches!(unknown, Err(LeaseCallError::Unknown)), "{unknown:?}");
}

#[tokio::test]
async fn concurrent_lease_requests_all_succeed() {
    let (one, two) = (Member::start(1).await, Member::start(2).await);
    two.knows(&one);
    let asked = (0..300).map(|_| two.transport.ask_lease(1, LeaseRequest::Renew(1)));
    for answer in futures_util::future::join_all(asked).await {
        assert!(matches!(answer, Ok(Some(_))), "{answer:?}");
    }
}
