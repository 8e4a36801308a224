//! Matches a certificate's subject alternative names (SANs) against host names and IP addresses.
//!
//! The SAN extension is a DER sequence of names, each tagged with its type.
//!
//! etcd authenticates a connecting member by checking its source address against these names. A
//! certificate without SANs passes that check.

use std::net::IpAddr;

use quoin_gocompat::quote;

use crate::certificate::Certificate;
use quoin_socket::resolver::{look_up_host, look_up_names};

/// DER tags of DNS name and IP address SANs.
const HOST: u8 = 0x82;
const ADDRESS: u8 = 0x87;

/// The DNS names and IP addresses for which a certificate is valid.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubjectAltNames {
    /// DNS names, which may start with `*.`.
    pub hosts: Vec<String>,
    /// IP addresses.
    pub addresses: Vec<IpAddr>,
}

impl SubjectAltNames {
    /// Extracts a certificate's SANs. The result is empty if it has none.
    pub(crate) fn of(certificate: &Certificate<'_>) -> Self {
        let mut names = Self::default();
        for name in certificate.alternative_names() {
            match name.kind {
                HOST => names.hosts.extend(String::from_utf8(name.content.to_vec())),
                ADDRESS => names.addresses.extend(address(name.content)),
                _ => {}
            }
        }
        names
    }

    /// Returns whether these names cover a host name or IP address, by the rules of Go's
    /// `VerifyHostname`.
    pub(crate) fn cover(&self, host: &str) -> bool {
        // Ignore any IPv6 zone, which selects a route and is not part of the address.
        let address = host.trim_matches(['[', ']']).split('%').next().unwrap_or(host);
        if let Ok(address) = address.parse::<IpAddr>() {
            return self.addresses.iter().any(|it| it.to_canonical() == address.to_canonical());
        }
        let host = host.strip_suffix('.').unwrap_or(host);
        let parent = host.split_once('.').filter(|(first, _)| !first.is_empty()).map(|it| it.1);
        self.hosts.iter().any(|pattern| match pattern.strip_prefix("*.") {
            Some(domain) => parent.is_some_and(|parent| parent.eq_ignore_ascii_case(domain)),
            None => !host.is_empty() && pattern.eq_ignore_ascii_case(host),
        })
    }

    /// Checks that the source address `remote` of a connecting member matches its certificate:
    /// directly as an IP SAN, or through a reverse or forward DNS lookup.
    ///
    /// # Errors
    /// Returns Go's error message if no name matches.
    pub(crate) async fn check(&self, remote: IpAddr) -> Result<(), String> {
        let is_unnamed = self.hosts.is_empty() && self.addresses.is_empty();
        if is_unnamed || self.addresses.contains(&remote) {
            return Ok(());
        }
        if self.hosts.is_empty() {
            return Err(self.mismatch(&remote.to_string()));
        }

        let is_valid = |found: &String| self.hosts.iter().any(|host| is_same_host(host, found));
        let mut failure = match look_up_names(remote).await {
            Ok(names) if names.iter().any(is_valid) => return Ok(()),
            Ok(_) => None,
            Err(error) => Some(error),
        };

        for host in self.hosts.iter().filter(|host| !host.starts_with("*.")) {
            match look_up_host(host, 0).await {
                Ok(found) if found.iter().any(|it| it.ip().to_canonical() == remote) => {
                    return Ok(());
                }
                Ok(_) => {}
                Err(error) => failure = Some(error),
            }
        }

        let hosts: Vec<String> = self.hosts.iter().map(|host| quote(host).to_string()).collect();
        let failure = failure.map(|error| format!(" ({error})")).unwrap_or_default();
        let remote = quote(remote.to_string());
        let hosts = hosts.join(" ");
        Err(format!("tls: {remote} does not match any of DNSNames [{hosts}]{failure}"))
    }

    /// Returns Go's error message for a certificate that is not valid for `host`.
    pub(crate) fn mismatch(&self, host: &str) -> String {
        let is_address = host.parse::<IpAddr>().is_ok();
        let valid = if is_address { texts(&self.addresses) } else { self.hosts.clone() };
        match valid.as_slice() {
            [] if is_address => format!(
                "x509: cannot validate certificate for {host} because it doesn't contain any IP \
                 SANs"
            ),
            [] => {
                format!("x509: certificate is not valid for any names, but wanted to match {host}")
            }
            valid => format!("x509: certificate is valid for {}, not {host}", valid.join(", ")),
        }
    }
}

/// Formats each address as a string.
pub(crate) fn texts(addresses: &[IpAddr]) -> Vec<String> {
    addresses.iter().map(IpAddr::to_string).collect()
}

/// Returns whether the resolved name `found` matches the SAN `valid`. As in etcd, a wildcard here
/// matches any number of labels.
fn is_same_host(valid: &str, found: &str) -> bool {
    let found = found.trim_end_matches('.').to_ascii_lowercase();
    let valid = valid.to_ascii_lowercase();
    valid
        .strip_prefix('*')
        .map_or(found == valid, |ending| ending.starts_with('.') && found.ends_with(ending))
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from).ok();
    four.or_else(|| <[u8; 16]>::try_from(bytes).map(IpAddr::from).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_covers_exactly_one_label() {
        let hosts = vec!["*.etcd".to_owned(), "Node.1".to_owned(), "10.0.0.2".to_owned()];
        let names = SubjectAltNames { hosts, addresses: vec![[10, 0, 0, 1].into()] };
        for host in ["etcd-0.etcd", "A.ETCD.", "node.1", "10.0.0.1", "[::ffff:10.0.0.1]"] {
            assert!(names.cover(host), "{host}");
        }
        for host in ["etcd", ".etcd", "a.b.etcd", "a.etcd.test", "10.0.0.2", ""] {
            assert!(!names.cover(host), "{host}");
        }
    }

    #[test]
    fn reverse_lookup_names_match_as_in_etcd() {
        for (valid, found, expected) in [
            ("m1.example.com", "m1.example.com.", true),
            ("m1.example.com", "M1.example.com", true),
            ("m1.example.com", "m2.example.com", false),
            ("*.example.com", "m1.example.com", true),
            ("*.example.com", "a.m1.example.com", true),
            ("*.example.com", "example.com", false),
            ("*.example.com", "badexample.com", false),
            ("*", "m1", false),
        ] {
            assert_eq!(is_same_host(valid, found), expected, "{valid} {found}");
        }
    }
}
