//! Reads certificate and key files, and detects changes to them. Error messages match Go's.

use std::os::unix::fs::MetadataExt as _;

use quoin_gocompat::{pem_blocks, read_file, system_error};
use rustls::pki_types::CertificateDer;

use crate::certificate::Certificate;

/// Maximum size of a key or certificate file.
const PEM_BYTES_MAX: u64 = 16 << 20;

/// File metadata used to detect that a file has changed, at the cost of one `stat` call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileStamp {
    device: u64,
    inode: u64,
    bytes: u64,
    /// The file's ctime. Unlike the mtime, programs cannot set it.
    changed_s: i64,
    changed_ns: i64,
}

impl FileStamp {
    /// Returns the file's current stamp, or `None` if `stat` fails.
    pub(crate) fn of(path: &str) -> Option<Self> {
        let found = std::fs::metadata(path).ok()?;
        Some(Self {
            device: found.dev(),
            inode: found.ino(),
            bytes: found.size(),
            changed_s: found.ctime(),
            changed_ns: found.ctime_nsec(),
        })
    }
}

/// Reads an entire file of at most `bytes_max` bytes.
pub(crate) fn read(path: &str, bytes_max: u64) -> Result<Vec<u8>, String> {
    read_file(path, bytes_max).map_err(|error| {
        let action = if error.kind() == std::io::ErrorKind::IsADirectory { "read" } else { "open" };
        format!("{action} {path}: {}", system_error(&error))
    })
}

/// Reads a certificate chain from a PEM file, leaf first.
pub(crate) fn certificates(path: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let blocks = pem_blocks(&read(path, PEM_BYTES_MAX)?);
    let has_key = blocks.iter().any(|block| is_key(&block.label));
    let chain = blocks.into_iter().filter(|block| block.label == "CERTIFICATE");
    let chain: Vec<CertificateDer<'static>> = chain.map(|block| block.der.into()).collect();
    if !chain.is_empty() {
        return Ok(chain);
    }
    let reason = if has_key {
        "tls: failed to find certificate PEM data in certificate input, but did find a private \
         key; PEM inputs may have been switched"
    } else {
        "tls: failed to find any PEM data in certificate input"
    };
    Err(in_file(reason, path))
}

/// Reads a private key from a PEM file and returns its DER bytes. As in Go, the PEM label need not
/// match the key format.
pub(crate) fn key(path: &str) -> Result<Vec<u8>, String> {
    let blocks = pem_blocks(&read(path, PEM_BYTES_MAX)?);
    let reason = match blocks.into_iter().find(|block| is_key(&block.label)) {
        Some(key) if key.is_encrypted => "tls: failed to parse private key: it is encrypted",
        Some(key) => return Ok(key.der),
        None => "tls: failed to find any PEM data in key input",
    };
    Err(in_file(reason, path))
}

fn is_key(label: &str) -> bool {
    label == "PRIVATE KEY" || label.ends_with(" PRIVATE KEY")
}

/// Reads CA certificates from a PEM file. As in etcd, a certificate is accepted under any PEM
/// label.
pub(crate) fn trusted_certificates(path: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let blocks = pem_blocks(&read(path, PEM_BYTES_MAX)?).into_iter();
    let trusted = blocks.filter(|block| Certificate::read(&block.der).is_some());
    let trusted: Vec<CertificateDer<'static>> = trusted.map(|block| block.der.into()).collect();
    // With no CA, every handshake would fail.
    if trusted.is_empty() { Err(format!("no certificate in {path}")) } else { Ok(trusted) }
}

/// Appends the file's path to a Go error message, which does not include it.
pub(crate) fn in_file(reason: &str, path: &str) -> String {
    format!("{reason} ({path})")
}

pub(crate) fn malformed() -> String {
    "x509: malformed certificate".to_owned()
}
