//! Generates a throwaway CA and one certificate that members and clients share for mutual TLS.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyIdMethod, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SignatureAlgorithm, SigningKey,
};

use crate::Error;
use crate::access::ClientSecurity;

/// The DER bytes that fill one line of a PEM file.
const PEM_LINE_BYTES: usize = 48;

/// The paths of the generated PEM files.
#[derive(Debug)]
pub(crate) struct BenchCertificates {
    ca: PathBuf,
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

impl BenchCertificates {
    /// Writes the files to `directory`.
    pub(super) fn generate(directory: &Path) -> Result<Self, Error> {
        let [ca, certificate, key] =
            ["ca.pem", "cert.pem", "key.pem"].map(|name| directory.join(name));
        let contents = issue().map_err(|error| {
            Error::io("failed to generate certificates", std::io::Error::other(error))
        })?;
        let labels = ["CERTIFICATE", "CERTIFICATE", "PRIVATE KEY"];
        for ((path, label), der) in [&ca, &certificate, &key].iter().zip(labels).zip(contents) {
            let lines = der.chunks(PEM_LINE_BYTES).map(|line| BASE64_STANDARD.encode(line) + "\n");
            let body: String = lines.collect();
            std::fs::write(path, format!("-----BEGIN {label}-----\n{body}-----END {label}-----\n"))
                .map_err(|cause| Error::io(path.display().to_string(), cause))?;
        }
        Ok(Self { ca, certificate, key })
    }

    /// Returns the flags that require certificates on the client and peer ports.
    pub(super) fn server_flags(&self) -> Vec<String> {
        let port = |prefix| {
            [
                format!("--{prefix}client-cert-auth"),
                format!("--{prefix}trusted-ca-file={}", self.ca.display()),
                format!("--{prefix}cert-file={}", self.certificate.display()),
                format!("--{prefix}key-file={}", self.key.display()),
            ]
        };
        ["", "peer-"].into_iter().flat_map(port).collect()
    }

    /// Returns the flags with these names that pass the three files to a program.
    pub(crate) fn flags(&self, ca: &str, certificate: &str, key: &str) -> [String; 3] {
        let files = [(ca, &self.ca), (certificate, &self.certificate), (key, &self.key)];
        files.map(|(name, path)| format!("--{name}={}", path.display()))
    }

    /// Returns the matching client settings.
    pub(super) fn client(&self) -> Result<ClientSecurity, Error> {
        ClientSecurity::default().with_mutual_tls(&self.ca, &self.certificate, &self.key)
    }
}

/// Returns the CA's certificate, the shared certificate and its key, in DER.
fn issue() -> Result<[Vec<u8>; 3], rcgen::Error> {
    let named = |name: &str, serial: u8| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(u64::from(serial).into());
        params.key_identifier_method = KeyIdMethod::PreSpecified(vec![serial]);
        params
    };
    let (ca_key, key) = (BenchKey::generate()?, BenchKey::generate()?);
    let mut ca = named("quoin-bench CA", 1);
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let mut leaf = named("quoin-bench", 2);
    leaf.subject_alt_names = vec![SanType::IpAddress(Ipv4Addr::LOCALHOST.into())];
    leaf.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let root = ca.self_signed(&ca_key)?;
    let leaf = leaf.signed_by(&key, &Issuer::new(ca, ca_key))?;
    let pkcs8 = key.0.to_pkcs8v1().map_err(|_| rcgen::Error::RingUnspecified)?;
    Ok([root.der().to_vec(), leaf.der().to_vec(), pkcs8.as_ref().to_vec()])
}

/// An ECDSA P-256 key. The workspace builds rcgen without a cryptography backend.
struct BenchKey(EcdsaKeyPair);

impl BenchKey {
    fn generate() -> Result<Self, rcgen::Error> {
        let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING);
        pair.map(Self).map_err(|_| rcgen::Error::RingUnspecified)
    }
}

impl PublicKeyData for BenchKey {
    fn der_bytes(&self) -> &[u8] {
        self.0.public_key().as_ref()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl SigningKey for BenchKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature = self.0.sign(&SystemRandom::new(), message);
        Ok(signature.map_err(|_| rcgen::Error::RingUnspecified)?.as_ref().to_vec())
    }
}
