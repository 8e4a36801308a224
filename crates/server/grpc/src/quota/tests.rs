use bytes::Bytes;
use quoin_api::etcdserverpb::DeleteRangeRequest;

use super::*;

fn put(value: usize) -> PutRequest {
    let (key, value) = (Bytes::from_static(b"key"), Bytes::from(vec![0; value]));
    PutRequest { key, value, ..PutRequest::default() }
}

fn operation(request: Operation) -> RequestOp {
    RequestOp { request: Some(request) }
}

#[test]
fn costs_match_etcd() {
    assert_eq!(put_cost(&put(100)), 256 + 3 + 100);
    let nested = TxnRequest {
        failure: vec![operation(Operation::RequestPut(put(1000)))],
        ..TxnRequest::default()
    };
    let delete = operation(Operation::RequestDeleteRange(DeleteRangeRequest::default()));
    let txn = TxnRequest {
        success: vec![operation(Operation::RequestPut(put(10))), delete.clone()],
        failure: vec![operation(Operation::RequestTxn(nested)), delete.clone()],
        ..TxnRequest::default()
    };
    assert_eq!(txn_cost(&txn), 256 + 3 + 1000);
    assert_eq!(txn_cost(&TxnRequest { success: vec![delete], ..TxnRequest::default() }), 0);
}

fn stored(bytes: usize) -> impl Fn() -> StoreSize {
    move || StoreSize { bytes, lease_bytes: 0, is_shrinking: false, disk_bytes: Some(u64::MAX) }
}

#[test]
fn write_must_leave_the_store_below_the_quota() {
    let quota = Quota::new(1000);
    assert_eq!(quota.try_charge(100, stored(900)), Err(QuotaRejection::Full));
    assert_eq!(quota.try_charge(99, stored(900)), Ok(()), "a rejected write is not charged");
    quota.release(99);
    assert_eq!(quota.try_charge(99, stored(900)), Ok(()), "a finished write is not charged");
}

#[test]
fn disk_limits_bursts_and_stops_writes_even_without_a_quota() {
    let quota = Quota::new(-1);
    let disk = |disk_bytes| move || StoreSize { disk_bytes, ..stored(0)() };
    assert_eq!(quota.try_charge(600, disk(None)), Err(QuotaRejection::Alarm));
    assert_eq!(quota.try_charge(0, disk(None)), Ok(()), "a delete is exempt");
    assert_eq!(quota.try_charge(600, disk(Some(1000))), Ok(()));
    assert_eq!(quota.try_charge(1, disk(Some(1000))), Err(QuotaRejection::InFlight));
}

/// In-flight compare-and-swaps that end up storing nothing must not raise NOSPACE on an empty
/// store.
#[tokio::test(start_paused = true)]
async fn write_waits_for_the_outcome_of_in_flight_writes() {
    for (size_after, expected) in [(0, Ok(())), (600, Err(QuotaRejection::Full))] {
        let (quota, size) = (Quota::new(1000), std::cell::Cell::new(0));
        assert_eq!(quota.try_charge(600, stored(0)), Ok(()));
        assert_eq!(quota.try_charge(600, stored(0)), Err(QuotaRejection::InFlight));
        let first = async {
            tokio::time::sleep(WAIT_MAX / 2).await;
            size.set(size_after);
            quota.release(600);
        };
        let second = quota.charge(600, 600, || stored(size.get())());
        assert_eq!(tokio::join!(second, first).0, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_is_bounded_and_never_reports_a_full_store() {
    let (quota, began) = (Quota::new(1000), tokio::time::Instant::now());
    assert_eq!(quota.try_charge(600, stored(0)), Ok(()));
    assert_eq!(
        quota.charge(600, WAITING_BYTES_MAX, stored(0)).await,
        Err(QuotaRejection::InFlight)
    );
    assert_eq!(began.elapsed(), Duration::ZERO);
    assert_eq!(quota.charge(600, 600, stored(0)).await, Err(QuotaRejection::InFlight));
    let compacting = || StoreSize { bytes: 2000, is_shrinking: true, ..stored(0)() };
    assert_eq!(quota.charge(1, 1, compacting).await, Err(QuotaRejection::Compacting));
    assert_eq!(quota.pending.load(Ordering::Relaxed), 600);
}

#[test]
fn zero_cost_write_always_fits() {
    assert_eq!(Quota::new(1000).try_charge(0, stored(5000)), Ok(()));
}

#[test]
fn negative_quota_is_disabled() {
    assert_eq!(Quota::new(-5).try_charge(i64::MAX, stored(usize::MAX)), Ok(()));
}

#[test]
fn warning_thresholds_follow_the_store_size() {
    let reached = |quota: &Quota, size| quota.warnings(size).map(|(_, reached)| reached);
    let quota = Quota::new(1000);
    assert_eq!(quota.warnings(0).map(|(percent, _)| percent), [75, 85, 95]);
    for (size, expected) in [
        (0, [false; 3]),
        (749, [false; 3]),
        (750, [true, false, false]),
        (850, [true, true, false]),
        (2000, [true; 3]),
        (10, [false; 3]),
    ] {
        assert_eq!(reached(&quota, size), expected, "{size}");
    }
    assert_eq!(reached(&Quota::new(-1), usize::MAX), [false; 3]);
}

#[test]
fn auto_disarm_requires_usage_well_below_the_quota() {
    assert_eq!([899, 900].map(|size| Quota::new(1000).can_disarm(size)), [true, false]);
    assert!(Quota::new(-1).can_disarm(usize::MAX));
}

#[test]
fn leases_count_beyond_an_eighth_of_the_quota() {
    let charge = |records: usize, lease_bytes| {
        let size = || StoreSize { lease_bytes, ..stored(records + lease_bytes)() };
        Quota::new(8000).try_charge(LEASE_COST, size)
    };
    assert_eq!(charge(7900, 1000), Ok(()), "an earlier release accepted this store");
    assert_eq!(charge(7900, 1064), Err(QuotaRejection::Full));
    assert_eq!(charge(0, 9000), Err(QuotaRejection::Full));
}
