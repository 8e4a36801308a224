//! The subject, names and usages of each kind of certificate. See `pki` for the reasons.

use std::net::{Ipv4Addr, Ipv6Addr};

use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose,
    SanType,
};

use super::host::Host;

/// The purpose and the owner of a certificate.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Profile<'a> {
    /// A member's client port.
    Server { name: &'a str, hosts: &'a [Host] },
    /// A member's connections to and from its peers.
    Peer { name: &'a str, hosts: &'a [Host] },
    /// A client. With `user`, the certificate authenticates as that user without a password.
    Client { name: &'a str, user: Option<&'a str> },
}

impl Profile<'_> {
    /// Returns the name of the certificate and key files, without the extension.
    pub(super) fn file_stem(self) -> &'static str {
        match self {
            Self::Server { .. } => "server",
            Self::Peer { .. } => "peer",
            Self::Client { .. } => "client",
        }
    }

    pub(super) fn params(self) -> Result<CertificateParams, rcgen::Error> {
        let (Self::Server { name, .. } | Self::Peer { name, .. } | Self::Client { name, .. }) =
            self;

        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let organization = format!("etcd {}", self.file_stem());
        params.distinguished_name.push(DnType::OrganizationName, organization);
        params.distinguished_name.push(DnType::OrganizationalUnitName, name);

        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];

        let (hosts, adds_loopback) = match self {
            // Loopback names let a client connect through a tunnel or a forwarded port.
            Self::Server { hosts, .. } => (hosts, true),
            // A peer checks the source address of a connection against these names, and a
            // connection from 127.0.0.2 to 127.0.0.3 has the source 127.0.0.1.
            Self::Peer { hosts, .. } => (hosts, hosts.iter().any(Host::is_loopback)),
            Self::Client { user, .. } => {
                if let Some(user) = user {
                    params.distinguished_name.push(DnType::CommonName, user);
                }
                return Ok(params);
            }
        };

        params.extended_key_usages.insert(0, ExtendedKeyUsagePurpose::ServerAuth);
        params.subject_alt_names = alt_names(hosts, adds_loopback)?;
        Ok(params)
    }
}

/// Returns the subject alternative names for `hosts`, without duplicates.
fn alt_names(hosts: &[Host], adds_loopback: bool) -> Result<Vec<SanType>, rcgen::Error> {
    let loopback = [
        Host::Name("localhost".to_owned()),
        Host::Address(Ipv4Addr::LOCALHOST.into()),
        Host::Address(Ipv6Addr::LOCALHOST.into()),
    ];

    let mut names = Vec::new();
    for host in hosts.iter().chain(loopback.iter().filter(|_| adds_loopback)) {
        let name = match host {
            Host::Address(address) => SanType::IpAddress(*address),
            Host::Name(name) => SanType::DnsName(name.as_str().try_into()?),
        };
        if !names.contains(&name) {
            names.push(name);
        }
    }
    Ok(names)
}
