//! The fields of a certificate as text that is safe to print.

use std::net::IpAddr;

use quoin_gocompat::one_line;

use super::Certificate;
use crate::der::{DerValue, values};
use crate::subject::common_name;

/// The tags of the alternative names that identify a host.
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;

/// The OIDs of `anyExtendedKeyUsage`, `serverAuth` and `clientAuth`.
const ANY_USAGE: &[u8] = b"\x55\x1d\x25\x00";
const ROLES: [(&str, &[u8]); 2] = [
    ("server", b"\x2b\x06\x01\x05\x05\x07\x03\x01"),
    ("client", b"\x2b\x06\x01\x05\x05\x07\x03\x02"),
];

impl Certificate<'_> {
    /// Formats the subject, such as `O=etcd peer, OU=m1`.
    pub fn subject_text(&self) -> String {
        name_text(self.subject)
    }

    /// Formats the issuer like the subject.
    pub fn issuer_text(&self) -> String {
        name_text(self.issuer)
    }

    /// Returns the common name, which a member takes for the user.
    pub fn common_name(&self) -> Option<String> {
        common_name(self.subject).map(|name| one_line(name.as_bytes()))
    }

    /// Returns the DNS names and IP addresses for which the certificate is valid.
    pub fn hosts(&self) -> Vec<String> {
        let host = |name: DerValue<'_>| match name.kind {
            DNS_NAME => Some(one_line(name.content)),
            IP_ADDRESS => (<[u8; 4]>::try_from(name.content).map(IpAddr::from))
                .or_else(|_| <[u8; 16]>::try_from(name.content).map(IpAddr::from))
                .map(|address| address.to_string())
                .ok(),
            _ => None,
        };
        self.alternative_names().filter_map(host).collect()
    }

    /// Returns the TLS roles that the certificate allows: `CA`, or `server` and `client`.
    pub fn usages(&self) -> Vec<&'static str> {
        if self.is_ca() {
            return vec!["CA"];
        }
        let allowed = ROLES.into_iter().filter(|(_, oid)| self.allows_usage(&[oid, ANY_USAGE]));
        allowed.map(|(role, _)| role).collect()
    }
}

fn name_text(name: &[u8]) -> String {
    let attributes = values(name).flat_map(|set| values(set.content));
    let texts = attributes.filter_map(|attribute| {
        let mut parts = values(attribute.content);
        let label = label(parts.next()?.content);
        Some(format!("{label}={}", one_line(parts.next()?.content)))
    });
    texts.collect::<Vec<_>>().join(", ")
}

fn label(oid: &[u8]) -> String {
    let short = match oid {
        [0x55, 4, 3] => "CN",
        [0x55, 4, 6] => "C",
        [0x55, 4, 7] => "L",
        [0x55, 4, 8] => "ST",
        [0x55, 4, 10] => "O",
        [0x55, 4, 11] => "OU",
        _ => return dotted(oid),
    };
    short.to_owned()
}

/// Formats an OID. Each number is in base 128, and the first one holds two arcs.
fn dotted(oid: &[u8]) -> String {
    let number = |digits: &[u8]| digits.iter().fold(0, |sum, it| sum << 7 | u64::from(it & 0x7f));
    let mut numbers = oid.split_inclusive(|digit| *digit < 0x80).map(number);
    let pair = numbers.next().unwrap_or(0);
    let first = (pair / 40).min(2);

    let arcs = [first, pair - 40 * first].into_iter().chain(numbers);
    arcs.map(|arc| arc.to_string()).collect::<Vec<_>>().join(".")
}
