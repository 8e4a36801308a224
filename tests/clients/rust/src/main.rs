//! Exercises the `etcd-client` crate over TLS: first without authentication, because the crate
//! sends no token with lease requests, and then with it.
//!
//! `tests/black_box/applications/clients.rs` passes the arguments. Every operation is asserted, and
//! the last output line confirms that all of them ran.

use std::time::Duration;

use etcd_client::{
    Certificate, Client, Compare, CompareOp, ConnectOptions, DeleteOptions, Error, EventType,
    GetOptions, LockOptions, Permission, ProclaimOptions, PutOptions, ResignOptions, TlsOptions,
    Txn, TxnOp, WatchOptions,
};

async fn connect(port: &str, authority: &str, user: Option<&str>) -> Result<Client, Error> {
    let authority = Certificate::from_pem(std::fs::read(authority)?);
    let tls = TlsOptions::new().ca_certificate(authority).domain_name("localhost");
    let mut options = ConnectOptions::new().with_tls(tls);
    options = options.with_keep_alive(Duration::from_secs(10), Duration::from_secs(10));
    if let Some(user) = user {
        options = options.with_user(user, "secret");
    }
    Client::connect([format!("https://127.0.0.1:{port}")], Some(options)).await
}

async fn keys(client: &mut Client) -> Result<(), Error> {
    client.put("app/name", "first", None).await?;
    for number in 0..300 {
        client.put(format!("app/many/{number:03}"), vec![b'v'; 10_000], None).await?;
    }
    let many = client.get("app/many/", Some(GetOptions::new().with_prefix())).await?;
    assert_eq!((many.count(), many.kvs()[299].value().len()), (300, 10_000));
    let gone = client.delete("app/many/", Some(DeleteOptions::new().with_prefix())).await?;
    assert_eq!(gone.deleted(), 300);

    let txn = Txn::new()
        .when([Compare::value("app/name", CompareOp::Equal, "first")])
        .and_then([TxnOp::put("app/name", "second", None), TxnOp::get("app/name", None)]);
    let response = client.txn(txn).await?;
    assert!(response.succeeded() && response.op_responses().len() == 2);
    Ok(())
}

async fn watch(client: &mut Client) -> Result<(), Error> {
    let prefix = WatchOptions::new().with_prefix();
    let mut stream = client.watch("app/watched/", Some(prefix)).await?;
    assert!(stream.message().await?.expect("the stream is open").created());
    for length in [1, 100_000, 1_000_000] {
        client.put("app/watched/a", vec![b'v'; length], None).await?;
        let response = stream.message().await?.expect("the stream is open");
        let kv = response.events()[0].kv().expect("an event has its key");
        assert_eq!(kv.value().len(), length);
    }
    client.delete("app/watched/a", None).await?;
    let response = stream.message().await?.expect("the stream is open");
    assert_eq!(response.events()[0].event_type(), EventType::Delete);
    Ok(())
}

async fn lease(client: &mut Client) -> Result<(), Error> {
    let lease = client.lease_grant(60, None).await?.id();
    client.put("app/leased", "", Some(PutOptions::new().with_lease(lease))).await?;
    let (mut keeper, mut renewed) = client.lease_keep_alive(lease).await?;
    keeper.keep_alive().await?;
    assert_eq!(renewed.message().await?.expect("the stream is open").ttl(), 60);
    client.lease_revoke(lease).await?;
    assert_eq!(client.get("app/leased", None).await?.count(), 0);
    Ok(())
}

async fn lock_and_election(client: &mut Client) -> Result<(), Error> {
    let lease = client.lease_grant(60, None).await?.id();
    let other = client.lease_grant(60, None).await?.id();
    let held = client.lock("app/lock", Some(LockOptions::new().with_lease(lease))).await?;
    let mut second = client.clone();
    let waiting = second.lock("app/lock", Some(LockOptions::new().with_lease(other)));
    let unlock = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        client.unlock(held.key()).await
    };
    let (locked, unlocked) = tokio::join!(waiting, unlock);
    unlocked?;
    client.unlock(locked?.key()).await?;

    let elected = client.campaign("app/job", "me", lease).await?;
    let leader = elected.leader().expect("a leader has a key").clone();
    let proclaim = ProclaimOptions::new().with_leader(leader.clone());
    client.proclaim("still me", Some(proclaim)).await?;
    let seen = client.leader("app/job").await?;
    assert_eq!(seen.kv().expect("a leader has a key").value(), b"still me");
    client.resign(Some(ResignOptions::new().with_leader(leader))).await?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let args: Vec<String> = std::env::args().collect();
    let (port, authority) = (&args[1], &args[3]);
    let mut client = connect(port, authority, None).await?;
    keys(&mut client).await?;
    watch(&mut client).await?;
    lease(&mut client).await?;
    lock_and_election(&mut client).await?;

    client.role_add("rust").await?;
    client.role_grant_permission("rust", Permission::read_write("app/").with_prefix()).await?;
    for (user, role) in [("root", "root"), ("rust", "rust")] {
        client.user_add(user, "secret", None).await?;
        client.user_grant_role(user, role).await?;
    }
    client.auth_enable().await?;
    let refused =
        client.put("app/name", "x", None).await.expect_err("the client is not authenticated");
    assert!(refused.to_string().contains("user name is empty"), "{refused}");
    let mut user = connect(port, authority, Some("rust")).await?;
    keys(&mut user).await?;
    watch(&mut user).await?;
    let refused =
        user.put("private", "x", None).await.expect_err("the user has no permission for the key");
    assert!(refused.to_string().contains("permission denied"), "{refused}");
    println!("etcd-client: all done");
    Ok(())
}
