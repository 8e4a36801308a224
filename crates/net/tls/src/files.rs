//! The files of a listener: what is in them, and whether they have changed. Errors are Go's texts.

use std::os::unix::fs::MetadataExt as _;

use quoin_gocompat::{pem_blocks, read_file, system_error};
use rustls::pki_types::CertificateDer;

use crate::certificate::Certificate;

/// The largest file of keys or certificates.
const PEM_BYTES_MAX: u64 = 16 << 20;

/// Tells whether a file is the one that was read. It costs one system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    device: u64,
    inode: u64,
    bytes: u64,
    /// The time of the last change of anything. Unlike that of the content, no program can set it.
    changed_s: i64,
    changed_ns: i64,
}

impl Stamp {
    /// Looks at a file; none if it cannot be found.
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

/// Reads a whole file.
pub(crate) fn read(path: &str, bytes_max: u64) -> Result<Vec<u8>, String> {
    read_file(path, bytes_max).map_err(|error| {
        let action = if error.kind() == std::io::ErrorKind::IsADirectory { "read" } else { "open" };
        format!("{action} {path}: {}", system_error(&error))
    })
}

/// Reads the certificate that is shown and those behind it.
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

/// Reads a private key in DER. As in Go, its label need not name its format.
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

/// Reads CA certificates. As in etcd, a certificate counts under any label.
pub(crate) fn trusted_certificates(path: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let blocks = pem_blocks(&read(path, PEM_BYTES_MAX)?).into_iter();
    let trusted = blocks.filter(|block| Certificate::read(&block.der).is_some());
    let trusted: Vec<CertificateDer<'static>> = trusted.map(|block| block.der.into()).collect();
    // Without any, no handshake could succeed.
    if trusted.is_empty() { Err(format!("no certificate in {path}")) } else { Ok(trusted) }
}

/// Adds the file to Go's error text, which does not name it.
pub(crate) fn in_file(reason: &str, path: &str) -> String {
    format!("{reason} ({path})")
}

pub(crate) fn malformed() -> String {
    "x509: malformed certificate".to_owned()
}
