//! The list of revoked certificates. As in etcd it is looked at for every connection, it names
//! serial numbers whoever gave them out, and without it no certificate is good.

use std::sync::{Arc, Mutex, PoisonError};

use quoin_gocompat::pem_blocks;
use rustls::pki_types::CertificateDer;
use webpki::{CertRevocationList, OwnedCertRevocationList};

use crate::certificate::Certificate;
use crate::files::{Stamp, malformed, read};

const LIST_BYTES_MAX: u64 = 256 << 20;

/// A file with revoked certificates.
#[derive(Debug)]
pub(crate) struct Revocations {
    path: String,
    read: Mutex<Option<Read>>,
}

/// The list as it was when the file had this stamp.
#[derive(Debug)]
struct Read {
    stamp: Stamp,
    list: Arc<CertRevocationList<'static>>,
}

impl Revocations {
    pub(crate) fn new(path: &str) -> Self {
        Self { path: path.to_owned(), read: Mutex::new(None) }
    }

    /// Refuses a certificate that is on the list.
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

    /// Returns the list, which is read again when the file has changed.
    fn list(&self) -> Result<Arc<CertRevocationList<'static>>, String> {
        // Taken before the file is read: a change meanwhile is seen the next time.
        let stamp = Stamp::of(&self.path);
        let mut last = self.read.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(read) = &*last
            && stamp == Some(read.stamp)
        {
            return Ok(Arc::clone(&read.list));
        }
        let list = Arc::new(parse(&read(&self.path, LIST_BYTES_MAX)?)?);
        *last = stamp.map(|stamp| Read { stamp, list: Arc::clone(&list) });
        Ok(list)
    }
}

/// Reads a list in DER, the only form that etcd reads, or in PEM.
pub(crate) fn parse(bytes: &[u8]) -> Result<CertRevocationList<'static>, String> {
    let unwrapped = pem_blocks(bytes).into_iter().find(|block| block.label == "X509 CRL");
    let der = unwrapped.as_ref().map_or(bytes, |block| &block.der);
    let list = OwnedCertRevocationList::from_der(der);
    list.map(Into::into).map_err(|error| format!("x509: malformed crl: {error}"))
}
