//! A minimal X.509 parser that accepts all certificate versions.
//!
//! | structure | content |
//! |---|---|
//! | Certificate | SEQUENCE of TBSCertificate, signature algorithm, signature |
//! | TBSCertificate | SEQUENCE of the signed fields |
//! | signed fields | version, serial, algorithm, issuer, validity, subject, key, extensions |
//! | Extension | SEQUENCE of OID, critical flag, value as an OCTET STRING |
//!
//! Version 1 has no version field. Some simple tools still produce it, occasionally with
//! extensions, which Go ignores.
//!
//! See `trust` for signature verification and `names` for host names. `describe` and `issue` serve
//! the tools that show and sign certificates.

mod describe;
mod issue;

use std::time::Duration;

use rustls::pki_types::UnixTime;
use time::{Date, Month};
use webpki::Error;

use crate::der::{BOOLEAN, DerValue, INTEGER, SEQUENCE, next, take, values, write};

/// DER tags of the version and extensions fields of a TBSCertificate.
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
/// The encoded version field of v3, the only version that has extensions and that webpki parses.
const VERSION_3: &[u8] = &[VERSION, 3, INTEGER, 1, 2];
/// The explicitly encoded version fields of v1 and v2.
const OLD_VERSIONS: [&[u8]; 2] = [&[VERSION, 3, INTEGER, 1, 0], &[VERSION, 3, INTEGER, 1, 1]];
/// DER tag of UTCTime, which has a two-digit year. GeneralizedTime has four digits.
const UTC_TIME: u8 = 0x17;

/// Extension OIDs: 2.5.29.15, 17, 19 and 37.
const KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x0f];
pub(crate) const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 0x11];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x13];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x25];

/// OIDs of the name constraint and policy extensions: 2.5.29.30, 32, 33, 36 and 54.
pub(crate) const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x1e];
pub(crate) const POLICIES: &[u8] = &[0x55, 0x1d, 0x20];
pub(crate) const POLICY_MAPPINGS: &[u8] = &[0x55, 0x1d, 0x21];
pub(crate) const POLICY_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x24];
pub(crate) const INHIBIT_ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x36];
/// OIDs of the policy extensions, which webpki rejects if they are critical.
pub(crate) const POLICY_EXTENSIONS: [&[u8]; 4] =
    [POLICIES, POLICY_MAPPINGS, POLICY_CONSTRAINTS, INHIBIT_ANY_POLICY];

/// The OID of RSA keys, and the key sizes that the crypto provider supports.
const RSA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01";
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;
/// OIDs that terminate the algorithm identifiers of the other supported keys: P-256, P-384, P-521,
/// Ed25519, and ML-DSA-44, 65 and 87.
const OTHER_KEYS: [&[u8]; 7] = [
    b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07",
    b"\x06\x05\x2b\x81\x04\x00\x22",
    b"\x06\x05\x2b\x81\x04\x00\x23",
    b"\x06\x03\x2b\x65\x70",
    b"\x06\x09\x60\x86\x48\x01\x65\x03\x04\x03\x11",
    b"\x06\x09\x60\x86\x48\x01\x65\x03\x04\x03\x12",
    b"\x06\x09\x60\x86\x48\x01\x65\x03\x04\x03\x13",
];

/// The `keyCertSign` bit of the key usage extension.
const SIGNS_CERTIFICATES: u8 = 0x04;

/// The validity period of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValidityPeriod {
    /// The start of the period.
    pub not_before: UnixTime,
    /// The expiry time.
    pub not_after: UnixTime,
}

/// A parsed but unverified certificate. The fields borrow from its DER encoding.
pub struct Certificate<'a> {
    /// The encoded TBSCertificate, which the signature covers.
    pub(crate) signed: &'a [u8],
    /// The encoded signature algorithm and signature.
    signature: &'a [u8],
    /// The encoded fields from the serial number through the public key.
    fields: &'a [u8],
    /// The serial number.
    pub(crate) serial: &'a [u8],
    algorithm: &'a [u8],
    validity: &'a [u8],
    pub(crate) subject: &'a [u8],
    pub(crate) issuer: &'a [u8],
    /// The content of the SubjectPublicKeyInfo.
    pub(crate) key: &'a [u8],
    is_version_3: bool,
    extensions: &'a [u8],
}

/// The basic constraints extension: the CA flag and the maximum number of intermediates below this
/// certificate.
struct BasicConstraints {
    is_ca: bool,
    max_path_len: Option<usize>,
}

impl<'a> Certificate<'a> {
    /// Parses a DER certificate. Returns `None` if it is malformed or, as in Go, has a negative
    /// serial number.
    pub fn read(mut bytes: &'a [u8]) -> Option<Self> {
        let mut whole = take(SEQUENCE, &mut bytes).filter(|_| bytes.is_empty())?.content;
        let signed = take(SEQUENCE, &mut whole)?;
        let mut rest = signed.content;

        let is_version_3 = rest.starts_with(VERSION_3);
        // Reject unknown versions: treating one as v1 would ignore the extensions, and so every
        // constraint.
        if rest.first() == Some(&VERSION) {
            next(&mut rest).filter(|it| is_version_3 || OLD_VERSIONS.contains(&it.encoded))?;
        }

        let start = rest;
        let serial = take(INTEGER, &mut rest)?.content;
        let mut field = || take(SEQUENCE, &mut rest).map(|value| value.content);
        let algorithm = field()?;
        let issuer = field()?;
        let validity = field()?;
        let subject = field()?;
        let key = field()?;
        if serial.first().is_none_or(|first| *first >= 0x80) {
            return None;
        }
        let (fields, _) = start.split_at(start.len() - rest.len());

        let mut extensions = &[][..];
        while !rest.is_empty() {
            let field = next(&mut rest)?;
            if field.kind != EXTENSIONS || !is_version_3 {
                continue;
            }
            if !rest.is_empty() {
                return None;
            }
            let mut list = field.content;
            extensions = take(SEQUENCE, &mut list).filter(|_| list.is_empty())?.content;
        }

        Some(Self {
            signed: signed.encoded,
            signature: whole,
            fields,
            serial,
            algorithm,
            validity,
            subject,
            issuer,
            key,
            is_version_3,
            extensions,
        })
    }

    /// Re-encodes the certificate in a form that webpki accepts. The signature does not match the
    /// result.
    ///
    /// The result is v3 and omits the extensions that `constraints` checks instead of webpki. A
    /// leaf also loses its basic constraints, because webpki rejects a leaf that is a CA.
    pub(crate) fn normalize(&self, is_leaf: bool) -> Option<Vec<u8>> {
        let mut rest = self.extensions;
        let mut extensions = Vec::new();
        let mut seen = Vec::new();
        while let Some(mut extension) = next(&mut rest) {
            let id = next(&mut extension.content)?;
            let is_checked_here = POLICY_EXTENSIONS.contains(&id.content)
                || [ALTERNATIVE_NAMES, NAME_CONSTRAINTS].contains(&id.content);

            // Reject duplicate extensions, since only the first would be checked.
            if seen.contains(&id.content) {
                return None;
            }
            seen.push(id.content);

            if !(is_checked_here || is_leaf && id.content == BASIC_CONSTRAINTS) {
                extensions.extend(extension.encoded);
            }
        }

        // Reject a malformed extension, which could hide the ones after it.
        if !rest.is_empty() {
            return None;
        }

        let extensions = write(EXTENSIONS, &[&write(SEQUENCE, &[&extensions])?])?;
        let signed = write(SEQUENCE, &[VERSION_3, self.fields, &extensions])?;
        write(SEQUENCE, &[&signed, self.signature])
    }

    /// Returns an error message if the crypto provider does not support this certificate's key.
    pub(crate) fn unsupported_key(&self) -> Option<String> {
        let mut parts = values(self.key);
        let (algorithm, key) = (parts.next()?.content, parts.next()?.content);
        if !algorithm.starts_with(RSA) {
            let reason = "unsupported key type: use RSA, ECDSA with P-256, P-384 or P-521, \
                          Ed25519 or ML-DSA";
            let is_supported = OTHER_KEYS.iter().any(|it| algorithm.ends_with(it));
            return (!is_supported).then(|| reason.to_owned());
        }
        let modulus = values(values(key.get(1..)?).next()?.content).next()?.content;
        let bits = 8 * modulus.len() - modulus.first()?.leading_zeros() as usize;
        let reason = || format!("unsupported RSA key of {bits} bits: use 2048 to 8192 bits");
        (!RSA_BITS.contains(&bits)).then(reason)
    }

    /// Returns the entries of the subject alternative name extension.
    pub(crate) fn alternative_names(&self) -> impl Iterator<Item = DerValue<'a>> + use<'a> {
        self.list(ALTERNATIVE_NAMES)
    }

    /// Returns the entries of an extension whose value is a SEQUENCE.
    pub(crate) fn list(&self, identifier: &[u8]) -> impl Iterator<Item = DerValue<'a>> + use<'a> {
        let list = values(self.extension(identifier).unwrap_or_default()).next();
        values(list.map(|list| list.content).unwrap_or_default())
    }

    /// Returns the validity period, or `None` if it is malformed.
    pub fn validity(&self) -> Option<ValidityPeriod> {
        let mut times = self.validity;
        let mut next_time = || next(&mut times).as_ref().and_then(unix_time);
        Some(ValidityPeriod { not_before: next_time()?, not_after: next_time()? })
    }

    /// Returns an error if `time` is outside the validity period.
    pub(crate) fn check_time(&self, time: UnixTime) -> Result<(), Error> {
        let ValidityPeriod { not_before, not_after } = self.validity().ok_or(Error::BadDerTime)?;
        if time < not_before {
            return Err(Error::CertNotValidYet { time, not_before });
        }
        if time > not_after { Err(Error::CertExpired { time, not_after }) } else { Ok(()) }
    }

    /// Returns whether this certificate may sign certificates, by Go's rules. A v1 certificate has
    /// no basic constraints and is allowed to.
    pub(crate) fn may_sign(&self) -> bool {
        let constraints = self.basic_constraints();
        let usages = self.extension(KEY_USAGE).and_then(|mut value| next(&mut value));
        // Skip the BIT STRING's first byte, which is the count of unused bits.
        let usages = usages.and_then(|bits| bits.content.get(1).copied()).unwrap_or_default();
        constraints.map_or(!self.is_version_3, |it| it.is_ca)
            && (usages == 0 || usages & SIGNS_CERTIFICATES != 0)
    }

    /// Returns whether the path length constraint allows `count` intermediates below this
    /// certificate.
    pub(crate) fn allows_path_len(&self, count: usize) -> bool {
        let max = self.basic_constraints().and_then(|it| it.max_path_len);
        max.is_none_or(|max| count <= max)
    }

    /// Returns whether the extended key usage includes one of `purposes`. A certificate without
    /// that extension allows any purpose.
    pub(crate) fn allows_usage(&self, purposes: &[&[u8]]) -> bool {
        let Some(mut value) = self.extension(EXTENDED_KEY_USAGE) else { return true };
        let mut listed = next(&mut value).map(|list| list.content).unwrap_or_default();
        std::iter::from_fn(|| next(&mut listed)).any(|it| purposes.contains(&it.content))
    }

    /// Returns the OIDs of the critical extensions.
    pub(crate) fn critical_extensions(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        values(self.extensions).filter_map(|extension| {
            let mut parts = values(extension.content);
            let (id, flag) = (parts.next()?, parts.next()?);
            (flag.kind == BOOLEAN && flag.content != [0]).then_some(id.content)
        })
    }

    /// Returns the value of the extension with the OID `identifier`, if present.
    pub(crate) fn extension(&self, identifier: &[u8]) -> Option<&'a [u8]> {
        let mut rest = self.extensions;
        while let Some(extension) = next(&mut rest) {
            let mut parts = extension.content;
            if next(&mut parts)?.content == identifier {
                // The value comes last, after the optional critical flag.
                return std::iter::from_fn(|| next(&mut parts)).last().map(|value| value.content);
            }
        }
        None
    }

    fn basic_constraints(&self) -> Option<BasicConstraints> {
        let mut value = self.extension(BASIC_CONSTRAINTS)?;
        let mut parts = next(&mut value)?.content;
        let (mut is_ca, mut max_path_len) = (false, None);
        while let Some(part) = next(&mut parts) {
            match part.kind {
                BOOLEAN => is_ca = part.content != [0],
                _ => {
                    let digits = part.content.iter();
                    max_path_len =
                        Some(digits.fold(0, |max: usize, it| max << 8 | usize::from(*it)));
                }
            }
        }
        Some(BasicConstraints { is_ca, max_path_len })
    }
}

/// Returns the DER public key of a certificate, or `None` if `der` is not a certificate.
pub fn key_of_certificate(der: &[u8]) -> Option<&[u8]> {
    values(Certificate::read(der)?.fields).last().map(|key| key.encoded)
}

/// Parses `YYMMDDhhmmssZ`, or the same format with a four-digit year.
fn unix_time(value: &DerValue<'_>) -> Option<UnixTime> {
    let digits = value.content.strip_suffix(b"Z")?;
    let mut numbers = digits.chunks(2).map(|pair| match pair {
        [tens @ b'0'..=b'9', ones @ b'0'..=b'9'] => Some((tens - b'0') * 10 + ones - b'0'),
        _ => None,
    });
    let mut number = || numbers.next().flatten();
    let first = i32::from(number()?);
    let year = match value.kind {
        UTC_TIME if first < 50 => 2000 + first,
        UTC_TIME => 1900 + first,
        _ => 100 * first + i32::from(number()?),
    };
    let date = Date::from_calendar_date(year, Month::try_from(number()?).ok()?, number()?).ok()?;
    let time = date.with_hms(number()?, number()?, number()?).ok()?.assume_utc();
    let seconds = u64::try_from(time.unix_timestamp()).unwrap_or_default();
    Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
}
