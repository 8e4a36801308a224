//! Generates a self-signed certificate for a listener that has none configured. It provides
//! encryption but no authentication.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quoin_gocompat::format_rfc3339;
use quoin_gocompat::system_error;
use quoin_log as log;
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber, SignatureAlgorithm, SigningKey,
};
use time::{Duration, OffsetDateTime};

/// Maximum validity of a generated certificate.
const YEARS_MAX: usize = 1000;
/// Line width of PEM output.
const PEM_COLUMNS: usize = 64;

/// The name of a generated certificate in its directory.
pub const SELF_SIGNED_FILE: &str = "cert.pem";

/// The paths of a certificate and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertKeyPaths {
    /// Path of the certificate file.
    pub cert_file: String,
    /// Path of the private key file.
    pub key_file: String,
}

/// Returns the paths of the self-signed certificate and key in `dir`. If they do not exist,
/// generates them for `hosts` with a validity of `years`.
///
/// # Errors
/// Fails if `years` is zero or the directory is not writable.
pub fn self_signed(dir: &Path, hosts: &[&str], years: usize) -> Result<CertKeyPaths, String> {
    if years == 0 {
        return Err("selfSignedCertValidity is invalid,it should be greater than 0".to_owned());
    }

    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir);
    created.map_err(|error| format!("mkdir {}: {}", dir.display(), system_error(&error)))?;

    let cert = dir.join(SELF_SIGNED_FILE);
    let key = dir.join("key.pem");
    let text = |path: &PathBuf| path.display().to_string();
    let pair = CertKeyPaths { cert_file: text(&cert), key_file: text(&key) };
    if cert.exists() && key.exists() {
        return Ok(pair);
    }

    let days = i64::try_from(years.min(YEARS_MAX) * 365).unwrap_or(i64::MAX);
    let until = OffsetDateTime::now_utc() + Duration::days(days);
    log::warn!("automatically generate certificates",
        "certificate-validity-bound-not-after" => format_rfc3339(until).unwrap_or_default());
    let created = generate_cert(hosts, until)
        .map_err(|error| format!("failed to generate a certificate: {error}"))?;

    // Write the certificate last. After a crash in between, the incomplete pair is regenerated.
    write_pem(&key, "PRIVATE KEY", &created.key, 0o600)?;
    log::info!("created key file", "path" => &pair.key_file);
    write_pem(&cert, "CERTIFICATE", &created.certificate, 0o644)?;
    log::info!("created cert file", "path" => &pair.cert_file);
    Ok(pair)
}

/// A generated certificate and its key, in DER.
struct GeneratedCert {
    certificate: Vec<u8>,
    key: Vec<u8>,
}

fn generate_cert(hosts: &[&str], until: OffsetDateTime) -> Result<GeneratedCert, rcgen::Error> {
    let key = CertSigningKey::generate()?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    params.serial_number = Some(key.random_serial()?);
    params.not_before = OffsetDateTime::now_utc();
    params.not_after = until;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    for host in hosts.iter().filter(|host| !host.is_empty()) {
        params.subject_alt_names.push(match host.parse() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName((*host).try_into()?),
        });
    }
    let certificate = params.self_signed(&key)?.der().to_vec();
    Ok(GeneratedCert { certificate, key: key.pkcs8 })
}

/// An ECDSA P-256 key for signing certificates.
pub(crate) struct CertSigningKey {
    pair: EcdsaKeyPair,
    random: SystemRandom,
    pub(crate) pkcs8: Vec<u8>,
}

impl CertSigningKey {
    pub(crate) fn generate() -> Result<Self, rcgen::Error> {
        let (random, algorithm) = (SystemRandom::new(), &ECDSA_P256_SHA256_ASN1_SIGNING);
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random);
        let pkcs8 = pkcs8.map_err(|_| rcgen::Error::RingUnspecified)?.as_ref().to_vec();
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, &pkcs8);
        let pair = pair.map_err(|error| rcgen::Error::RingKeyRejected(error.to_string()))?;
        Ok(Self { pair, random, pkcs8 })
    }

    pub(crate) fn random_serial(&self) -> Result<SerialNumber, rcgen::Error> {
        let mut serial = [0; 16];
        self.random.fill(&mut serial).map_err(|_| rcgen::Error::RingUnspecified)?;
        // A serial number must be positive and have no leading zero byte.
        serial[0] = serial[0] & 0x7f | 0x40;
        Ok(SerialNumber::from_slice(&serial))
    }
}

impl PublicKeyData for CertSigningKey {
    fn der_bytes(&self) -> &[u8] {
        self.pair.public_key().as_ref()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl SigningKey for CertSigningKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature = self.pair.sign(&self.random, message);
        Ok(signature.map_err(|_| rcgen::Error::RingUnspecified)?.as_ref().to_vec())
    }
}

/// Atomically writes a PEM file with the permissions `mode`, through a temporary file and a rename.
pub(crate) fn write_pem(path: &Path, label: &str, der: &[u8], mode: u32) -> Result<(), String> {
    let mut text = format!("-----BEGIN {label}-----\n");
    let encoded = BASE64_STANDARD.encode(der);
    let mut rest = encoded.as_str();
    while !rest.is_empty() {
        let (line, behind) = rest.split_at(rest.len().min(PEM_COLUMNS));
        text.push_str(line);
        text.push('\n');
        rest = behind;
    }
    text.push_str(&format!("-----END {label}-----\n"));
    let temp_path = path.with_extension("tmp");
    let mut options = OpenOptions::new();
    let opened = options.write(true).create(true).truncate(true).mode(mode).open(&temp_path);
    let written = opened.and_then(|mut file: File| {
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temp_path, path)
    });
    written.map_err(|error| format!("open {}: {}", path.display(), system_error(&error)))
}
