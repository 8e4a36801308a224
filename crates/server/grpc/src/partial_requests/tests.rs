use http_body_util::{BodyExt as _, StreamBody};
use tonic::Code;

use super::*;

const MIB: usize = 1 << 20;

/// Without a budget, one connection with 300 incomplete 2.4 MB requests would hold 720 MB
/// indefinitely.
#[test]
fn partial_requests_are_bounded_per_connection_and_process() {
    let all = Arc::new(PartialRequestBudget::new(2 * MIB));
    let connection = all.connection();
    let mut charges: Vec<RequestCharge> = (0..300).map(|_| connection.charge()).collect();
    let refused = charges.iter_mut().filter_map(|charge| charge.add(MIB).err());
    let codes: Vec<Code> = refused.map(|status| status.code()).collect();
    assert_eq!(codes, vec![Code::ResourceExhausted; 300 - CONNECTION_BYTES_MAX / MIB]);
    assert_eq!(all.rejected(), codes.len() as u64);

    // Dropping the rejected requests frees their bytes. Other connections use the remaining budget.
    charges.truncate(CONNECTION_BYTES_MAX / MIB);
    assert_eq!(all.bytes(), CONNECTION_BYTES_MAX);
    let others: Vec<_> = (0..8)
        .map(|_| {
            let mut charge = all.connection().charge();
            let taken = charge.add(CONNECTION_BYTES_MAX).is_ok();
            if !taken {
                charge.clear();
            }
            (charge, taken)
        })
        .collect();
    let taken = others.iter().filter(|(_, taken)| *taken).count();
    assert_eq!(taken, PROCESS_BYTES_MAX / CONNECTION_BYTES_MAX - 1);
    assert_eq!(all.bytes(), all.max_bytes());
    drop(others);
    charges[0].clear();
    assert!(charges[1].add(MIB).is_ok(), "a complete request frees its budget");
    drop(charges);
    assert_eq!(all.bytes(), 0);
}

#[test]
fn largest_request_always_fits() {
    let all = Arc::new(PartialRequestBudget::new(500 * MIB));
    assert!(all.connection().charge().add(500 * MIB).is_ok());
}

/// Plain HTTP bodies, such as the v2 API's 1 MB requests, also need a budget and a timeout.
#[tokio::test(start_paused = true)]
async fn http_body_is_charged_until_dropped_and_times_out() {
    let all = Arc::new(PartialRequestBudget::new(2 * MIB));
    let connection = all.connection();
    let part = || Ok::<_, Status>(Frame::data(Bytes::from(vec![7; 40 * MIB])));
    let stalled = tokio_stream::StreamExt::chain(
        tokio_stream::iter([part()]),
        tokio_stream::pending::<Result<Frame<Bytes>, Status>>(),
    );
    let mut first = ChargedBody::new(StreamBody::new(stalled), Some(&connection));
    first.frame().await.unwrap().unwrap();
    let mut second =
        ChargedBody::new(StreamBody::new(tokio_stream::iter([part()])), Some(&connection));
    let refused = second.frame().await.unwrap().unwrap_err();
    assert_eq!(refused.to_string(), "etcdserver: too many requests");
    drop(second);
    assert_eq!(all.bytes(), 40 * MIB);

    let late = first.frame().await.unwrap().unwrap_err();
    assert_eq!(late.to_string(), "timed out waiting for the rest of the request");
    drop(first);
    assert_eq!(all.bytes(), 0);
}
