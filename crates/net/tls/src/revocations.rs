//! Certificate revocation list (CRL) checks.
//!
//! As in etcd, the CRL is checked on every connection, serial numbers match regardless of the
//! issuer, and all certificates are rejected if the file cannot be read.
//!
//! An open connection is checked again while it is in use.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quoin_gocompat::pem_blocks;
use rustls::pki_types::CertificateDer;
use webpki::{CertRevocationList, OwnedCertRevocationList};

use crate::certificate::Certificate;
use crate::files::{FileStamp, count_begun, malformed, read};
use crate::settings::TlsOptions;

const LIST_BYTES_MAX: u64 = 256 << 20;
/// The longest time for which a connection carries data without a check.
const RECHECK_PERIOD: Duration = Duration::from_secs(1);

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
    list: Arc<Vec<CertRevocationList<'static>>>,
}

/// Repeats the check of an open connection.
#[derive(Debug)]
pub(crate) struct RevocationWatch {
    revocations: Arc<Revocations>,
    checked_at: Instant,
}

impl RevocationWatch {
    /// Starts to watch a connection whose handshake has just passed the check.
    pub(crate) fn new(revocations: &Arc<Revocations>) -> Self {
        Self { revocations: Arc::clone(revocations), checked_at: Instant::now() }
    }

    /// Fails once a certificate of `chain` is revoked. A file that cannot be read closes no
    /// connection, because it may be half written.
    pub(crate) fn check(&mut self, chain: &[CertificateDer<'_>]) -> io::Result<()> {
        if self.checked_at.elapsed() < RECHECK_PERIOD {
            return Ok(());
        }
        if let Some(reason) = chain.iter().find_map(|it| self.revocations.find(it).ok().flatten()) {
            return Err(io::Error::other(reason));
        }
        self.checked_at = Instant::now();
        Ok(())
    }
}

impl Revocations {
    /// Returns the CRL file of `settings`, if they have one.
    pub(crate) fn of(settings: &TlsOptions) -> Option<Arc<Self>> {
        let path = settings.crl_file.clone();
        (!path.is_empty()).then(|| Arc::new(Self { path, read: Mutex::new(None) }))
    }

    /// Returns an error if the certificate is revoked or the CRL cannot be read.
    pub(crate) fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), String> {
        self.find(certificate)?.map_or(Ok(()), Err)
    }

    /// Returns etcd's message for a certificate that is revoked.
    fn find(&self, certificate: &CertificateDer<'_>) -> Result<Option<String>, String> {
        let serial = Certificate::read(certificate).ok_or_else(malformed)?.serial;
        for list in self.list()?.iter() {
            if list.find_serial(serial).map_err(|error| error.to_string())?.is_some() {
                let digits = serial.iter().skip_while(|byte| **byte == 0);
                let digits: String = digits.map(|byte| format!("{byte:02x}")).collect();
                return Ok(Some(format!("transport: certificate serial {digits} revoked")));
            }
        }
        Ok(None)
    }

    /// Returns the CRL, rereading the file if it has changed.
    fn list(&self) -> Result<Arc<Vec<CertRevocationList<'static>>>, String> {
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

/// Parses one CRL in DER, the only format that etcd reads, or all that a PEM file has.
pub(crate) fn parse(bytes: &[u8]) -> Result<Vec<CertRevocationList<'static>>, String> {
    let parse_der = |der: &[u8]| {
        let list = OwnedCertRevocationList::from_der(der);
        list.map(Into::into).map_err(|error| format!("x509: malformed crl: {error}"))
    };

    let begun = count_begun(bytes, "X509 CRL");
    if begun == 0 {
        return Ok(vec![parse_der(bytes)?]);
    }
    let blocks = pem_blocks(bytes).into_iter().filter(|block| block.label == "X509 CRL");
    let lists = blocks.map(|block| parse_der(&block.der)).collect::<Result<Vec<_>, _>>()?;
    if lists.len() < begun {
        return Err("x509: malformed crl: a PEM block is incomplete".to_owned());
    }
    Ok(lists)
}
