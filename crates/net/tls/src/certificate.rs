//! The fields of a certificate, whatever its version, and what it says about its holder.
//!
//! | bytes | content |
//! |---|---|
//! | certificate | a sequence: what is signed, the algorithm, the signature |
//! | what is signed | a sequence of fields |
//! | fields | version, number, algorithm, issuer, two times, subject, key, extensions |
//! | extension | a sequence: identifier, whether it is critical, value in a string of bytes |
//!
//! Version 1 has no version field. Small tools still write it, some with extensions, which Go
//! ignores.
//!
//! Not here: signatures (`trust`), and names of hosts (`names`).

use std::time::Duration;

use rustls::pki_types::UnixTime;
use time::{Date, Month};
use webpki::Error;

use crate::constraints::NAME_CONSTRAINTS;
use crate::der::{BOOLEAN, INTEGER, SEQUENCE, Value, next, take, values, write};
use crate::policies::POLICY_EXTENSIONS;

/// The marks of the version and of the extensions in what is signed.
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
/// The only version with extensions, and the only one that the library reads.
const VERSION_3: &[u8] = &[VERSION, 3, INTEGER, 1, 2];
/// Versions 1 and 2, spelled out.
const OLD_VERSIONS: [&[u8]; 2] = [&[VERSION, 3, INTEGER, 1, 0], &[VERSION, 3, INTEGER, 1, 1]];
/// A time with two digits for its year; others have four.
const UTC_TIME: u8 = 0x17;

/// Identifiers of extensions: 2.5.29.15, 17, 19 and 37.
const KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x0f];
pub(crate) const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 0x11];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x13];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x25];

/// The algorithm of an RSA key, and the sizes that the crypto provider supports.
const RSA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01";
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;
/// The algorithms of the other supported keys end with these: P-256, P-384, P-521 and Ed25519.
const CURVES: [&[u8]; 4] = [
    b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07",
    b"\x06\x05\x2b\x81\x04\x00\x22",
    b"\x06\x05\x2b\x81\x04\x00\x23",
    b"\x06\x03\x2b\x65\x70",
];

/// The bit among the usages of a key that lets it sign certificates.
const SIGNS_CERTIFICATES: u8 = 0x04;

/// From when to when a certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// Not before this time.
    pub not_before: UnixTime,
    /// Not after this time.
    pub not_after: UnixTime,
}

/// A certificate whose fields have been found. Nothing of it is proved.
pub(crate) struct Certificate<'a> {
    /// What the signature is for.
    pub(crate) signed: &'a [u8],
    /// The algorithm of the signature and the signature.
    signature: &'a [u8],
    /// From the number to the key, as they were found.
    fields: &'a [u8],
    /// The number that the issuer gave it.
    pub(crate) serial: &'a [u8],
    validity: &'a [u8],
    pub(crate) subject: &'a [u8],
    pub(crate) issuer: &'a [u8],
    /// The content of the public key field.
    pub(crate) key: &'a [u8],
    is_version_3: bool,
    extensions: &'a [u8],
}

/// Whether a certificate is an authority's, and how many authorities may stand between it and the
/// certificate of a host.
struct BasicConstraints {
    is_authority: bool,
    authorities_max: Option<usize>,
}

impl<'a> Certificate<'a> {
    /// Finds the fields. A number below zero is refused, as in Go.
    pub(crate) fn read(mut bytes: &'a [u8]) -> Option<Self> {
        let mut whole = take(SEQUENCE, &mut bytes).filter(|_| bytes.is_empty())?.content;
        let signed = take(SEQUENCE, &mut whole)?;
        let mut rest = signed.content;
        let is_version_3 = rest.starts_with(VERSION_3);
        // A misread version would drop the extensions, and with them every constraint.
        if rest.first() == Some(&VERSION) {
            next(&mut rest).filter(|it| is_version_3 || OLD_VERSIONS.contains(&it.encoded))?;
        }
        let start = rest;
        let serial = take(INTEGER, &mut rest)?.content;
        let mut field = || take(SEQUENCE, &mut rest).map(|value| value.content);
        let (_algorithm, issuer) = (field()?, field()?);
        let (validity, subject, key) = (field()?, field()?, field()?);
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
            validity,
            subject,
            issuer,
            key,
            is_version_3,
            extensions,
        })
    }

    /// Returns the certificate in a form that webpki accepts, whose signature no longer fits.
    ///
    /// It has version 3, and lacks what `constraints` checks instead of webpki. A leaf also lacks
    /// its basic constraints, because webpki rejects a leaf that is a CA.
    pub(crate) fn to_plain(&self, is_leaf: bool) -> Option<Vec<u8>> {
        let (mut rest, mut extensions, mut seen) = (self.extensions, Vec::new(), Vec::new());
        while let Some(mut extension) = next(&mut rest) {
            let id = next(&mut extension.content)?;
            let is_checked_here = POLICY_EXTENSIONS.contains(&id.content)
                || [ALTERNATIVE_NAMES, NAME_CONSTRAINTS].contains(&id.content);
            // Of two with one identifier only the first would be checked.
            if seen.contains(&id.content) {
                return None;
            }
            seen.push(id.content);
            if !(is_checked_here || is_leaf && id.content == BASIC_CONSTRAINTS) {
                extensions.extend(extension.encoded);
            }
        }
        // One that cannot be read may hide another.
        if !rest.is_empty() {
            return None;
        }
        let extensions = write(EXTENSIONS, &[&write(SEQUENCE, &[&extensions])?])?;
        let signed = write(SEQUENCE, &[VERSION_3, self.fields, &extensions])?;
        write(SEQUENCE, &[&signed, self.signature])
    }

    /// Returns why the crypto provider cannot use the key of this certificate, if it cannot.
    pub(crate) fn unsupported_key(&self) -> Option<String> {
        let mut parts = values(self.key);
        let (algorithm, key) = (parts.next()?.content, parts.next()?.content);
        if !algorithm.starts_with(RSA) {
            let reason =
                "unsupported key type: use RSA, ECDSA with P-256, P-384 or P-521, or Ed25519";
            return (!CURVES.iter().any(|it| algorithm.ends_with(it))).then(|| reason.to_owned());
        }
        let modulus = values(values(key.get(1..)?).next()?.content).next()?.content;
        let bits = 8 * modulus.len() - modulus.first()?.leading_zeros() as usize;
        let reason = || format!("unsupported RSA key of {bits} bits: use 2048 to 8192 bits");
        (!RSA_BITS.contains(&bits)).then(reason)
    }

    /// Returns the entries of the extension that lists alternative names.
    pub(crate) fn alternative_names(&self) -> impl Iterator<Item = Value<'a>> + use<'a> {
        self.list(ALTERNATIVE_NAMES)
    }

    /// Returns the entries of an extension whose value is a sequence.
    pub(crate) fn list(&self, identifier: &[u8]) -> impl Iterator<Item = Value<'a>> + use<'a> {
        let list = values(self.extension(identifier).unwrap_or_default()).next();
        values(list.map(|list| list.content).unwrap_or_default())
    }

    /// Returns from when to when it is valid; none if it does not say so in a known form.
    pub(crate) fn validity(&self) -> Option<Validity> {
        let mut times = self.validity;
        let mut next_time = || next(&mut times).as_ref().and_then(unix_time);
        Some(Validity { not_before: next_time()?, not_after: next_time()? })
    }

    /// Refuses it if it is not valid at this time.
    pub(crate) fn check_time(&self, time: UnixTime) -> Result<(), Error> {
        let Validity { not_before, not_after } = self.validity().ok_or(Error::BadDerTime)?;
        if time < not_before {
            return Err(Error::CertNotValidYet { time, not_before });
        }
        if time > not_after { Err(Error::CertExpired { time, not_after }) } else { Ok(()) }
    }

    /// Whether it may sign others, as Go decides it. One of version 1 cannot say so, and may.
    pub(crate) fn may_sign(&self) -> bool {
        let constraints = self.basic_constraints();
        let usages = self.extension(KEY_USAGE).and_then(|mut value| next(&mut value));
        // The first byte says how many bits the last one lacks.
        let usages = usages.and_then(|bits| bits.content.get(1).copied()).unwrap_or_default();
        constraints.map_or(!self.is_version_3, |it| it.is_authority)
            && (usages == 0 || usages & SIGNS_CERTIFICATES != 0)
    }

    /// Whether so many authorities may stand between it and the certificate of a host.
    pub(crate) fn admits_authorities(&self, count: usize) -> bool {
        let max = self.basic_constraints().and_then(|it| it.authorities_max);
        max.is_none_or(|max| count <= max)
    }

    /// Whether its key may be used for one of these purposes. Without a list it serves all.
    pub(crate) fn serves(&self, purposes: &[&[u8]]) -> bool {
        let Some(mut value) = self.extension(EXTENDED_KEY_USAGE) else { return true };
        let mut listed = next(&mut value).map(|list| list.content).unwrap_or_default();
        std::iter::from_fn(|| next(&mut listed)).any(|it| purposes.contains(&it.content))
    }

    /// Returns the identifiers of the critical extensions.
    pub(crate) fn critical_extensions(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        values(self.extensions).filter_map(|extension| {
            let mut parts = values(extension.content);
            let (id, flag) = (parts.next()?, parts.next()?);
            (flag.kind == BOOLEAN && flag.content != [0]).then_some(id.content)
        })
    }

    /// Returns the value of an extension.
    pub(crate) fn extension(&self, identifier: &[u8]) -> Option<&'a [u8]> {
        let mut rest = self.extensions;
        while let Some(extension) = next(&mut rest) {
            let mut parts = extension.content;
            if next(&mut parts)?.content == identifier {
                // Before the value may stand whether it is critical.
                return std::iter::from_fn(|| next(&mut parts)).last().map(|value| value.content);
            }
        }
        None
    }

    fn basic_constraints(&self) -> Option<BasicConstraints> {
        let mut value = self.extension(BASIC_CONSTRAINTS)?;
        let mut parts = next(&mut value)?.content;
        let (mut is_authority, mut authorities_max) = (false, None);
        while let Some(part) = next(&mut parts) {
            match part.kind {
                BOOLEAN => is_authority = part.content != [0],
                _ => {
                    let digits = part.content.iter();
                    authorities_max =
                        Some(digits.fold(0, |max: usize, it| max << 8 | usize::from(*it)));
                }
            }
        }
        Some(BasicConstraints { is_authority, authorities_max })
    }
}

/// Returns the public key of a certificate in DER, or none if the bytes are not a certificate.
pub fn key_of_certificate(der: &[u8]) -> Option<&[u8]> {
    values(Certificate::read(der)?.fields).last().map(|key| key.encoded)
}

/// Reads `YYMMDDhhmmssZ`, or the same with four digits for the year.
fn unix_time(value: &Value<'_>) -> Option<UnixTime> {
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
