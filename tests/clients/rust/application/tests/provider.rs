//! The default rustls provider belongs to the process, so this file has a single test.

use std::sync::Arc;
use std::time::Duration;

use quoin_client::{Client, Options, Tls, TlsPem};
use rcgen::{CertifiedKey, KeyPair};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

#[tokio::test]
async fn client_and_application_share_ring() {
    let identity = rcgen::generate_simple_self_signed(["server.test".to_owned()]).unwrap();
    let pem = TlsPem::default()
        .trusted_ca(identity.cert.pem())
        .identity(identity.cert.pem(), identity.signing_key.serialize_pem());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let options = Options {
        endpoints: vec![listener.local_addr().unwrap().to_string()],
        tls: Some(Tls { server_name: "server.test".into(), ..Tls::default() }),
        ..Options::default()
    };

    let early = Client::connect_with_pem(options.clone(), pem.clone()).map(drop);
    if cfg!(feature = "ring") {
        assert_eq!(early, Ok(()));
    } else {
        assert!(early.unwrap_err().to_string().contains("no cryptography provider"));
    }
    assert!(CryptoProvider::get_default().is_none(), "the client installs no provider");

    let acceptor = acceptor(&identity);
    let _client = Client::connect_with_pem(options, pem).unwrap();
    let mut preface = [0; 14];
    let accept = async {
        let (socket, _) = listener.accept().await?;
        acceptor.accept(socket).await?.read_exact(&mut preface).await
    };
    tokio::time::timeout(Duration::from_secs(60), accept).await.unwrap().unwrap();
    assert_eq!(&preface, b"PRI * HTTP/2.0");
}

/// Requires client certificates. The builders install rustls's only provider as the default, and
/// panic if it has two.
#[expect(deprecated, reason = "applications let these builders infer the provider")]
fn acceptor(identity: &CertifiedKey<KeyPair>) -> TlsAcceptor {
    let certificate = identity.cert.der().clone();
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let clients = WebPkiClientVerifier::builder(roots.into()).build().unwrap();

    let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let builder = ServerConfig::builder().with_client_cert_verifier(clients);
    Arc::new(builder.with_single_cert(vec![certificate], key).unwrap()).into()
}
