//! Connects with certificates from memory to a member that requires client certificates.

use std::error::Error as _;
use std::time::Duration;

use quoin_client::{Client, Error, Options, TlsPem};
use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Member;
use quoin_tests::ports::free_port;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::{programs, wait};

#[tokio::test]
async fn certificates_connect_and_failures_name_their_cause() -> Result<(), Error> {
    let dir = TempDir::new("library-pem");
    let ca = CertificateAuthority::new(&dir.join("ca"));
    ca.sign("server", "IP:127.0.0.1");
    ca.sign("client", "DNS:client.test");
    let read = |file| std::fs::read(ca.path(file)).unwrap();

    let address = format!("127.0.0.1:{}", free_port());
    let mut member = Member::single_member(dir.path(), "m1");
    member.client_url = format!("https://{address}");
    member.secure_clients(&ca, "server");
    member.settings.push(("trusted-ca-file", ca.path("ca.pem")));
    let launch = member.launch_by_flags(&programs::subject_etcd(), dir.path());
    let _server = launch.start();

    let mut options = Options { endpoints: vec![address], ..Options::default() };
    let anonymous = TlsPem::default().trusted_ca(read("ca.pem"));
    let complete = anonymous.clone().identity(read("client.pem"), read("client.key"));
    let client = Client::connect_with_pem(options.clone(), complete.clone())?;
    let revision = client.kv().put("a", "1").await?;
    // Another spelling of the endpoint opens another connection.
    assert_eq!(client.status(&member.client_url).await?.header.unwrap().revision, revision);

    options.command_timeout = Some(Duration::from_millis(200));
    let wrong_ca = complete.trusted_ca(read("client.pem"));
    for (pem, cause) in [(anonymous, "tls: certificate required"), (wrong_ca, "unknown authority")]
    {
        let kv = Client::connect_with_pem(options.clone(), pem)?.kv();
        wait::until_ok_async(cause, async || {
            let error = kv.get("a").await.unwrap_err();
            match error.source() {
                Some(source) if source.to_string().contains(cause) => Ok(()),
                _ => Err(format!("{error:?}")),
            }
        })
        .await;
    }
    Ok(())
}
