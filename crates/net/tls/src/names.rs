//! The host names and addresses for which a certificate is valid, and whether the other side has
//! one of them.
//!
//! | bytes | content |
//! |---|---|
//! | alternative names, an extension | a sequence of names, each with a mark for its kind |
//!
//! The address is etcd's proof that a member is where its certificate says. A certificate without
//! names proves nothing, and passes.

use std::net::IpAddr;

use quoin_gocompat::quote;

use crate::certificate::Certificate;

/// Marks of names: of a host, of an address.
const HOST: u8 = 0x82;
const ADDRESS: u8 = 0x87;

/// What a certificate is valid for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// Host names, which may begin with `*.`.
    pub hosts: Vec<String>,
    /// Addresses.
    pub addresses: Vec<IpAddr>,
}

impl Names {
    /// Reads the names of a certificate; none if it has none.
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

    /// Whether these names cover a host name or address, by the rules of Go's `VerifyHostname`.
    pub(crate) fn cover(&self, host: &str) -> bool {
        // A zone belongs to the route, not to the address.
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

    /// Checks that a member which connects from `remote` is one of those in its certificate: by its
    /// address, or by a host name that the system finds for one or the other.
    ///
    /// # Errors
    /// Returns Go's text.
    pub(crate) async fn check(&self, remote: IpAddr) -> Result<(), String> {
        let is_unnamed = self.hosts.is_empty() && self.addresses.is_empty();
        if is_unnamed || self.addresses.contains(&remote) {
            return Ok(());
        }
        if self.hosts.is_empty() {
            return Err(self.mismatch(&remote.to_string()));
        }
        let mut failure = match name_of(remote).await {
            Ok(found) if self.hosts.iter().any(|host| is_same_host(host, &found)) => return Ok(()),
            Ok(_) => None,
            Err(error) => Some(error),
        };
        for host in self.hosts.iter().filter(|host| !host.starts_with("*.")) {
            match tokio::net::lookup_host((host.as_str(), 0)).await {
                Ok(mut found) => {
                    if found.any(|found| found.ip().to_canonical() == remote) {
                        return Ok(());
                    }
                }
                Err(error) => failure = Some(error.to_string()),
            }
        }
        let hosts: Vec<String> = self.hosts.iter().map(|host| quote(host).to_string()).collect();
        let failure = failure.map(|error| format!(" ({error})")).unwrap_or_default();
        let (remote, hosts) = (quote(remote.to_string()), hosts.join(" "));
        Err(format!("tls: {remote} does not match any of DNSNames [{hosts}]{failure}"))
    }

    /// Returns Go's text for a certificate that is not valid for this host.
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

/// Returns addresses as texts.
pub(crate) fn texts(addresses: &[IpAddr]) -> Vec<String> {
    addresses.iter().map(IpAddr::to_string).collect()
}

/// Returns the host name that the system knows for an address.
async fn name_of(address: IpAddr) -> Result<String, String> {
    let look = move || dns_lookup::lookup_addr(&address);
    let found = tokio::task::spawn_blocking(look).await.map_err(|error| error.to_string())?;
    found.map_err(|error| format!("lookup {address}: {error}"))
}

/// A wildcard stands for any number of labels here, as in etcd.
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
    fn a_wildcard_covers_exactly_one_label() {
        let hosts = vec!["*.etcd".to_owned(), "Node.1".to_owned(), "10.0.0.2".to_owned()];
        let names = Names { hosts, addresses: vec![[10, 0, 0, 1].into()] };
        for host in ["etcd-0.etcd", "A.ETCD.", "node.1", "10.0.0.1", "[::ffff:10.0.0.1]"] {
            assert!(names.cover(host), "{host}");
        }
        for host in ["etcd", ".etcd", "a.b.etcd", "a.etcd.test", "10.0.0.2", ""] {
            assert!(!names.cover(host), "{host}");
        }
    }

    #[test]
    fn hosts_are_compared_as_etcd_does() {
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
