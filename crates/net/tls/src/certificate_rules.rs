//! The rules for a trusted certificate: it must have an allowed name, and not be revoked.

use std::sync::Arc;

use quoin_gocompat::quote;
use rustls::CertificateError;
use rustls::pki_types::CertificateDer;

use crate::certificate::Certificate;
use crate::names::SubjectAltNames;
use crate::reason::bad_name;
use crate::revocations::Revocations;
use crate::settings::TlsOptions;
use crate::subject::common_name;

/// The checks on a trusted certificate: allowed names and revocation.
#[derive(Debug)]
pub(crate) struct CertificateRules {
    allowed: AllowedNames,
    revocations: Option<Arc<Revocations>>,
}

/// The allowlist of certificate names.
#[derive(Clone, Debug)]
pub(crate) enum AllowedNames {
    All,
    CommonNames(Vec<String>),
    HostNames(Vec<String>),
}

impl CertificateRules {
    pub(crate) fn new(settings: &TlsOptions) -> Result<Self, String> {
        let revocations = Revocations::of(settings);
        Ok(Self { allowed: AllowedNames::parse(settings)?, revocations })
    }

    /// Checks an already trusted certificate against the name allowlist and the CRL.
    pub(crate) fn check(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), CertificateError> {
        let refuse = |reason| {
            let names =
                Certificate::read(end_entity).as_ref().map(SubjectAltNames::of).unwrap_or_default();
            bad_name(reason, &names)
        };
        if !self.allowed.admits(end_entity) {
            return Err(refuse("client certificate authentication failed".to_owned()));
        }
        let Some(revocations) = &self.revocations else { return Ok(()) };
        let mut presented = std::iter::once(end_entity).chain(intermediates);
        presented.try_for_each(|certificate| revocations.check(certificate)).map_err(refuse)
    }
}

impl AllowedNames {
    /// Builds the allowlist from `settings`. Fails if both common names and host names are set.
    pub(crate) fn parse(settings: &TlsOptions) -> Result<Self, String> {
        let (common, hosts) = (&settings.allowed_common_names, &settings.allowed_host_names);
        match (common.is_empty(), hosts.is_empty()) {
            (true, true) => Ok(Self::All),
            (false, true) => Ok(Self::CommonNames(common.clone())),
            (true, false) => Ok(Self::HostNames(hosts.clone())),
            (false, false) => Err(format!(
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns={}, hostnames={})",
                list(common),
                list(hosts)
            )),
        }
    }

    fn admits(&self, presented: &CertificateDer<'_>) -> bool {
        match self {
            Self::All => true,
            Self::CommonNames(names) => Certificate::read(presented)
                .and_then(|certificate| common_name(certificate.subject))
                .is_some_and(|common| names.iter().any(|name| name == common)),
            Self::HostNames(names) => names.iter().any(|name| is_valid_for(presented, name)),
        }
    }
}

/// Returns whether the certificate's alternative names cover `host`.
pub(crate) fn is_valid_for(presented: &CertificateDer<'_>, host: &str) -> bool {
    Certificate::read(presented)
        .is_some_and(|certificate| SubjectAltNames::of(&certificate).cover(host))
}

/// Formats a list of strings as Go's `%q` does.
fn list(names: &[String]) -> String {
    let names: Vec<String> = names.iter().map(|name| quote(name).to_string()).collect();
    format!("[{}]", names.join(" "))
}
