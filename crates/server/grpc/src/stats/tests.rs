use quoin_api::etcdserverpb::compare::{CompareResult, CompareTarget};
use quoin_api::etcdserverpb::{RangeRequest, TxnResponse};

use super::*;

fn put(key: &'static str, value: &str) -> PutRequest {
    let value = value.to_owned().into();
    PutRequest { key: key.into(), value, lease: 5, prev_kv: true, ..Default::default() }
}

#[test]
fn put_is_logged_without_its_value() {
    let request = put("k", "secret");
    let described = describe(&Operation::RequestPut(request.clone()), None);
    let content = "key:\"k\" value_size:6 lease:5 prev_kv:true ".to_owned();
    assert_eq!(
        described,
        RequestSummary { count: 1, bytes: number(request.encoded_len()), content }
    );
}

#[test]
fn long_transaction_is_truncated() {
    let operation = |request| RequestOp { request: Some(request) };
    let range = RangeRequest { key: "k".into(), ..Default::default() };
    let delete = DeleteRangeRequest { key: "d".into(), prev_kv: true, ..Default::default() };
    let compare = Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Value.into(),
        key: "k".into(),
        target_union: Some(TargetUnion::Value("secret".into())),
        ..Default::default()
    };
    let puts = (0..1000).map(|_| operation(Operation::RequestPut(put("p", "secret"))));
    let request = TxnRequest {
        compare: vec![compare],
        success: puts.collect(),
        failure: vec![
            operation(Operation::RequestRange(range)),
            operation(Operation::RequestDeleteRange(delete)),
            operation(Operation::RequestTxn(TxnRequest::default())),
        ],
    };
    let request = Operation::RequestTxn(request);
    let answered =
        |succeeded| Response::ResponseTxn(TxnResponse { succeeded, ..TxnResponse::default() });
    let described = describe(&request, Some(&answered(true)));
    assert_eq!((described.count), (1000));
    assert!(described.bytes > 1000 * 6, "{described:?}");
    assert!(!described.content.contains("secret"), "{}", described.content);
    assert!(described.content.len() < 2000, "{}", described.content.len());
    let compare =
        "compare:<result:GREATER target:VALUE key:\"k\" value_size:6> success:<request_put:";
    assert!(described.content.starts_with(compare), "{}", described.content);
    let failure = "failure:<request_range:<key:\"k\"> request_delete_range:<key:\"d\" \
                   prev_kv:true> request_txn:<>>";
    assert!(described.content.ends_with(failure), "{}", described.content);
    assert_eq!(describe(&request, Some(&answered(false))).count, 3);
    assert_eq!(describe(&request, None).bytes, 0);
}

/// Without sampling, an overloaded member would log hundreds of megabytes in a few minutes.
#[test]
fn slow_calls_are_sampled() {
    let since = Instant::now();
    let mut sampler = SlowRpcSampler { since, calls: 0 };
    for now in [since, since + Duration::from_secs(1)] {
        assert_eq!((0..10_000).filter(|_| sampler.should_log(now)).count(), 199);
    }
}
