//! Extracts the common name from a certificate's subject.
//!
//! | structure | content |
//! |---|---|
//! | subject | relative distinguished names, each a SET |
//! | SET | attributes, each a SEQUENCE |
//! | SEQUENCE | the attribute's OID and its value |
//!
//! See `der` for the encoding.

use crate::certificate::{Certificate, ValidityPeriod};
use crate::der::next;
use crate::files::{PemSource, certificates, malformed, trusted_certificates};

/// The OID of the common name attribute, 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
/// Tags of the string types that are decoded as UTF-8: UTF8String, NumericString, PrintableString,
/// TeletexString and IA5String.
const TEXTS: [u8; 5] = [0x0c, 0x12, 0x13, 0x14, 0x16];

/// Returns the common name of the first certificate in a file, or an empty string if it has none.
///
/// # Errors
/// Returns Go's error message if the file cannot be read or parsed.
pub fn common_name_of_file(path: &str) -> Result<String, String> {
    let chain = certificates(PemSource::File(path))?;
    let first = chain.first().and_then(|first| Certificate::read(first)).ok_or_else(malformed)?;
    Ok(common_name(first.subject).unwrap_or_default().to_owned())
}

/// Returns the validity period of the first certificate in a file.
///
/// # Errors
/// Returns Go's error message if the file cannot be read or parsed.
pub fn validity_of_file(path: &str) -> Result<ValidityPeriod, String> {
    let chain = certificates(PemSource::File(path))?;
    let first = chain.first().and_then(|first| Certificate::read(first));
    first.and_then(|certificate| certificate.validity()).ok_or_else(malformed)
}

/// Describes each key that the crypto provider does not support, among the CAs in a file.
pub fn unsupported_keys_of_file(path: &str) -> Vec<String> {
    let trusted = trusted_certificates(PemSource::File(path)).unwrap_or_default();
    trusted.iter().filter_map(|der| Certificate::read(der)?.unsupported_key()).collect()
}

/// Returns the earliest expiry among the certificates in a file, in Unix seconds, or `None` if it
/// has none that can be read.
pub fn expiry_of_file(path: &str) -> Option<u64> {
    let chain = certificates(PemSource::File(path)).ok()?;
    let periods = chain.iter().filter_map(|der| Certificate::read(der)?.validity());
    periods.map(|period| period.not_after.as_secs()).min()
}

/// Returns the subject's common name, or `None` if it is missing or in an unsupported encoding. As
/// in Go, the last one wins if there are several.
pub(crate) fn common_name(mut subject: &[u8]) -> Option<&str> {
    let mut found = None;
    while !subject.is_empty() {
        let mut set = next(&mut subject)?.content;
        while !set.is_empty() {
            let mut attribute = next(&mut set)?.content;
            let identifier = next(&mut attribute)?.content;
            let value = next(&mut attribute)?;
            if identifier == COMMON_NAME {
                let is_text = TEXTS.contains(&value.kind);
                found = std::str::from_utf8(value.content).ok().filter(|_| is_text);
            }
        }
    }
    found
}
