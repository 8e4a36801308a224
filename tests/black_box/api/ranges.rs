//! Checks that Range responses are identical on every path: small results are decoded and
//! re-encoded, larger ones are sent as stored, and the largest are built on another thread.

use std::path::Path;
use std::time::Duration;

use quoin_api::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};
use quoin_tests::cluster::Cluster;
use quoin_tests::{load, programs, rpc};
use tonic::codec::CompressionEncoding;

/// Returns the responses to ranges of many sizes. `compresses` forces the server's slow path.
async fn responses(program: &Path, compresses: bool) -> Vec<RangeResponse> {
    let cluster = Cluster::start(program, 1, "ranges");
    let mut kv = rpc::kv(rpc::channel(&cluster.endpoints()[0], Duration::from_secs(20)));
    for number in 0..400 {
        let (key, value) = (format!("{:03}", number % 300).into(), vec![7; number * 20].into());
        kv.put(PutRequest { key, value, ..PutRequest::default() }).await.expect("a put");
    }
    if compresses {
        let gzip = CompressionEncoding::Gzip;
        kv = kv.send_compressed(gzip).accept_compressed(gzip);
    }
    let all = RangeRequest { key: "0".into(), range_end: "9".into(), ..RangeRequest::default() };
    let mut responses = Vec::new();
    for limit in [64, 65, 150, 299, 0] {
        for request in [
            RangeRequest { limit, ..all.clone() },
            RangeRequest { limit, revision: 200, ..all.clone() },
            RangeRequest { limit, sort_order: 2, min_mod_revision: 120, ..all.clone() },
        ] {
            let mut response = kv.range(request).await.expect("a range").into_inner();
            assert_eq!(response.header.take().expect("a header").revision, 401);
            responses.push(response);
        }
    }
    responses
}

#[test]
fn ranges_of_every_size_match_etcd() {
    load::runtime().block_on(async {
        let expected = responses(&programs::reference_etcd(), false).await;
        for compresses in [false, true] {
            let ours = responses(&programs::subject_etcd(), compresses).await;
            assert_eq!(ours.iter().zip(&expected).position(|(ours, etcd)| ours != etcd), None);
        }
    });
}
