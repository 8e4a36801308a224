//! Converts TLS errors to messages, using Go's wording where it exists.

use std::io;
use std::net::IpAddr;

use rustls::pki_types::{ServerName, UnixTime};
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible};
use time::OffsetDateTime;

use crate::names::{SubjectAltNames, texts};

/// Prefix of Go's certificate verification errors.
const UNVERIFIED: &str = "tls: failed to verify certificate: x509: ";

/// The reason why a TLS handshake was aborted, from the client's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsRejection {
    /// The client does not trust the server's certificate.
    ServerCertificate,
    /// The server wants a client certificate, or another one.
    ClientCertificate,
    /// The server sent any other alert.
    Alert,
}

impl TlsRejection {
    /// Returns the rejection behind a client's connection error, if there is one.
    pub fn of(error: &io::Error) -> Option<Self> {
        match error.get_ref()?.downcast_ref()? {
            Error::InvalidCertificate(_) => Some(Self::ServerCertificate),
            Error::AlertReceived(
                AlertDescription::BadCertificate
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateRequired
                | AlertDescription::CertificateRevoked
                | AlertDescription::CertificateUnknown
                | AlertDescription::UnknownCA
                | AlertDescription::UnsupportedCertificate,
            ) => Some(Self::ClientCertificate),
            Error::AlertReceived(_) => Some(Self::Alert),
            _ => None,
        }
    }
}

/// Returns the log message for a connection error. Errors that are not from TLS use the OS's
/// message.
pub fn reason(error: &io::Error) -> String {
    tls_reason(error).unwrap_or_else(|| quoin_socket::reason(error))
}

/// Returns the log message for `error` if it is a TLS error.
pub fn tls_reason(error: &io::Error) -> Option<String> {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    inner.map(describe)
}

fn describe(error: &Error) -> String {
    let text = match error {
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate",
        Error::InvalidCertificate(error) => return certificate_reason(error),
        Error::NoApplicationProtocol => "tls: client requested unsupported application protocols",
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "tls: first record does not look like a TLS handshake"
        }
        Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => {
            "tls: no cipher suite supported by both client and server"
        }
        Error::PeerIncompatible(
            // Clients older than TLS 1.2 send no signature algorithms extension.
            PeerIncompatible::SignatureAlgorithmsExtensionRequired
            | PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled,
        ) => "tls: client offered only unsupported versions",
        Error::AlertReceived(alert) => return format!("remote error: tls: {}", alert_name(*alert)),
        error => return format!("tls: {error}"),
    };
    text.to_owned()
}

/// Returns Go's name for a TLS alert.
fn alert_name(alert: AlertDescription) -> String {
    let name = match alert {
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InsufficientSecurity => "insufficient security level",
        AlertDescription::DecodeError => "error decoding message",
        AlertDescription::DecryptError => "error decrypting message",
        other => return lowercase_words(&format!("{other:?}")),
    };
    name.to_owned()
}

/// Splits a variant name into words: `BadCertificate` becomes `bad certificate`.
fn lowercase_words(name: &str) -> String {
    let mut words = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.push(letter.to_ascii_lowercase());
    }
    words
}

/// Returns the log message for a rejected certificate.
pub(crate) fn certificate_reason(error: &CertificateError) -> String {
    let text = match error {
        // Created by `bad_certificate`, which stores the message as the first name.
        CertificateError::NotValidForNameContext { presented, .. } => {
            return presented.first().cloned().unwrap_or_default();
        }
        CertificateError::UnknownIssuer => "certificate signed by unknown authority".to_owned(),
        CertificateError::ExpiredContext { time, not_after: limit } => {
            outdated(*time, "after", *limit)
        }
        CertificateError::NotValidYetContext { time, not_before: limit } => {
            outdated(*time, "before", *limit)
        }
        CertificateError::BadEncoding => "malformed certificate".to_owned(),
        error => error.to_string(),
    };
    format!("{UNVERIFIED}{text}")
}

fn outdated(now: UnixTime, relation: &str, limit: UnixTime) -> String {
    let [now, limit] = [now, limit].map(|time| {
        let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        let time = OffsetDateTime::from_unix_timestamp(seconds);
        time.ok().and_then(quoin_gocompat::format_rfc3339).unwrap_or_default()
    });
    format!("certificate has expired or is not yet valid: current time {now} is {relation} {limit}")
}

/// Returns a certificate error with the message `reason`. As with Go, the peer sees only a `bad
/// certificate` alert. rustls derives the alert from the error variant, and this variant both maps
/// to that alert and can carry text.
pub(crate) fn bad_certificate(reason: String) -> CertificateError {
    let expected = ServerName::from(IpAddr::from([0, 0, 0, 0]));
    CertificateError::NotValidForNameContext { expected, presented: vec![reason] }
}

/// Like `bad_certificate`, for a trusted certificate. Also carries the certificate's names, which
/// etcd includes in its log.
pub(crate) fn bad_name(reason: String, names: &SubjectAltNames) -> CertificateError {
    let mut error = bad_certificate(reason);
    if let CertificateError::NotValidForNameContext { presented, .. } = &mut error {
        presented.extend(texts(&names.addresses).into_iter().chain(names.hosts.iter().cloned()));
    }
    error
}

/// Returns the names that `bad_name` stored in `error`, or no names for any other error.
pub(crate) fn rejected_names(error: &io::Error) -> SubjectAltNames {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let Some(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
        presented, ..
    })) = inner
    else {
        return SubjectAltNames::default();
    };
    let mut names = SubjectAltNames::default();
    for name in presented.iter().skip(1) {
        match name.parse() {
            Ok(address) => names.addresses.push(address),
            Err(_) => names.hosts.push(name.clone()),
        }
    }
    names
}

/// Converts a webpki error to a certificate error with Go's wording.
pub(crate) fn from_webpki_error(error: &webpki::Error) -> CertificateError {
    let text = match *error {
        webpki::Error::CertExpired { time, not_after } => {
            return CertificateError::ExpiredContext { time, not_after };
        }
        webpki::Error::CertNotValidYet { time, not_before } => {
            return CertificateError::NotValidYetContext { time, not_before };
        }
        // An issuer with the right name but a different key, or one that may not sign, counts as
        // unknown.
        webpki::Error::UnknownIssuer
        | webpki::Error::EndEntityUsedAsCa
        | webpki::Error::InvalidSignatureForPublicKey
        | webpki::Error::UnsupportedSignatureAlgorithmContext(_)
        | webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            return CertificateError::UnknownIssuer;
        }
        webpki::Error::RequiredEkuNotFoundContext(_) | webpki::Error::EmptyEkuExtension => {
            "certificate specifies an incompatible key usage".to_owned()
        }
        webpki::Error::NameConstraintViolation => {
            "a root or intermediate certificate is not authorized to sign for this name".to_owned()
        }
        webpki::Error::PathLenConstraintViolated => {
            "too many intermediates for path length constraint".to_owned()
        }
        webpki::Error::UnsupportedCriticalExtension => "unhandled critical extension".to_owned(),
        ref error => error.to_string(),
    };
    unverified(&text)
}

/// Returns a certificate error whose message is `reason` with Go's verification prefix.
pub(crate) fn unverified(reason: &str) -> CertificateError {
    bad_certificate(format!("{UNVERIFIED}{reason}"))
}
