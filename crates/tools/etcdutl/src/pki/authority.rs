//! Creates and loads a CA, and signs certificates with it.
//!
//! Invariants:
//! - A certificate never outlives its CA.
//! - A renewal keeps the key, the subject and the extensions, and requires the CA's signature on
//!   the old certificate.

use std::path::{Path, PathBuf};

use quoin_gocompat::pem_blocks;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyIdMethod,
    KeyPair, KeyUsagePurpose, PublicKeyData as _, SerialNumber, SigningKey as _,
};
use time::{Duration, OffsetDateTime};

use super::certificate::{CertificateFile, ParsedCertificate, read_pem};
use super::profile::Profile;
use super::{pem, random, random_hex};
use crate::new_files::NewFile;

/// A certificate is valid from this long before it is signed, for hosts whose clocks are behind.
const BACKDATING: Duration = Duration::HOUR;
/// The longest lifetime, 100 years.
const DAYS_MAX: i64 = 36_500;

/// One of the two CAs of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AuthorityKind {
    /// Signs server and client certificates.
    Client,
    /// Signs peer certificates.
    Peer,
}

/// The validity of a certificate that is about to be signed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lifetime {
    now: OffsetDateTime,
    days: i64,
}

/// A CA with its private key.
pub(crate) struct Authority {
    pub(crate) certificate: ParsedCertificate,
    /// The certificate's file, for messages.
    pub(crate) path: PathBuf,
    kind: AuthorityKind,
    key: KeyPair,
}

impl AuthorityKind {
    pub(crate) const ALL: [Self; 2] = [Self::Client, Self::Peer];

    /// Returns the name of the CA's certificate file.
    pub(crate) fn file(self) -> &'static Path {
        Path::new(match self {
            Self::Client => "ca.crt",
            Self::Peer => "peer-ca.crt",
        })
    }
}

impl Lifetime {
    pub(crate) fn new(now: OffsetDateTime, days: i64) -> Result<Self, String> {
        if !(1..=DAYS_MAX).contains(&days) {
            return Err(format!(
                "a certificate must be valid for 1 to {DAYS_MAX} days, not {days}"
            ));
        }
        Ok(Self { now, days })
    }

    /// Returns the lifetime that `old` was issued with, starting at `now`.
    pub(crate) fn like(now: OffsetDateTime, old: &ParsedCertificate) -> Self {
        Self { now, days: (old.not_after - old.not_before).whole_days().clamp(1, DAYS_MAX) }
    }

    pub(crate) fn end(self) -> OffsetDateTime {
        // Certificates store whole seconds.
        (self.now + Duration::days(self.days)).replace_nanosecond(0).unwrap_or(self.now)
    }

    /// Sets the validity, and a serial number that differs for each signature.
    fn stamp(self, params: &mut CertificateParams) -> Result<(), String> {
        let mut serial = random::<16>()?;
        // A serial number must be positive and have no leading zero byte.
        serial[0] = serial[0] & 0x7f | 0x40;
        params.serial_number = Some(SerialNumber::from_slice(&serial));
        (params.not_before, params.not_after) = (self.now - BACKDATING, self.end());
        Ok(())
    }
}

impl Authority {
    /// Generates a CA with an ECDSA P-256 key.
    pub(crate) fn create(kind: AuthorityKind, lifetime: Lifetime) -> Result<Self, String> {
        let label = match kind {
            AuthorityKind::Client => "etcd CA",
            AuthorityKind::Peer => "etcd peer CA",
        };
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        // The suffix tells the CAs of different clusters apart, in trust stores and in messages.
        let name = format!("{label} {}", random_hex::<4>()?);
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        lifetime.stamp(&mut params)?;
        let key = KeyPair::generate().map_err(signing_failed)?;
        let certificate = parse(&params.self_signed(&key).map_err(signing_failed)?)?;
        Ok(Self { certificate, path: kind.file().to_owned(), kind, key })
    }

    /// Loads a CA from `dir`. If the directory has no peer CA, as with kubeadm, `ca.crt` serves as
    /// both.
    pub(crate) fn load(dir: &Path, kind: AuthorityKind) -> Result<Self, String> {
        let own = dir.join(kind.file());
        let has_own = own.exists() || own.with_extension("key").exists();
        let path = if has_own { own } else { dir.join(AuthorityKind::Client.file()) };
        let hint = |error| format!("{error}; --ca must name the directory with ca.crt and ca.key");
        let certificate = CertificateFile::read(&path).map_err(hint)?.certificate;
        if !certificate.fields().is_ca() {
            return Err(format!("{} is not the certificate of a CA", path.display()));
        }
        let key_path = path.with_extension("key");
        let blocks = pem_blocks(&read_pem(&key_path).map_err(hint)?);
        let key = blocks.iter().find(|it| it.label.ends_with("PRIVATE KEY") && !it.is_encrypted);
        let key = key.and_then(|block| KeyPair::try_from(block.der.as_slice()).ok());
        let key = key.ok_or_else(|| {
            format!("{} has no unencrypted RSA, ECDSA, Ed25519 or ML-DSA key", key_path.display())
        })?;
        if key.der_bytes() != certificate.fields().public_key() {
            return Err(format!("{} is not the key of {}", key_path.display(), path.display()));
        }
        Ok(Self { certificate, path, kind, key })
    }

    /// Returns the CA's certificate, for those who verify.
    pub(crate) fn public_file(&self) -> NewFile {
        NewFile::new(self.kind.file(), self.certificate.pem())
    }

    /// Returns the CA's certificate and private key.
    pub(crate) fn files(&self) -> [NewFile; 2] {
        [self.public_file(), key_file(self.kind.file(), &self.key)]
    }

    /// Generates a key and a certificate. Returns their files, and that of the CA's certificate.
    pub(crate) fn issue(
        &self,
        profile: Profile<'_>,
        lifetime: Lifetime,
    ) -> Result<[NewFile; 3], String> {
        self.check_covers(lifetime)?;
        let key = KeyPair::generate().map_err(signing_failed)?;
        let request = profile.params().and_then(|params| params.self_signed(&key));
        let certificate = self.sign(&parse(&request.map_err(signing_failed)?)?, lifetime)?;
        let path = Path::new(profile.file_stem()).with_extension("crt");
        Ok([NewFile::new(&path, certificate.pem()), key_file(&path, &key), self.public_file()])
    }

    /// Signs `old` again with another lifetime. `old` may have expired, and may be the CA itself.
    pub(crate) fn renew(
        &self,
        old: &ParsedCertificate,
        lifetime: Lifetime,
    ) -> Result<ParsedCertificate, String> {
        if !old.is_signed_by(&self.certificate) {
            return Err(format!("it was not signed by {}", self.path.display()));
        }
        if !(old.fields().is_ca() && old.fields().public_key() == self.key.der_bytes()) {
            self.check_covers(lifetime)?;
        }
        self.sign(old, lifetime)
    }

    fn check_covers(&self, lifetime: Lifetime) -> Result<(), String> {
        let (end, path) = (self.certificate.not_after, self.path.display());
        if lifetime.end() <= end {
            return Ok(());
        }
        let dir = crate::files::parent_of(&self.path);
        let renew = format!("renew the CA with `etcdutl tls renew --ca {} {path}`", dir.display());
        let (date, days) = (end.date(), lifetime.days);
        Err(match (end - lifetime.now).whole_days() {
            _ if end < lifetime.now => format!("the CA {path} expired on {date}; {renew}"),
            0 => format!("the CA {path} expires within a day; {renew}"),
            left => format!(
                "a certificate for {days} days would outlive the CA {path}, which expires on \
                 {date}; use --days={left} or less, or {renew}"
            ),
        })
    }

    /// Signs the subject, the key and the extensions of `request`.
    fn sign(
        &self,
        request: &ParsedCertificate,
        lifetime: Lifetime,
    ) -> Result<ParsedCertificate, String> {
        // rcgen cannot reproduce every name, so it encodes only the terms.
        let ca = self.certificate.fields();
        let mut issuer = CertificateParams::default();
        let mut terms = CertificateParams::default();
        if let Some(id) = ca.key_id() {
            issuer.key_identifier_method = KeyIdMethod::PreSpecified(id.to_vec());
            terms.use_authority_key_identifier_extension = true;
        }
        lifetime.stamp(&mut terms)?;
        let terms = terms.signed_by(&self.key, &Issuer::new(issuer, &self.key));
        let terms = parse(&terms.map_err(signing_failed)?)?;

        let der = request.fields().reissue(&ca, &terms.fields(), |text| self.key.sign(text).ok());
        let signed = der.and_then(|der| ParsedCertificate::parse(&der));
        signed.ok_or_else(|| signing_failed("it is too large, or the key cannot sign"))
    }
}

fn key_file(certificate: &Path, key: &KeyPair) -> NewFile {
    NewFile::new(certificate.with_extension("key"), pem("PRIVATE KEY", key.serialized_der()))
}

fn parse(certificate: &rcgen::Certificate) -> Result<ParsedCertificate, String> {
    ParsedCertificate::parse(certificate.der()).ok_or_else(|| signing_failed("it is too large"))
}

fn signing_failed(error: impl std::fmt::Display) -> String {
    format!("failed to generate a certificate: {error}")
}
