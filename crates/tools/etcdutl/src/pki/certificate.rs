//! Reads the fields of an X.509 certificate (RFC 5280) that `tls show` prints and a renewal copies.

use std::net::IpAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};

use quoin_gocompat::{one_line, pem_blocks, read_file};
use time::OffsetDateTime;
use yasna::models::TaggedDerValue;
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader, BERReaderSeq, Tag};

use crate::files::failed;

/// The maximum size of a certificate or key file.
const FILE_BYTES_MAX: u64 = 1 << 20;
const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

const COMMON_NAME: &[u64] = &[2, 5, 4, 3];
const SUBJECT_KEY_ID: &[u64] = &[2, 5, 29, 14];
const ALTERNATIVE_NAMES: &[u64] = &[2, 5, 29, 17];
const BASIC_CONSTRAINTS: &[u64] = &[2, 5, 29, 19];
pub(super) const AUTHORITY_KEY_ID: &[u64] = &[2, 5, 29, 35];
const EXTENDED_KEY_USAGE: &[u64] = &[2, 5, 29, 37];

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
    pub(crate) subject: Vec<NameAttribute>,
    pub(crate) issuer: Vec<NameAttribute>,
    pub(crate) not_before: OffsetDateTime,
    pub(crate) not_after: OffsetDateTime,
    /// The encoded SubjectPublicKeyInfo, and the key inside it.
    pub(super) key_info: Vec<u8>,
    pub(super) key: Vec<u8>,
    pub(super) extensions: Vec<CertificateExtension>,
    pub(super) der: Vec<u8>,
    /// The encoded TBSCertificate, which `signature` covers.
    signed: Vec<u8>,
    signature: Vec<u8>,
}

/// One attribute of a subject or an issuer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NameAttribute {
    pub(super) oid: Vec<u64>,
    pub(super) value: TaggedDerValue,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CertificateExtension {
    pub(super) oid: Vec<u64>,
    pub(super) is_critical: bool,
    pub(super) value: Vec<u8>,
}

impl CertificateFile {
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        let invalid = |reason| format!("{}: {reason}", path.display());
        let text = String::from_utf8(read_pem(path)?).unwrap_or_default();
        let block =
            text.find(BEGIN).and_then(|at| Some(at..at + text[at..].find(END)? + END.len()));
        let block = block.ok_or_else(|| invalid("the file has no PEM certificate"))?;
        let der = pem_blocks(text[block.clone()].as_bytes()).pop().map(|block| block.der);
        let certificate = der.and_then(|der| ParsedCertificate::parse(&der).ok());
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
    pub(super) fn parse(der: &[u8]) -> ASN1Result<Self> {
        let (signed, signature) = yasna::parse_der(der, |reader| {
            reader.read_sequence(|parts| {
                let (signed, _algorithm) = (parts.next().read_der()?, parts.next().read_der()?);
                Ok((signed, parts.next().read_bitvec_bytes()?.0))
            })
        })?;
        let unsigned = yasna::parse_ber(&signed, |reader| reader.read_sequence(read_fields))?;
        Ok(Self { der: der.to_vec(), signed, signature, ..unsigned })
    }

    pub(crate) fn pem(&self) -> String {
        super::pem("CERTIFICATE", &self.der)
    }

    /// Returns whether `ca` issued this certificate. Checks the signature, because anyone can copy
    /// the name of a CA.
    pub(crate) fn is_signed_by(&self, ca: &Self) -> bool {
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let mut algorithms = provider.signature_verification_algorithms.all.iter();
        self.issuer == ca.subject
            && algorithms
                .any(|it| it.verify_signature(&ca.key, &self.signed, &self.signature).is_ok())
    }

    pub(crate) fn is_ca(&self) -> bool {
        let first = self.list(BASIC_CONSTRAINTS).into_iter().next();
        first.is_some_and(|it| it.tag() == yasna::tags::TAG_BOOLEAN && it.value() != [0])
    }

    /// Returns the common name. As in Go, the last one counts.
    pub(crate) fn common_name(&self) -> Option<String> {
        self.subject.iter().rfind(|it| it.oid == COMMON_NAME).map(|it| one_line(it.value.value()))
    }

    /// Returns the DNS names and IP addresses for which the certificate is valid.
    pub(crate) fn hosts(&self) -> Vec<String> {
        let host = |name: &TaggedDerValue| match name.tag().tag_number {
            2 => Some(one_line(name.value())),
            7 => (<[u8; 4]>::try_from(name.value()).map(IpAddr::from))
                .or_else(|_| <[u8; 16]>::try_from(name.value()).map(IpAddr::from))
                .map(|address| address.to_string())
                .ok(),
            _ => None,
        };
        self.list(ALTERNATIVE_NAMES).iter().filter_map(host).collect()
    }

    /// Returns the TLS roles that the certificate allows: `CA`, or `server` and `client`.
    pub(crate) fn usages(&self) -> Vec<&'static str> {
        /// The encoded OIDs of `anyExtendedKeyUsage`, `serverAuth` and `clientAuth`.
        const ANY: &[u8] = b"\x55\x1d\x25\x00";
        const ROLES: [(&str, &[u8]); 2] = [
            ("server", b"\x2b\x06\x01\x05\x05\x07\x03\x01"),
            ("client", b"\x2b\x06\x01\x05\x05\x07\x03\x02"),
        ];
        if self.is_ca() {
            return vec!["CA"];
        }
        let listed = self.list(EXTENDED_KEY_USAGE);
        let allows = |oid: &[u8]| {
            listed.is_empty() || listed.iter().any(|it| [oid, ANY].contains(&it.value()))
        };
        ROLES.into_iter().filter(|(_, oid)| allows(oid)).map(|(role, _)| role).collect()
    }

    pub(super) fn key_id(&self) -> Option<Vec<u8>> {
        yasna::parse_der(self.extension(SUBJECT_KEY_ID)?, |reader| reader.read_bytes()).ok()
    }

    /// Returns the elements of an extension whose value is a SEQUENCE.
    fn list(&self, oid: &[u64]) -> Vec<TaggedDerValue> {
        let list = yasna::parse_ber(self.extension(oid).unwrap_or_default(), |reader| {
            reader.collect_sequence_of(|element| element.read_tagged_der())
        });
        list.unwrap_or_default()
    }

    fn extension(&self, oid: &[u64]) -> Option<&[u8]> {
        self.extensions.iter().find(|it| it.oid == oid).map(|it| it.value.as_slice())
    }
}

impl NameAttribute {
    /// Formats a subject or an issuer, such as `O=etcd peer, OU=m1`.
    pub(crate) fn join(name: &[Self]) -> String {
        let format = |attribute: &Self| {
            let label = match attribute.oid.as_slice() {
                COMMON_NAME => "CN".to_owned(),
                [2, 5, 4, 6] => "C".to_owned(),
                [2, 5, 4, 7] => "L".to_owned(),
                [2, 5, 4, 8] => "ST".to_owned(),
                [2, 5, 4, 10] => "O".to_owned(),
                [2, 5, 4, 11] => "OU".to_owned(),
                other => other.iter().map(u64::to_string).collect::<Vec<_>>().join("."),
            };
            format!("{label}={}", one_line(attribute.value.value()))
        };
        name.iter().map(format).collect::<Vec<_>>().join(", ")
    }
}

/// Reads the fields of a TBSCertificate.
fn read_fields(fields: &mut BERReaderSeq<'_, '_>) -> ASN1Result<ParsedCertificate> {
    let _version = fields.read_optional(|it| it.read_tagged(Tag::context(0), |it| it.read_u8()))?;
    let (_serial, _algorithm) = (fields.next().read_der()?, fields.next().read_der()?);
    let issuer = read_name(fields.next())?;
    let (not_before, not_after) = fields
        .next()
        .read_sequence(|times| Ok((read_time(times.next())?, read_time(times.next())?)))?;
    let subject = read_name(fields.next())?;
    let key_info = fields.next().read_der()?;
    let (key, _bits) = yasna::parse_der(&key_info, |reader| {
        reader.read_sequence(|parts| {
            let _algorithm = parts.next().read_der()?;
            parts.next().read_bitvec_bytes()
        })
    })?;
    let extensions = fields.read_optional(|reader| {
        reader.read_tagged(Tag::context(3), |list| list.collect_sequence_of(read_extension))
    })?;
    Ok(ParsedCertificate {
        subject,
        issuer,
        not_before,
        not_after,
        key_info,
        key,
        extensions: extensions.unwrap_or_default(),
        der: Vec::new(),
        signed: Vec::new(),
        signature: Vec::new(),
    })
}

fn read_name(reader: BERReader<'_, '_>) -> ASN1Result<Vec<NameAttribute>> {
    let sets = reader.collect_sequence_of(|set| {
        set.collect_set_of(|attribute| {
            attribute.read_sequence(|parts| {
                let oid = parts.next().read_oid()?.into_components();
                Ok(NameAttribute { oid, value: parts.next().read_tagged_der()? })
            })
        })
    })?;
    Ok(sets.concat())
}

fn read_time(reader: BERReader<'_, '_>) -> ASN1Result<OffsetDateTime> {
    if reader.lookahead_tag()? == TAG_UTCTIME {
        return Ok(*reader.read_utctime()?.datetime());
    }
    Ok(*reader.read_generalized_time()?.datetime())
}

fn read_extension(reader: BERReader<'_, '_>) -> ASN1Result<CertificateExtension> {
    reader.read_sequence(|parts| {
        let oid = parts.next().read_oid()?.into_components();
        let is_critical = parts.read_optional(|flag| flag.read_bool())?.unwrap_or(false);
        Ok(CertificateExtension { oid, is_critical, value: parts.next().read_bytes()? })
    })
}
