//! The certificate authorities (CAs) and certificates that `cluster init` and `tls` write.
//!
//! | certificate | signed by | usages | common name |
//! |---|---|---|---|
//! | `server.crt` | `ca.crt` | server, client | none |
//! | `peer.crt` | `peer-ca.crt` | server, client | none |
//! | `client.crt` | `ca.crt` | client | none, or a user |
//!
//! Invariants:
//! - A client cannot act as a peer, because the peer port trusts a separate CA. An allowed common
//!   name would not do: etcd 3.4 ignores that key in a configuration file.
//! - A member's certificates have no common name, because the client port takes it for a user. The
//!   member's name is the organizational unit.
//!
//! The server certificate has the client usage because etcd's JSON gateway presents it to its own
//! gRPC port.

mod authority;
mod certificate;
mod host;
mod profile;
#[cfg(test)]
mod tests;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

pub(crate) use authority::{Authority, AuthorityKind, Lifetime};
pub(crate) use certificate::{CertificateFile, ParsedCertificate};
pub(crate) use host::{Host, check_name};
pub(crate) use profile::Profile;

/// The line width of PEM text.
const PEM_COLUMNS: usize = 64;

/// Returns `N` bytes from the system's secure random number generator.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], String> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| "failed to get random bytes")?;
    Ok(bytes)
}

/// Returns `N` random bytes in hexadecimal, which needs no quoting in a shell or a URL.
pub(crate) fn random_hex<const N: usize>() -> Result<String, String> {
    Ok(random::<N>()?.iter().map(|byte| format!("{byte:02x}")).collect())
}

fn pem(label: &str, der: &[u8]) -> String {
    let encoded = BASE64_STANDARD.encode(der);
    let lines: Vec<_> =
        encoded.as_bytes().chunks(PEM_COLUMNS).map(String::from_utf8_lossy).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}
