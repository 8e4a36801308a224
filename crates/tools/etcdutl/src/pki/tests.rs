use std::path::Path;

use quoin_gocompat::pem_blocks;
use time::macros::datetime;
use time::{Duration, OffsetDateTime};

use super::*;
use crate::new_files::{NewFile, create_all};

const START: OffsetDateTime = datetime!(2040-01-01 00:00 UTC);

fn lifetime(after_days: i64, days: i64) -> Lifetime {
    Lifetime::new(START + Duration::days(after_days), days).expect("the lifetime is valid")
}

fn authority(kind: AuthorityKind) -> Authority {
    Authority::create(kind, lifetime(0, 1000)).expect("a CA is generated")
}

fn issue(ca: &Authority, profile: Profile<'_>) -> ParsedCertificate {
    let [certificate, ..] = ca.issue(profile, lifetime(0, 30)).expect("the CA signs");
    let der = &pem_blocks(certificate.text.as_bytes())[0].der;
    ParsedCertificate::parse(der).expect("the certificate parses")
}

fn peer(ca: &Authority) -> ParsedCertificate {
    let hosts = ["M1.Example.com.", "[fd00::1]"].map(|it| Host::parse(it).expect("a valid host"));
    issue(ca, Profile::Peer { name: "root", hosts: &hosts })
}

#[test]
fn only_a_client_certificate_for_a_user_has_a_common_name() {
    let ca = authority(AuthorityKind::Client);
    let server = issue(&ca, Profile::Server { name: "root", hosts: &[] });
    assert_eq!(server.fields().hosts(), ["localhost", "127.0.0.1", "::1"]);
    assert_eq!(peer(&ca).fields().hosts(), ["m1.example.com", "fd00::1"]);
    for member in [server, peer(&ca)] {
        assert_eq!(
            (member.fields().common_name(), member.fields().usages()),
            (None, vec!["server", "client"])
        );
    }
    for user in [None, Some("alice")] {
        let client = issue(&ca, Profile::Client { name: "root", user });
        assert_eq!(
            (client.fields().common_name().as_deref(), client.fields().usages()),
            (user, vec!["client"])
        );
    }
}

#[test]
fn renewal_of_an_expired_certificate_changes_only_the_validity() {
    let ca = authority(AuthorityKind::Peer);
    let old = peer(&ca);
    let renewed = ca.renew(&old, Lifetime::like(START + Duration::days(100), &old)).unwrap();
    assert_eq!(renewed.not_after, START + Duration::days(130));
    // Signing the renewal with the old terms must give the old certificate, up to its signature.
    let unsigned = |it: &ParsedCertificate| {
        it.fields().reissue(&ca.certificate.fields(), &old.fields(), |_| Some(Vec::new())).unwrap()
    };
    assert_eq!(unsigned(&renewed), unsigned(&old));
    assert_eq!(renewed.fields().subject_text(), "O=etcd peer, OU=root");
}

#[test]
fn renewal_needs_the_signature_of_the_ca() {
    let (ca, mut other) = (authority(AuthorityKind::Peer), authority(AuthorityKind::Peer));
    other.certificate.clone_from(&ca.certificate);
    let error = ca.renew(&peer(&other), lifetime(0, 30)).unwrap_err();
    assert_eq!(error, "it was not signed by peer-ca.crt");
}

#[test]
fn a_certificate_cannot_outlive_its_ca_until_the_ca_is_renewed() {
    let mut ca = authority(AuthorityKind::Peer);
    let old = peer(&ca);
    ca.renew(&old, lifetime(990, 10)).unwrap();
    assert!(ca.renew(&old, lifetime(990, 11)).unwrap_err().contains("use --days=10 or less"));
    assert!(ca.renew(&old, lifetime(1001, 1)).unwrap_err().contains("expired on 2042-09-27"));
    // The expiry is after 2049, where the encoding of times changes.
    ca.certificate = ca.renew(&ca.certificate, lifetime(1001, 5000)).unwrap();
    assert_eq!(ca.certificate.not_after, START + Duration::days(6001));
    assert!(ca.certificate.fields().is_ca() && old.is_signed_by(&ca.certificate));
    ca.renew(&old, lifetime(1001, 30)).unwrap();
}

#[test]
fn loading_rejects_the_key_of_another_ca() {
    let dir = tempfile::tempdir().unwrap();
    let [certificate, _] = authority(AuthorityKind::Client).files();
    let [_, key] = authority(AuthorityKind::Client).files();
    create_all(dir.path(), &[certificate, key]).unwrap();
    let error = Authority::load(dir.path(), AuthorityKind::Client).err().unwrap();
    assert!(error.contains("ca.key is not the key of"), "{error}");
}

#[test]
fn the_text_around_a_certificate_is_kept() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), authority(AuthorityKind::Peer));
    let (old, chain) = (peer(&ca), ca.certificate.pem());
    let text = format!("\u{feff}note\r\n{}{chain}", old.pem().replace('\n', "\r\n"));
    create_all(dir.path(), &[NewFile::new("peer.crt", text)]).unwrap();
    let file = CertificateFile::read(&dir.path().join(Path::new("peer.crt"))).unwrap();
    let renewed = ca.renew(&file.certificate, lifetime(1, 30)).unwrap();
    let expected = format!("\u{feff}note\r\n{}\r\n{chain}", renewed.pem().trim_end());
    assert_eq!(file.text_with(&renewed), expected);
}

#[test]
fn a_corrupt_certificate_never_verifies() {
    let ca = authority(AuthorityKind::Peer);
    let good = peer(&ca);
    for position in 0..good.der.len() {
        assert!(ParsedCertificate::parse(&good.der[..position]).is_none());
        let mut der = good.der.clone();
        der[position] ^= 0x41;
        let Some(parsed) = ParsedCertificate::parse(&der) else { continue };
        let fields =
            |it: &ParsedCertificate| (it.fields().hosts(), it.fields().usages(), it.not_after);
        assert!(fields(&parsed) == fields(&good) || !parsed.is_signed_by(&ca.certificate));
    }
}
