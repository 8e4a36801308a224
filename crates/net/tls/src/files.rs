//! Reads certificates and keys from files or memory, and detects changes to the files. Error
//! messages match Go's.

use std::borrow::Cow;
use std::fmt;
use std::os::unix::fs::MetadataExt as _;

use quoin_gocompat::{pem_blocks, read_file, system_error};
use quoin_log as log;
use rustls::pki_types::CertificateDer;

use crate::certificate::Certificate;

/// Maximum size of a key or certificate file.
const PEM_BYTES_MAX: u64 = 16 << 20;

/// PEM data that a client uses instead of files.
#[derive(Clone, Default)]
pub struct InMemoryPem {
    /// The CAs trusted to sign a server's certificate.
    pub trusted_ca: Option<Vec<u8>>,
    /// The client's certificate, followed by any intermediates.
    pub certificate: Option<Vec<u8>>,
    /// The private key of the certificate.
    pub key: Option<Vec<u8>>,
}

/// Omits the private key.
impl fmt::Debug for InMemoryPem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InMemoryPem").finish_non_exhaustive()
    }
}

/// Where PEM data comes from.
#[derive(Clone, Copy)]
pub(crate) enum PemSource<'a> {
    File(&'a str),
    Memory(&'a [u8]),
}

impl<'a> PemSource<'a> {
    /// Returns whichever of a file and data in memory is set. Fails if both are.
    pub(crate) fn either(path: &'a str, data: Option<&'a [u8]>) -> Result<Option<Self>, String> {
        match (path, data) {
            ("", None) => Ok(None),
            ("", Some(data)) => Ok(Some(Self::Memory(data))),
            (path, None) => Ok(Some(Self::File(path))),
            (path, Some(_)) => Err(format!("tls: set either {path} or PEM data, not both")),
        }
    }

    /// Returns the name for error messages.
    pub(crate) fn name(self) -> &'a str {
        match self {
            Self::File(path) => path,
            Self::Memory(_) => "the PEM data",
        }
    }

    fn read(self) -> Result<Cow<'a, [u8]>, String> {
        match self {
            Self::File(path) => read(path, PEM_BYTES_MAX).map(Cow::Owned),
            Self::Memory(data) => Ok(Cow::Borrowed(data)),
        }
    }
}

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

/// Reads a certificate chain, leaf first.
pub(crate) fn certificates(source: PemSource<'_>) -> Result<Vec<CertificateDer<'static>>, String> {
    let blocks = pem_blocks(&source.read()?);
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
    Err(in_file(reason, source.name()))
}

/// Reads a private key and returns its DER bytes. As in Go, the PEM label need not match the key
/// format.
pub(crate) fn key(source: PemSource<'_>) -> Result<Vec<u8>, String> {
    let blocks = pem_blocks(&source.read()?);
    let reason = match blocks.into_iter().find(|block| is_key(&block.label)) {
        Some(key) if key.is_encrypted => "tls: failed to parse private key: it is encrypted",
        Some(key) => return Ok(key.der),
        None => "tls: failed to find any PEM data in key input",
    };
    Err(in_file(reason, source.name()))
}

fn is_key(label: &str) -> bool {
    label == "PRIVATE KEY" || label.ends_with(" PRIVATE KEY")
}

/// Reads CA certificates. As in etcd, a certificate is accepted under any PEM label.
pub(crate) fn trusted_certificates(
    source: PemSource<'_>,
) -> Result<Vec<CertificateDer<'static>>, String> {
    const LABEL: &str = "CERTIFICATE";
    let text = source.read()?;
    let blocks = pem_blocks(&text);
    // Go skips a block that is not valid PEM, so etcd starts with such a file.
    if blocks.iter().filter(|block| block.label == LABEL).count() < count_begun(&text, LABEL) {
        log::warn!("ignored a CA certificate that is not valid PEM",
            "path" => source.name().to_owned());
    }

    let mut trusted = Vec::new();
    for block in blocks {
        if Certificate::read(&block.der).is_some() {
            trusted.push(CertificateDer::from(block.der));
        } else if block.label == LABEL {
            return Err(in_file(&malformed(), source.name()));
        }
    }
    // With no CA, every handshake would fail.
    if trusted.is_empty() {
        return Err(format!("no certificate in {}", source.name()));
    }
    Ok(trusted)
}

/// Returns how many PEM blocks with `label` begin in `text`, including the invalid ones.
pub(crate) fn count_begun(text: &[u8], label: &str) -> usize {
    String::from_utf8_lossy(text).matches(&format!("-----BEGIN {label}-----")).count()
}

/// Appends the file's path to a Go error message, which does not include it.
pub(crate) fn in_file(reason: &str, path: &str) -> String {
    format!("{reason} ({path})")
}

pub(crate) fn malformed() -> String {
    "x509: malformed certificate".to_owned()
}
