//! Runs the scenarios of `docs/guides/rust.md` with `quoin-client` against real servers.

mod namespaces;
mod pem;

use std::time::Duration;

use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_client::{
    Change, Changes, Client, Code, Condition, Credentials, Error, Kv, LockGuard, Op, Options, Scan,
    ScanOptions,
};
use quoin_tests::cluster::Cluster;
use quoin_tests::programs;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// The limit for anything that must happen.
const PATIENCE: Duration = Duration::from_secs(30);
/// Longer than any test, so that expiry cannot hide a missing release.
const LONG_TTL: Duration = Duration::from_mins(10);

fn start(size: usize) -> (Cluster, Client) {
    let cluster = Cluster::start(&programs::subject_etcd(), size, "library");
    let client = Client::connect_to(cluster.endpoints()).expect("the endpoints are valid");
    (cluster, client)
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    timeout(PATIENCE, future).await.expect("timed out")
}

async fn keys(mut scan: Scan) -> Result<Vec<Vec<u8>>, Error> {
    let mut keys = Vec::new();
    while let Some(pair) = scan.try_next().await? {
        keys.push(pair.key.to_vec());
    }
    Ok(keys)
}

async fn wait_for_keys(kv: &Kv, prefix: &str, count: usize) {
    wait::until_ok_async(&format!("{prefix} has {count} keys"), async || {
        let found = async { keys(kv.scan(prefix).await?).await }.await;
        match found {
            Ok(keys) if keys.len() == count => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

async fn next_change(changes: &mut Changes) -> Change {
    soon(changes.try_next()).await.expect("the watch continues").expect("a change")
}

async fn compact(client: &Client, revision: i64) {
    client.compact(pb::CompactionRequest { revision, physical: true }).await.expect("compaction");
}

fn spawn_lock(client: &Client, ttl: Duration) -> JoinHandle<Result<LockGuard, Error>> {
    let client = client.clone();
    tokio::spawn(async move { client.lock("lock", ttl).await })
}

async fn holds(kv: &Kv, condition: Condition) -> bool {
    kv.txn().when(condition).commit().await.expect("a transaction").succeeded
}

#[tokio::test]
async fn reads_writes_and_transactions() -> Result<(), Error> {
    let (_cluster, client) = start(1);
    let kv = client.kv();
    assert_eq!(kv.get("a").await?, None);
    let revision = kv.put(String::from("a"), [0xff, 0]).await?;
    let pair = kv.get(b"a").await?.unwrap();
    assert_eq!((&pair.value[..], pair.mod_revision), (&[0xff, 0][..], revision));
    assert!(holds(&kv, Condition::exists("a")).await && holds(&kv, Condition::absent("b")).await);
    assert!(!holds(&kv, Condition::exists("b")).await && !holds(&kv, Condition::absent("a")).await);

    let swap = kv.txn().when(Condition::unchanged(&pair)).then(Op::put("a", "2"));
    let swap = swap.then(Op::put("ab", "3")).or_else(Op::get("a")).or_else(Op::get_prefix("a"));
    let won = swap.clone().commit().await?;
    assert_eq!((won.succeeded, won.revision, won.pairs(0).len()), (true, revision + 1, 0));
    let lost = swap.commit().await?;
    assert!(!lost.succeeded);
    assert_eq!((&lost.pairs(0)[0].value[..], lost.pairs(1).len()), (&b"2"[..], 2));
    assert!(holds(&kv, Condition::value_is("a", "2")).await);
    assert!(!holds(&kv, Condition::value_is("a", "3")).await);

    let empty_key = Error::Server(EtcdError::EmptyKey);
    assert_eq!(kv.delete_prefix("").await.unwrap_err(), empty_key);
    assert_eq!(kv.txn().then(Op::delete_prefix("")).commit().await.unwrap_err(), empty_key);
    kv.put("b", "").await?;
    assert_eq!(kv.delete_prefix("a").await?, 2);
    assert_eq!((kv.delete("b").await?, kv.delete("b").await?), (true, false));

    let no_pages = ScanOptions { page_size: 0, ..ScanOptions::default() };
    for error in [
        kv.scan_with("a", no_pages).await.unwrap_err(),
        kv.watch_from("a", 0).await.unwrap_err(),
        kv.watch_from("", 1).await.unwrap_err(),
        client.session(Duration::ZERO).await.unwrap_err(),
        client.lock("", LONG_TTL).await.unwrap_err(),
        client.election("").unwrap_err(),
    ] {
        assert_eq!(error.code(), Some(Code::InvalidArgument), "{error}");
    }
    Ok(())
}

#[tokio::test]
async fn scans_stay_at_one_revision_and_report_compaction() -> Result<(), Error> {
    let (_cluster, client) = start(1);
    let kv = client.kv();
    let expected: [&[u8]; 5] = [b"p/", b"p/a", b"p/a\0", b"p/b", b"p/\xff"];
    for key in expected {
        kv.put(key, "v").await?;
    }
    kv.put("p0", "outside").await?;
    let paged = ScanOptions { page_size: 2, ..ScanOptions::default() };
    let scan = kv.scan_with("p/", paged.clone()).await?;
    let revision = scan.revision();
    kv.delete("p/b").await?;
    let last = kv.put("p/c", "new").await?;
    assert_eq!(keys(scan).await?, expected);
    assert_eq!(keys(kv.scan("").await?).await?.len(), 6);

    let mut changes = kv.watch_prefix_from("p/", revision + 1).await?;
    assert!(matches!(next_change(&mut changes).await, Change::Delete(pair) if pair.key == "p/b"));
    assert!(matches!(next_change(&mut changes).await, Change::Put(pair) if pair.value == "new"));

    let past = ScanOptions { revision: Some(revision), ..paged };
    assert_eq!(keys(kv.scan_with("p/", past.clone()).await?).await?, expected);
    let scan = kv.scan_with("p/", past).await?;
    compact(&client, last).await;
    assert!(keys(scan).await.unwrap_err().is_compacted());
    let mut changes = kv.watch_from("p/b", revision).await?;
    assert!(soon(changes.try_next()).await.unwrap_err().is_compacted());
    assert_eq!(changes.compact_revision(), Some(last));
    assert_eq!(soon(changes.try_next()).await?, None);
    Ok(())
}

#[tokio::test]
async fn a_session_reports_revocation_and_an_unreachable_cluster() -> Result<(), Error> {
    let (mut cluster, client) = start(1);
    let kv = client.kv();
    let ended = client.session(LONG_TTL).await?;
    kv.put_with_lease("service", "up", ended.lease()).await?;
    let mut changes = kv.watch("service").await?;
    ended.end().await?;
    assert!(matches!(next_change(&mut changes).await, Change::Delete(_)));

    let ttl = Duration::from_secs(4);
    let mut revoked = client.session(ttl).await?;
    client.lease_revoke(revoked.lease()).await?;
    soon(revoked.lost()).await;
    soon(revoked.lost()).await;

    let guard = client.lock("lock", ttl).await?;
    let waiter = spawn_lock(&client, ttl);
    wait_for_keys(&kv, "lock/", 2).await;
    cluster.kill(0);
    soon(guard.lost()).await;
    assert!(soon(waiter).await.unwrap().unwrap_err().is_session_expired());
    Ok(())
}

#[tokio::test]
async fn a_lock_excludes_fences_and_survives_cancellation() -> Result<(), Error> {
    let (_cluster, client) = start(1);
    let kv = client.kv();
    let first = client.lock("lock", LONG_TTL).await?;
    let canceled = spawn_lock(&client, LONG_TTL);
    wait_for_keys(&kv, "lock/", 2).await;
    let waiter = spawn_lock(&client, LONG_TTL);
    wait_for_keys(&kv, "lock/", 3).await;
    canceled.abort();
    wait_for_keys(&kv, "lock/", 2).await;
    assert!(holds(&kv, first.fence()).await && !waiter.is_finished());

    let (fence, token) = (first.fence(), first.token());
    std::thread::spawn(move || drop(first)).join().unwrap();
    let second = soon(waiter).await.unwrap()?;
    assert!(second.token() > token && !holds(&kv, fence).await);
    let (_, deleted) = tokio::join!(soon(second.lost()), kv.delete(second.key()));
    assert!(deleted? && !holds(&kv, second.fence()).await);
    client.lease_revoke(second.lease()).await?;
    assert!(second.unlock().await.unwrap_err().is_session_expired());

    // Cancel after each number of polls, which includes the time when the put is in flight.
    for polls in 1..=8 {
        let mut left = polls;
        let mut lock = Box::pin(client.lock("lock", LONG_TTL));
        let partly = std::future::poll_fn(|cx| {
            left -= 1;
            let is_done = lock.as_mut().poll(cx).is_ready() || left == 0;
            if is_done { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
        });
        soon(partly).await;
        drop(lock);
        soon(client.lock("lock", LONG_TTL)).await?.unlock().await?;
    }
    wait_for_keys(&kv, "lock/", 0).await;
    Ok(())
}

#[tokio::test]
async fn an_election_passes_to_the_next_candidate() -> Result<(), Error> {
    let (_cluster, client) = start(1);
    let (kv, election) = (client.kv(), client.election("primary")?);
    assert_eq!(election.leader().await?, None);
    let mut observer = election.observe();
    let first = election.campaign("a", LONG_TTL).await?;
    assert_eq!(soon(observer.next()).await?.value, "a");
    let candidate = election.clone();
    let second = tokio::spawn(async move { candidate.campaign("b", LONG_TTL).await });
    wait_for_keys(&kv, "primary/", 2).await;
    first.proclaim("a2").await?;
    assert_eq!(soon(observer.next()).await?.value, "a2");
    assert!(!second.is_finished());

    first.resign().await?;
    let second = soon(second).await.unwrap()?;
    assert_eq!(soon(observer.next()).await?.value, "b");
    client.lease_revoke(election.leader().await?.unwrap().lease).await?;
    soon(second.lost()).await;
    assert_eq!(second.proclaim("b2").await, Err(Error::Server(EtcdError::ElectionNotLeader)));
    assert_eq!(election.leader().await?, None);
    Ok(())
}

/// Writes two keys in one revision. Repeating it after an unknown outcome is safe.
async fn write_once(kv: &Kv, number: usize) {
    let (a, b) = (format!("w/{number}/a"), format!("w/{number}/b"));
    let txn = kv.txn().when(Condition::absent(&a)).then(Op::put(&a, "")).then(Op::put(b, ""));
    soon(async {
        while txn.clone().commit().await.is_err() {
            sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_and_locks_continue_when_members_are_killed() -> Result<(), Error> {
    const WRITES_PER_PHASE: usize = 10;
    let (mut cluster, client) = start(3);
    let kv = client.kv();
    let holder = client.lock("lock", LONG_TTL).await?;
    let waiter = spawn_lock(&client, LONG_TTL);
    wait_for_keys(&kv, "lock/", 2).await;
    let mut watches = Vec::new();
    for _ in 0..6 {
        watches.push(kv.watch_prefix("w/").await?);
    }
    // This client can only use the member that is killed, so its watch must resume.
    let leader = cluster.leader().await;
    let pinned = Client::connect_to([&cluster.members[leader].client_url])?;
    watches.push(pinned.kv().watch_prefix("w/").await?);
    let mut session = client.session(Duration::from_secs(12)).await?;

    for number in 0..3 * WRITES_PER_PHASE {
        if number == WRITES_PER_PHASE {
            cluster.kill(leader);
        } else if number == 2 * WRITES_PER_PHASE {
            // Without a quorum, the last member loses its leader and rejects new streams.
            let other = (leader + 1) % 3;
            cluster.kill(other);
            let last = cluster.members[(leader + 2) % 3].client_url.clone();
            wait::until_ok_async("the last member has no leader", async || {
                let status = client.status(&last).await.map_err(|error| error.to_string())?;
                if status.leader == 0 { Ok(()) } else { Err(format!("{:x} leads", status.leader)) }
            })
            .await;
            cluster.spawn(leader);
            cluster.spawn(other);
        }
        write_once(&kv, number).await;
    }
    kv.put("w/end", "").await?;

    for changes in &mut watches {
        for number in 0..3 * WRITES_PER_PHASE {
            let (a, b) = (next_change(changes).await, next_change(changes).await);
            assert_eq!(a.key(), format!("w/{number}/a").as_bytes());
            assert_eq!(b.key(), format!("w/{number}/b").as_bytes());
            assert_eq!(a.revision(), b.revision());
        }
        assert_eq!(next_change(changes).await.key(), b"w/end");
    }
    assert!(timeout(Duration::ZERO, session.lost()).await.is_err(), "the session was lost");
    assert!(holds(&kv, holder.fence()).await && !waiter.is_finished());
    holder.unlock().await?;
    let next = soon(waiter).await.unwrap()?;
    assert!(holds(&kv, next.fence()).await);
    Ok(())
}

/// A lock repeats its request after a lost response.
#[tokio::test]
async fn repeated_request_keeps_its_place_in_the_queue() -> Result<(), Error> {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "library");
    let client = Client::connect(Options { endpoints: cluster.endpoints(), ..Options::default() })?;
    let session = quoin_client::Session::begin(&client, 600).await?;
    let first = session.own(b"lock", "v".into()).await?;
    let _waiter = spawn_lock(&client, LONG_TTL);
    wait_for_keys(&client.kv(), "lock/", 2).await;

    let second = soon(session.own(b"lock", "v".into())).await?;
    assert_eq!(second.found.kvs, first.found.kvs);
    assert_eq!(second.revision, first.revision);
    Ok(())
}

/// Every reopened stream logs in first, and that login times out during the outage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_with_a_password_outlast_the_command_timeout() -> Result<(), Error> {
    const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
    let dir = TempDir::new("library-password");
    let file = dir.path().join("password");
    std::fs::write(&file, "secret").unwrap();
    let settings = [("initial-root-password-file", file.to_str().unwrap()), ("bcrypt-cost", "4")];
    let mut cluster = Cluster::start_with(&programs::subject_etcd(), 1, "library", &settings);
    let client = Client::connect(Options {
        endpoints: cluster.endpoints(),
        credentials: Some(Credentials::Password { user: "root".into(), password: "secret".into() }),
        command_timeout: Some(COMMAND_TIMEOUT),
        ..Options::default()
    })?;
    let kv = client.kv();
    let mut changes = kv.watch_prefix("w/").await?;
    let holder = client.lock("lock", LONG_TTL).await?;
    let waiter = spawn_lock(&client, LONG_TTL);
    wait_for_keys(&kv, "lock/", 2).await;

    cluster.kill(0);
    sleep(2 * COMMAND_TIMEOUT).await;
    cluster.spawn(0);
    write_once(&kv, 0).await;
    assert_eq!(next_change(&mut changes).await.key(), b"w/0/a");
    assert!(!waiter.is_finished(), "{:?}", waiter.await);
    holder.unlock().await?;
    assert!(holds(&kv, soon(waiter).await.unwrap()?.fence()).await);
    Ok(())
}
