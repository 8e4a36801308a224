//! A certificate that signs itself, for a listener whose operator has none. It encrypts, and proves
//! nothing.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quoin_gocompat::system_error;
use quoin_log as log;
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber, SignatureAlgorithm, SigningKey,
};
use time::format_description::well_known::Rfc3339;
use time::{Duration, OffsetDateTime};

/// The longest time for which a certificate is valid.
const YEARS_MAX: usize = 1000;
/// Columns of a file in PEM.
const PEM_COLUMNS: usize = 64;

/// Where a certificate and its key are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The file of the certificate.
    pub cert_file: String,
    /// The file of the key.
    pub key_file: String,
}

/// Returns the certificate in a directory. If there is none, it is made, for these hosts and this
/// many years.
///
/// # Errors
/// If the directory cannot be written.
pub fn self_signed(dir: &Path, hosts: &[&str], years: usize) -> Result<Pair, String> {
    if years == 0 {
        return Err("selfSignedCertValidity is invalid,it should be greater than 0".to_owned());
    }
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir);
    made.map_err(|error| format!("mkdir {}: {}", dir.display(), system_error(&error)))?;
    let (cert, key) = (dir.join("cert.pem"), dir.join("key.pem"));
    let text = |path: &PathBuf| path.display().to_string();
    let pair = Pair { cert_file: text(&cert), key_file: text(&key) };
    if cert.exists() && key.exists() {
        return Ok(pair);
    }
    let days = i64::try_from(years.min(YEARS_MAX) * 365).unwrap_or(i64::MAX);
    let until = OffsetDateTime::now_utc() + Duration::days(days);
    log::warn!("automatically generate certificates",
        "certificate-validity-bound-not-after" => until.format(&Rfc3339).unwrap_or_default());
    let made = make(hosts, until).map_err(|error| format!("cannot make a certificate: {error}"))?;
    // A certificate without a key is made again, so it comes last.
    write_pem(&key, "PRIVATE KEY", &made.key, 0o600)?;
    log::info!("created key file", "path" => &pair.key_file);
    write_pem(&cert, "CERTIFICATE", &made.certificate, 0o644)?;
    log::info!("created cert file", "path" => &pair.cert_file);
    Ok(pair)
}

/// A certificate and its key in DER.
struct Made {
    certificate: Vec<u8>,
    key: Vec<u8>,
}

fn make(hosts: &[&str], until: OffsetDateTime) -> Result<Made, rcgen::Error> {
    let key = Key::generate()?;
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
    Ok(Made { certificate, key: key.pkcs8 })
}

/// A key that signs certificates.
pub(crate) struct Key {
    pair: EcdsaKeyPair,
    random: SystemRandom,
    pub(crate) pkcs8: Vec<u8>,
}

impl Key {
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
        // It must be positive, and begin with a byte that counts.
        serial[0] = serial[0] & 0x7f | 0x40;
        Ok(SerialNumber::from_slice(&serial))
    }
}

impl PublicKeyData for Key {
    fn der_bytes(&self) -> &[u8] {
        self.pair.public_key().as_ref()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl SigningKey for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature = self.pair.sign(&self.random, message);
        Ok(signature.map_err(|_| rcgen::Error::RingUnspecified)?.as_ref().to_vec())
    }
}

/// Writes a file in PEM with these permissions. It gets its name when it is whole.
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
    let unfinished = path.with_extension("tmp");
    let mut options = OpenOptions::new();
    let opened = options.write(true).create(true).truncate(true).mode(mode).open(&unfinished);
    let written = opened.and_then(|mut file: File| {
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&unfinished, path)
    });
    written.map_err(|error| format!("open {}: {}", path.display(), system_error(&error)))
}
