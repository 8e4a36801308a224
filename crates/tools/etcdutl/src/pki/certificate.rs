//! Reads and rewrites certificate files. `quoin_tls` parses the certificates.

use std::ops::Range;
use std::path::{Path, PathBuf};

use quoin_gocompat::{pem_blocks, read_file};
use quoin_tls::Certificate;
use time::OffsetDateTime;

use crate::files::failed;

/// The maximum size of a certificate or key file.
const FILE_BYTES_MAX: u64 = 1 << 20;
const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// The first certificate of a PEM file, and the text around it.
#[derive(Debug)]
pub(crate) struct CertificateFile {
    pub(crate) path: PathBuf,
    pub(crate) certificate: ParsedCertificate,
    text: String,
    /// The position of the certificate's PEM block in `text`.
    block: Range<usize>,
}

/// A parsed but unverified certificate.
#[derive(Clone, Debug)]
pub(crate) struct ParsedCertificate {
    pub(crate) not_before: OffsetDateTime,
    pub(crate) not_after: OffsetDateTime,
    pub(super) der: Vec<u8>,
}

impl CertificateFile {
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        let invalid = |reason| format!("{}: {reason}", path.display());
        let text = String::from_utf8(read_pem(path)?).unwrap_or_default();
        let block =
            text.find(BEGIN).and_then(|at| Some(at..at + text[at..].find(END)? + END.len()));
        let block = block.ok_or_else(|| invalid("the file has no PEM certificate"))?;
        let der = pem_blocks(text[block.clone()].as_bytes()).pop().map(|block| block.der);
        let certificate = der.and_then(|der| ParsedCertificate::parse(&der));
        let certificate = certificate.ok_or_else(|| invalid("the certificate is malformed"))?;
        Ok(Self { path: path.to_owned(), certificate, text, block })
    }

    /// Returns the file's text with `certificate` in place of the first one. A chain or a key in
    /// the same file is kept.
    pub(crate) fn text_with(&self, certificate: &ParsedCertificate) -> String {
        let mut text = self.text.clone();
        text.replace_range(self.block.clone(), certificate.pem().trim_end());
        text
    }
}

pub(super) fn read_pem(path: &Path) -> Result<Vec<u8>, String> {
    read_file(path, FILE_BYTES_MAX).map_err(|error| failed("read", path, &error))
}

impl ParsedCertificate {
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        let period = Certificate::read(der)?.validity()?;
        let time =
            |seconds: u64| OffsetDateTime::from_unix_timestamp(seconds.try_into().ok()?).ok();
        Some(Self {
            not_before: time(period.not_before.as_secs())?,
            not_after: time(period.not_after.as_secs())?,
            der: der.to_vec(),
        })
    }

    pub(crate) fn fields(&self) -> Certificate<'_> {
        Certificate::read(&self.der).expect("`parse` has read the certificate")
    }

    pub(crate) fn pem(&self) -> String {
        super::pem("CERTIFICATE", &self.der)
    }

    pub(crate) fn is_signed_by(&self, ca: &Self) -> bool {
        self.fields().is_signed_by(&ca.fields())
    }
}
