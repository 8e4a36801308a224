//! Certificate chain verification.
//!
//! webpki builds the path to a CA and checks signatures, validity periods and key usage. It is
//! stricter than Go in some respects and more lenient in others. Operators have certificates that
//! Go accepts, so this module applies Go's rules:
//!
//! | certificate | rule |
//! |---|---|
//! | leaf that is itself in the CA file | trusted without an issuer |
//! | leaf that is also a CA (`openssl req -x509`) | verified like any other |
//! | version 1 (`openssl x509 -req`) | verified like any other |
//! | with name constraints or policies | checked by `constraints` and `policies` |
//! | CA that is expired, may not sign, or has another key usage | its signatures are rejected |
//!
//! For a CA leaf or version 1, webpki gets a normalized certificate, but the signature is always
//! verified over the original bytes. Upstream has declined these rules. Path building stays in
//! webpki, because name constraints and search bounds are easy to get wrong.
//!
//! See `certificate_rules` for name allowlists and revocation, and `verifier` for host name checks.

use std::fmt;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm, UnixTime,
};
use rustls::{CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme};
use webpki::{
    EndEntityCert, Error, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter, KeyUsage,
    RequiredEkuNotFoundContext, VerifiedPath,
};

use crate::certificate::Certificate;
use crate::reason::{from_webpki_error, unverified};
use crate::{constraints, lenient_sni};

/// The extended key usage for which a certificate is verified.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    Server,
    Client,
}

/// Maximum number of a peer's intermediate certificates that are considered.
const INTERMEDIATES_MAX: usize = 32;

/// The set of trusted CA certificates.
pub(crate) struct TrustStore {
    /// The origin of the certificates, for error messages.
    source: String,
    certificates: Vec<CertificateDer<'static>>,
    /// The same certificates as webpki trust anchors.
    anchors: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl TrustStore {
    /// Creates a store that trusts `certificates`. Unparsable ones are skipped.
    pub(crate) fn new(
        source: &str,
        certificates: Vec<CertificateDer<'static>>,
        provider: &CryptoProvider,
    ) -> Self {
        let mut anchors = RootCertStore::empty();
        let normalized =
            certificates.iter().filter_map(|it| Certificate::read(it)?.normalize(false));
        anchors.add_parsable_certificates(normalized.map(CertificateDer::from));
        let algorithms = provider.signature_verification_algorithms;
        Self { source: source.to_owned(), certificates, anchors, algorithms }
    }

    /// Returns the trusted certificates as webpki trust anchors.
    pub(crate) fn anchors(&self) -> &RootCertStore {
        &self.anchors
    }

    /// Verifies the leaf `leaf_der`, with the intermediates `others`, for `purpose` at time `now`.
    pub(crate) fn check(
        &self,
        leaf_der: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
        purpose: Purpose,
    ) -> Result<(), CertificateError> {
        let leaf = Presented::read(leaf_der, true).ok_or(CertificateError::BadEncoding)?;
        if let Some(reason) = leaf.original.unsupported_key() {
            return Err(unverified(&reason));
        }
        let end_entity =
            EndEntityCert::try_from(&leaf.normalized).map_err(|error| from_webpki_error(&error))?;
        leaf.original.check_time(now).map_err(|error| from_webpki_error(&error))?;

        if self.certificates.contains(leaf_der) {
            let checked = constraints::check_extensions(&leaf.original);
            return checked
                .and_then(|()| purpose.check(&leaf.original))
                .map_err(|error| from_webpki_error(&error));
        }

        let others = others.iter().take(INTERMEDIATES_MAX);
        let others: Vec<_> = others.filter_map(|other| Presented::read(other, false)).collect();
        let mut presented: Vec<&Presented<'_>> = vec![&leaf];
        // Each re-encoded form must map to a single original. Otherwise a forged certificate could
        // borrow another's signature.
        for other in &others {
            if presented.iter().all(|known| known.normalized_signed() != other.normalized_signed())
            {
                presented.push(other);
            }
        }

        let presented = presented.as_slice();
        let others: Vec<_> =
            presented[1..].iter().map(|it| it.normalized.as_ref().into()).collect();

        let algorithms =
            self.algorithms.all.iter().map(|&algorithm| AsSigned { algorithm, presented });
        let algorithms: Vec<AsSigned<'_>> = algorithms.collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            algorithms.iter().map(|algorithm| algorithm as _).collect();

        let check_path = |path: &VerifiedPath<'_>| self.check_path(path, presented, now, purpose);
        let path = end_entity.verify_for_usage(
            &algorithms,
            &self.anchors.roots,
            &others,
            now,
            purpose,
            None,
            Some(&check_path),
        );
        path.map(|_| ()).map_err(|error| {
            self.unsupported_issuer(presented).unwrap_or(from_webpki_error(&error))
        })
    }

    /// Returns a specific error if an issuer's key type is unsupported, which webpki would report
    /// as an unknown issuer.
    fn unsupported_issuer(&self, presented: &[&Presented<'_>]) -> Option<CertificateError> {
        let reason = |issuer: &Certificate<'_>, origin: &str| {
            let is_issuer = presented.iter().any(|it| it.original.issuer == issuer.subject);
            let reason = is_issuer.then(|| issuer.unsupported_key()).flatten()?;
            Some(unverified(&format!("a CA in {origin} has an {reason}")))
        };
        let mut trusted = self.certificates.iter().filter_map(|it| Certificate::read(it));
        let in_chain = || presented.iter().find_map(|it| reason(&it.original, "the chain"));
        trusted.find_map(|it| reason(&it, &self.source)).or_else(in_chain)
    }

    /// Performs the checks that webpki omits: that each intermediate may sign certificates, and all
    /// checks on the root.
    fn check_path(
        &self,
        path: &VerifiedPath<'_>,
        presented: &[&Presented<'_>],
        now: UnixTime,
        purpose: Purpose,
    ) -> Result<(), Error> {
        let mut chain = vec![&presented[0].original];
        for intermediate in path.intermediate_certificates() {
            let found = presented.iter().find(|it| it.normalized == intermediate.der());
            let found = found.map(|it| &it.original).filter(|it| it.may_sign());
            chain.push(found.ok_or(Error::UnknownIssuer)?);
        }
        let path_len = chain.len() - 1;

        // The CA file may hold both the old and the renewed certificate for one key, so try every
        // match.
        let (subject, key) = (&path.anchor().subject, &path.anchor().subject_public_key_info);
        let mut failure = Error::UnknownIssuer;
        for trusted in self.certificates.iter().filter_map(|it| Certificate::read(it)) {
            if trusted.subject != subject.as_ref() || trusted.key != key.as_ref() {
                continue;
            }

            let checked = match trusted.may_sign() {
                false => Err(Error::UnknownIssuer),
                true if !trusted.allows_path_len(path_len) => Err(Error::PathLenConstraintViolated),
                true => trusted.check_time(now).and_then(|()| purpose.check(&trusted)),
            };
            match checked.and_then(|()| constraints::check(&chain, &trusted)) {
                Ok(()) => return Ok(()),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Verifies the TLS 1.2 handshake signature, which proves that the peer holds its certificate's
    /// key.
    pub(crate) fn check_tls12_signature(
        &self,
        message: &[u8],
        leaf_der: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        // A TLS 1.2 client signs the raw handshake messages, so restore any hidden SNI.
        verify_tls12_signature(
            &lenient_sni::restore(message),
            &normalized(leaf_der)?,
            signature,
            &self.algorithms,
        )
    }

    /// Verifies the TLS 1.3 handshake signature, which proves that the peer holds its certificate's
    /// key.
    pub(crate) fn check_tls13_signature(
        &self,
        message: &[u8],
        leaf_der: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, &normalized(leaf_der)?, signature, &self.algorithms)
    }

    /// Returns the supported signature schemes.
    pub(crate) fn schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl fmt::Debug for TrustStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TrustStore").field("certificates", &self.certificates.len()).finish()
    }
}

/// Returns a leaf certificate in the form that webpki accepts.
fn normalized(leaf_der: &CertificateDer<'_>) -> Result<CertificateDer<'static>, CertificateError> {
    Presented::read(leaf_der, true).map(|it| it.normalized).ok_or(CertificateError::BadEncoding)
}

/// A certificate that the peer sent, and its re-encoded form for webpki.
struct Presented<'a> {
    original: Certificate<'a>,
    normalized: CertificateDer<'static>,
}

impl<'a> Presented<'a> {
    fn read(der: &'a [u8], is_leaf: bool) -> Option<Self> {
        let original = Certificate::read(der)?;
        Some(Self { normalized: original.normalize(is_leaf)?.into(), original })
    }

    fn normalized_signed(&self) -> Option<&[u8]> {
        Certificate::read(&self.normalized).map(|it| it.signed)
    }
}

/// Wraps a signature algorithm so that, when webpki verifies a re-encoded certificate, the
/// signature is checked against the original bytes.
struct AsSigned<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    presented: &'a [&'a Presented<'a>],
}

impl fmt::Debug for AsSigned<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.algorithm.fmt(f)
    }
}

impl SignatureVerificationAlgorithm for AsSigned<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let found = self.presented.iter().find(|it| it.normalized_signed() == Some(message));
        let signed = found.ok_or(InvalidSignature)?.original.signed;
        self.algorithm.verify_signature(public_key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

/// Extended key usage OIDs: 2.5.29.37.0, 1.3.6.1.5.5.7.3.1 and 1.3.6.1.5.5.7.3.2.
const ANY_PURPOSE: &[u8] = &[0x55, 0x1d, 0x25, 0x00];
const SERVER: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x01];
const CLIENT: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x02];

impl Purpose {
    /// Returns the extended key usage OIDs that satisfy this purpose.
    fn accepted(self) -> [&'static [u8]; 2] {
        match self {
            Self::Server => [SERVER, ANY_PURPOSE],
            Self::Client => [CLIENT, ANY_PURPOSE],
        }
    }

    fn check(self, certificate: &Certificate<'_>) -> Result<(), Error> {
        if certificate.allows_usage(&self.accepted()) { Ok(()) } else { Err(self.not_found()) }
    }

    fn not_found(self) -> Error {
        let required = match self {
            Self::Server => KeyUsage::server_auth(),
            Self::Client => KeyUsage::client_auth(),
        };
        let present = Vec::new();
        Error::RequiredEkuNotFoundContext(RequiredEkuNotFoundContext { required, present })
    }
}

impl ExtendedKeyUsageValidator for Purpose {
    fn validate(&self, listed: KeyPurposeIdIter<'_, '_>) -> Result<(), Error> {
        let accepted = self.accepted().map(KeyPurposeId::new);
        let mut is_limited = false;
        for purpose in listed {
            is_limited = true;
            if accepted.contains(&purpose?) {
                return Ok(());
            }
        }
        if is_limited { Err(self.not_found()) } else { Ok(()) }
    }
}
