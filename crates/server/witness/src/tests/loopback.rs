//! The client against the server, on loopback.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quoin_peer::Dialer;
use quoin_tls::{Acceptor, Connector, TlsOptions, self_signed};
use quoin_vfs::{Fault, FaultFs, FileSystem, MemFs, OpKind};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

use crate::server::files::{RecordFiles, RecordFilesError};
use crate::server::listen::{IDLE_TIMEOUT, serve};
use crate::{Error, Store, VALUE_BYTES_MAX};

/// Starts a server, and returns its address and its task.
async fn start(
    fs: impl FileSystem + 'static,
    tls: Option<Acceptor>,
) -> (String, JoinHandle<RecordFilesError>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let files = RecordFiles::open(Arc::new(fs), Path::new("/witness")).unwrap();
    (listener.local_addr().unwrap().to_string(), tokio::spawn(serve(listener, tls, files)))
}

fn client(address: &str) -> Store {
    Store::open(&format!("http://{address}"), Dialer::default()).unwrap()
}

#[tokio::test]
async fn server_passes_verification_and_limits_apply() {
    let store = client(&start(MemFs::new(), None).await.0);
    store.verify("scratch").await.unwrap();
    assert_eq!(store.read("scratch").await, Ok(None));
    for (name, size) in [("empty", 0), ("largest", VALUE_BYTES_MAX)] {
        assert_eq!(store.write(name, vec![7; size].into(), None).await, Ok(true));
        assert_eq!(store.read(name).await.unwrap().unwrap().0, vec![7; size]);
    }
    assert_eq!(store.write("a", vec![0; 4097].into(), None).await, Err(Error::TooLarge(4097)));
    for name in ["", "../a", "A", &"a".repeat(65)] {
        assert_eq!(store.read(name).await, Err(Error::Name(name.to_owned())));
    }
}

#[tokio::test]
async fn concurrent_increments_are_not_lost() {
    let (address, _) = start(MemFs::new(), None).await;
    let store = client(&address);
    assert_eq!(store.write("n", Bytes::from(vec![0]), None).await, Ok(true));
    let mut tasks = JoinSet::new();
    for store in [store.clone(), store.clone(), store.clone(), client(&address)] {
        tasks.spawn(async move {
            let (mut increments, mut conflicts) = (0, 0);
            while increments < 25 {
                let (value, version) = store.read("n").await.unwrap().unwrap();
                match store.write("n", vec![value[0] + 1].into(), Some(&version)).await.unwrap() {
                    true => increments += 1,
                    false => conflicts += 1,
                }
            }
            conflicts
        });
    }
    assert!(tasks.join_all().await.into_iter().sum::<u32>() > 0);
    assert_eq!(store.read("n").await.unwrap().unwrap().0, vec![100]);
}

#[tokio::test]
async fn canceled_request_does_not_affect_the_next() {
    let store = client(&start(MemFs::new(), None).await.0);
    for name in ["a", "b"] {
        store.write(name, name.into(), None).await.unwrap();
    }
    for polls in 0..10 {
        tokio::select! {
            _ = store.read("a") => {}
            () = async { for _ in 0..polls { tokio::task::yield_now().await } } => {}
        }
        assert_eq!(store.read("b").await.unwrap().unwrap().0, "b");
    }
}

#[tokio::test]
async fn tls_verifies_both_sides() {
    let dir = tempfile::tempdir().unwrap();
    let identity = |name| self_signed(&dir.path().join(name), &["127.0.0.1"], 1).unwrap();
    let (witness, other) = (identity("witness"), identity("other"));
    let verify = async |client_ca: &str, server_ca: &str| {
        let server = TlsOptions {
            cert_file: witness.cert_file.clone(),
            key_file: witness.key_file.clone(),
            trusted_ca_file: client_ca.to_owned(),
            ..TlsOptions::default()
        };
        let (address, _) = start(MemFs::new(), Some(Acceptor::new(server).unwrap())).await;
        let client = TlsOptions { trusted_ca_file: server_ca.to_owned(), ..TlsOptions::default() };
        let dialer = Dialer::new(Some(Connector::new(client).unwrap()), None);
        Store::open(&format!("https://{address}"), dialer).unwrap().verify("scratch").await
    };
    verify("", &witness.cert_file).await.unwrap();
    verify("", &other.cert_file).await.expect_err("the server's certificate is not trusted");
    verify(&other.cert_file, &witness.cert_file).await.expect_err("the client has no certificate");
}

#[tokio::test]
async fn read_error_is_not_missing_and_failed_directory_sync_stops_the_server() {
    let fs = FaultFs::new(Arc::new(MemFs::new()));
    let (address, server) = start(fs.clone(), None).await;
    let store = client(&address);
    fs.fail_nth(1, Fault::Device);
    assert!(store.read("a").await.unwrap_err().to_string().contains("500"));
    fs.count_only(&[OpKind::SyncDir]);
    fs.fail_nth(1, Fault::Device);
    store.write("a", "1".into(), None).await.unwrap_err();
    store.read("a").await.unwrap_err();
    assert_matches!(server.await.unwrap(), RecordFilesError::Halted(_));
}

#[tokio::test]
async fn server_validates_requests() {
    let (address, _) = start(MemFs::new(), None).await;
    let oversized = format!("if-none-match: *\r\ncontent-length: 4097\r\n\r\n{:4097}", "");
    for (target, rest, status) in [
        ("GET /health", "\r\n", "200"),
        ("GET /v1/records/../lock", "\r\n", "400"),
        ("POST /v1/records/a", "\r\n", "405"),
        ("PUT /v1/records/a", "\r\n", "428"),
        ("PUT /v1/records/a", "if-match: *\r\n\r\n", "412"),
        ("PUT /v1/records/a", &oversized, "413"),
        ("PUT /v1/records/a", "if-none-match: *\r\n\r\n", "204"),
        ("DELETE /v1/records/a", "if-match: \"0\"\r\n\r\n", "412"),
    ] {
        let mut stream = TcpStream::connect(&address).await.unwrap();
        stream.write_all(format!("{target} HTTP/1.1\r\n{rest}").as_bytes()).await.unwrap();
        let mut line = [0; 12];
        stream.read_exact(&mut line).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&line), format!("HTTP/1.1 {status}"), "{target}");
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_connection_is_closed() {
    let (address, _) = start(MemFs::new(), None).await;
    let (mut stream, since) =
        (TcpStream::connect(address).await.unwrap(), tokio::time::Instant::now());
    stream.write_all(b"PUT /v1/records/a HTTP/1.1\r\ncontent-length: 9\r\n\r\n1").await.unwrap();
    assert_matches!(stream.read(&mut [0]).await, Ok(0) | Err(_));
    assert!(since.elapsed() >= IDLE_TIMEOUT);
}
