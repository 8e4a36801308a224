//! Which servers are the ones that they are taken for: whose certificate an authority signed for
//! their host, or everybody where certificates sign themselves.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

use crate::certificate::{ALTERNATIVE_NAMES, Certificate};
use crate::clients::{Rules, is_valid_for};
use crate::files::{malformed, trusted_certificates};
use crate::names::Names;
use crate::odd_sni;
use crate::reason::{bad_certificate, certificate_reason};
use crate::settings::Settings;
use crate::subject::common_name;
use crate::trust::{Purpose, Trusted};

/// Checks certificates of servers.
#[derive(Debug)]
struct Servers {
    trusted: Trusted,
    rules: Rules,
}

/// Takes every certificate.
#[derive(Debug)]
struct Anybody(Vec<SignatureScheme>);

/// Returns what checks the certificates of servers.
pub(crate) fn verifier(
    settings: &Settings,
    provider: &CryptoProvider,
) -> Result<Arc<dyn ServerCertVerifier>, String> {
    if settings.trusts_all {
        let schemes = provider.signature_verification_algorithms.supported_schemes();
        return Ok(Arc::new(Anybody(schemes)));
    }
    let (source, trusted) = match settings.trusted_ca_file.as_str() {
        "" => ("the system's store", rustls_native_certs::load_native_certs().certs),
        path => (path, trusted_certificates(path)?),
    };
    let trusted = Trusted::new(source, trusted, provider);
    Ok(Arc::new(Servers { trusted, rules: Rules::new(settings)? }))
}

impl Servers {
    fn check(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        self.trusted.check(end_entity, intermediates, now, Purpose::Server)?;
        let host = odd_sni::host_of(server);
        if !is_valid_for(end_entity, &host) {
            let reason = mismatch(end_entity, &host);
            return Err(bad_certificate(format!("tls: failed to verify certificate: {reason}")));
        }
        self.rules.check(end_entity, intermediates)
    }
}

/// Says for whom a certificate is valid instead of this host.
fn mismatch(shown: &CertificateDer<'_>, host: &str) -> String {
    let Some(certificate) = Certificate::read(shown) else { return malformed() };
    let common_name = common_name(certificate.subject).unwrap_or_default();
    // Old tools write the host there, where nobody looks any more.
    if certificate.extension(ALTERNATIVE_NAMES).is_none() && common_name.eq_ignore_ascii_case(host)
    {
        return "x509: certificate relies on legacy Common Name field, use SANs instead".to_owned();
    }
    Names::of(&certificate).mismatch(host)
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let checked = self.check(end_entity, intermediates, server_name, now);
        // Whatever the reason is, a server reads `bad certificate`, as from Go.
        checked.map_err(|error| bad_certificate(certificate_reason(&error)))?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trusted.check_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trusted.check_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trusted.schemes()
    }
}

/// Who may be anybody proves nothing by a signature either.
impl ServerCertVerifier for Anybody {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}
