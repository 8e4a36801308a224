//! Certificate revocation list (CRL) checks.
//!
//! As in etcd, the CRL is checked on every connection, serial numbers match regardless of the
//! issuer, and all certificates are rejected if the file cannot be read.

use std::sync::Arc;

use parking_lot::Mutex;
use quoin_gocompat::pem_blocks;
use rustls::pki_types::CertificateDer;
use webpki::{CertRevocationList, OwnedCertRevocationList};

use crate::certificate::Certificate;
use crate::files::{FileStamp, malformed, read};

const LIST_BYTES_MAX: u64 = 256 << 20;

/// A CRL file, with its parsed content cached.
#[derive(Debug)]
pub(crate) struct Revocations {
    path: String,
    read: Mutex<Option<CachedCrl>>,
}

/// The parsed CRL and the stamp of the file that it was read from.
#[derive(Debug)]
struct CachedCrl {
    stamp: FileStamp,
    list: Arc<CertRevocationList<'static>>,
}

impl Revocations {
    pub(crate) fn new(path: &str) -> Self {
        Self { path: path.to_owned(), read: Mutex::new(None) }
    }

    /// Returns an error if the certificate is revoked or the CRL cannot be read.
    pub(crate) fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), String> {
        let list = self.list()?;
        let serial = Certificate::read(certificate).ok_or_else(malformed)?.serial;
        match list.find_serial(serial) {
            Ok(None) => Ok(()),
            Ok(Some(_)) => {
                let digits = serial.iter().skip_while(|byte| **byte == 0);
                let digits: String = digits.map(|byte| format!("{byte:02x}")).collect();
                Err(format!("transport: certificate serial {digits} revoked"))
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns the CRL, rereading the file if it has changed.
    fn list(&self) -> Result<Arc<CertRevocationList<'static>>, String> {
        // Stat before reading, so that a concurrent change is detected on the next call.
        let stamp = FileStamp::of(&self.path);
        let mut last = self.read.lock();
        if let Some(read) = &*last
            && stamp == Some(read.stamp)
        {
            return Ok(Arc::clone(&read.list));
        }
        let list = Arc::new(parse(&read(&self.path, LIST_BYTES_MAX)?)?);
        *last = stamp.map(|stamp| CachedCrl { stamp, list: Arc::clone(&list) });
        Ok(list)
    }
}

/// Parses a CRL in DER, the only format that etcd reads, or in PEM.
pub(crate) fn parse(bytes: &[u8]) -> Result<CertRevocationList<'static>, String> {
    let unwrapped = pem_blocks(bytes).into_iter().find(|block| block.label == "X509 CRL");
    let der = unwrapped.as_ref().map_or(bytes, |block| &block.der);
    let list = OwnedCertRevocationList::from_der(der);
    list.map(Into::into).map_err(|error| format!("x509: malformed crl: {error}"))
}
