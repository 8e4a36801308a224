//! TLS for listeners and outgoing connections: certificate reloading, peer verification, and
//! handshakes with bounded cost.
//!
//! In reading order:
//!
//! - [`TlsOptions`]: the TLS configuration.
//! - [`Acceptor`] and [`Connector`]: the server and client sides of the handshake.
//! - [`MaybeTlsStream`]: a connection with or without TLS.
//! - [`self_signed()`]: automatically generated certificates.
//!
//! Invariants:
//! - A client whose certificate cannot be verified is rejected.
//! - After the initial load, a missing or corrupt certificate, key or CA file causes no outage: the
//!   previously loaded ones stay in use.
//!
//! Where to look:
//! - `trust` and `verifier` apply Go's rules to a chain, `certificate` parses one, and `provider`
//!   selects the cryptography.

mod acceptor;
mod certificate;
mod certificate_rules;
mod config;
mod connector;
mod constraints;
mod der;
mod files;
#[doc(hidden)]
pub mod fuzzing;
mod handshake_limit;
mod lenient_sni;
mod names;
mod policies;
mod provider;
mod reason;
mod reload;
mod revocations;
mod self_signed;
mod settings;
mod stream;
mod subject;
#[cfg(test)]
mod tests;
mod trust;
mod verifier;

pub use acceptor::{Acceptor, RejectedConnection};
pub use certificate::{Certificate, ValidityPeriod, key_of_certificate};
pub use connector::Connector;
pub use files::InMemoryPem;
pub use names::SubjectAltNames;
pub use reason::{TlsRejection, reason, tls_reason};
pub use self_signed::{CertKeyPaths, SELF_SIGNED_FILE, self_signed};
pub use settings::{AlpnProtocols, CipherSuites, EnabledTlsVersions, TlsOptions};
pub use stream::{MaybeTlsStream, PeerCertificate};
pub use subject::{
    common_name_of_file, expiry_of_file, unsupported_keys_of_file, validity_of_file,
};
