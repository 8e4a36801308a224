//! A client with a namespace sees and changes only the keys with its prefix.

use quoin_client::api::error::Error as EtcdError;
use quoin_client::api::etcdserverpb as pb;
use quoin_client::{Condition, Error, Op, ScanOptions};

use super::{LONG_TTL, holds, keys, next_change, soon, start};

#[tokio::test]
async fn requests_stay_inside_the_namespace() -> Result<(), Error> {
    let (_cluster, root) = start(1);
    let client = root.namespace("n").namespace("/");
    let kv = client.kv();
    let mut changes = kv.watch_prefix("").await?;
    root.kv().put("a", "before").await?;
    root.kv().put("n0", "after").await?;

    kv.put("a", "inside").await?;
    assert_eq!(root.kv().get("n/a").await?.unwrap().value, "inside");
    assert_eq!(next_change(&mut changes).await.key(), b"a");

    let pair = kv.get("a").await?.unwrap();
    let txn = kv.txn().when(Condition::unchanged(&pair)).then(Op::get("a"));
    assert_eq!(txn.then(Op::put("b", "")).commit().await?.pairs(0), [pair]);
    assert_eq!(next_change(&mut changes).await.key(), b"b");

    let pages = ScanOptions { page_size: 1, ..ScanOptions::default() };
    assert_eq!(keys(kv.scan_with("", pages).await?).await?, [b"a", b"b"]);
    let range = pb::RangeRequest { key: "b".into(), ..Default::default() };
    assert_eq!(client.range_stream(range).await?.kvs[0].key, "b");
    let put = pb::PutRequest { key: "b".into(), prev_kv: true, ..Default::default() };
    assert_eq!(client.put(put).await?.prev_kv.unwrap().key, "b");

    let empty_key = Error::Server(EtcdError::EmptyKey);
    assert_eq!(kv.delete_prefix("").await, Err(empty_key.clone()));
    assert_eq!(kv.txn().or_else(Op::delete_prefix("")).commit().await, Err(empty_key));

    let all = pb::DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: true };
    assert_eq!(client.delete_range(all).await?.prev_kvs[0].key, "a");
    assert_eq!(keys(root.kv().scan("").await?).await?, [&b"a"[..], b"n0"]);
    Ok(())
}

#[tokio::test]
async fn locks_and_leases_stay_inside_the_namespace() -> Result<(), Error> {
    let (_cluster, root) = start(1);
    let client = root.namespace("n/");
    let _outside = soon(root.lock("lock", LONG_TTL)).await?;
    let lock = soon(client.lock("lock", LONG_TTL)).await?;
    assert!(holds(&client.kv(), lock.fence()).await);
    assert!(!holds(&root.kv(), lock.fence()).await);

    root.kv().put_with_lease("outside", "", lock.lease()).await?;
    let request = pb::LeaseTimeToLiveRequest { id: lock.lease(), keys: true };
    assert_eq!(client.lease_time_to_live(request).await?.keys, [lock.key()]);
    Ok(())
}
