//! Tests with loopback sockets as clients and servers.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use crate::tcp::address::{HostPort, host_port};
use crate::tcp::forward::accept_all;
use crate::tcp::servers::{BackendEndpoint, BackendPool};

const TIMEOUT: Duration = Duration::from_secs(30);
const LONG: Duration = Duration::from_hours(1);

async fn listener() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Builds a pool whose servers have no priorities or weights.
fn servers(addresses: &[&String], retry_delay: Duration) -> BackendPool {
    let endpoint =
        |address: &&String| BackendEndpoint { address: (*address).clone(), priority: 0, weight: 0 };
    BackendPool::new(addresses.iter().map(endpoint).collect(), retry_delay)
}

#[test]
fn addresses_parse_with_or_without_a_scheme() {
    for (endpoint, address) in [
        ("127.0.0.1:2379", "127.0.0.1:2379"),
        ("http://127.0.0.1:2379", "127.0.0.1:2379"),
        ("https://user@a.example.com.:1/path?x", "a.example.com.:1"),
        ("//a:1", "a:1"),
        ("localhost:1", "localhost:1"),
        ("[::1]:1", "[::1]:1"),
        ("HTTP://u:p@a:1", "a:1"),
        ("http://[::1]:2379/", "[::1]:2379"),
        ("http://[127.0.0.1]:1", "127.0.0.1:1"),
        (":1", ":1"),
    ] {
        let read = HostPort::parse(host_port(endpoint)).map(|address| address.to_string());
        assert_eq!(read.as_deref(), Some(address), "{endpoint}");
    }
    for endpoint in ["", "a", "http://a", "::1:2379", "[::1]", "[::1:1", "a]:1", "a:b", "a:65536"] {
        assert_eq!(HostPort::parse(host_port(endpoint)), None, "{endpoint}");
    }
}

#[tokio::test]
async fn round_robin_skips_failed_servers_until_they_recover() {
    let (one, one_address) = listener().await;
    let (two, two_address) = listener().await;
    let (lost, lost_address) = listener().await;
    drop(lost);
    let all = [&one_address, &lost_address, &two_address];
    let servers = servers(&all, Duration::from_millis(10));

    let mut reached = Vec::new();
    for _ in 0..6 {
        reached.push(servers.connect().await.unwrap().peer_addr().unwrap().to_string());
    }
    for address in [&one_address, &two_address] {
        let count = reached.iter().filter(|reached| *reached == address).count();
        assert!((2..=4).contains(&count), "{reached:?}");
    }
    assert_eq!(servers.active(), [&one_address, &two_address]);

    let _back = TcpListener::bind(&lost_address).await.unwrap();
    let is_back = async {
        while servers.active().len() < 3 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        () = servers.retry_failed() => {}
        back = timeout(TIMEOUT, is_back) => back.expect("the server is tried again"),
    }
    drop((one, two));
}

/// Both servers restart in turn, within one retry delay.
#[tokio::test]
async fn failed_server_is_tried_at_once_when_no_other_is_reachable() {
    let (one, one_address) = listener().await;
    let (two, two_address) = listener().await;
    let servers = servers(&[&one_address, &two_address], LONG);

    drop(one);
    servers.connect().await.unwrap();
    assert_eq!(servers.active(), [&two_address]);

    let _back = TcpListener::bind(&one_address).await.unwrap();
    drop(two);
    let reached = servers.connect().await.unwrap().peer_addr().unwrap().to_string();
    assert_eq!(reached, one_address);
    assert_eq!(servers.active(), [&one_address]);
}

#[tokio::test]
async fn selection_follows_srv_priority_and_weight() {
    let (often, often_address) = listener().await;
    let (seldom, seldom_address) = listener().await;
    let (spare, spare_address) = listener().await;
    let all = [(&often_address, 1, 9), (&seldom_address, 1, 1), (&spare_address, 2, 9)];
    let endpoint = |(address, priority, weight): (&String, u16, u16)| BackendEndpoint {
        address: address.clone(),
        priority,
        weight,
    };
    let servers = BackendPool::new(all.map(endpoint).to_vec(), LONG);
    let mut counts = [0; 2];
    for _ in 0..100 {
        let reached = servers.connect().await.unwrap().peer_addr().unwrap().to_string();
        assert_ne!(reached, spare_address);
        counts[usize::from(reached == often_address)] += 1;
    }
    // The chance of a spurious failure is below one in ten billion.
    assert!(counts[1] > counts[0], "{counts:?}");
    drop((often, seldom));
    let reached = servers.connect().await.unwrap().peer_addr().unwrap().to_string();
    assert_eq!(reached, spare_address);
    drop(spare);
}

#[tokio::test]
async fn client_is_disconnected_when_no_server_is_reachable() {
    let (lost, lost_address) = listener().await;
    drop(lost);
    let (gateway, address) = listener().await;
    tokio::spawn(accept_all(gateway, Arc::new(servers(&[&lost_address], LONG))));
    let mut client = TcpStream::connect(address).await.unwrap();
    let read = timeout(TIMEOUT, client.read(&mut [0; 1])).await.unwrap();
    assert_eq!(read.unwrap(), 0);
}

/// etcd's gateway closes both connections when one side half-closes, which loses the response.
#[tokio::test]
async fn half_closed_client_still_receives_the_response() {
    let (server, server_address) = listener().await;
    let (gateway, address) = listener().await;
    tokio::spawn(accept_all(gateway, Arc::new(servers(&[&server_address], LONG))));
    let responder = tokio::spawn(async move {
        let (mut connection, _) = server.accept().await.unwrap();
        let mut request = Vec::new();
        connection.read_to_end(&mut request).await.unwrap();
        request.reverse();
        connection.write_all(&request).await.unwrap();
    });
    let request: Vec<u8> = (0..1_000_000).map(|number: u32| number.to_le_bytes()[0]).collect();
    let mut client = TcpStream::connect(address).await.unwrap();
    client.write_all(&request).await.unwrap();
    client.shutdown().await.unwrap();
    let mut response = Vec::new();
    timeout(TIMEOUT, client.read_to_end(&mut response)).await.unwrap().unwrap();
    responder.await.unwrap();
    response.reverse();
    assert!(response == request, "{} of {} bytes", response.len(), request.len());
}
