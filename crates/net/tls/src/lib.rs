//! TLS of listeners and of connections to other members: certificates in files that may change
//! meanwhile, who may connect, and handshakes that disturb nobody.
//!
//! In reading order: [`Settings`] (what the operator says), [`Acceptor`] (the handshake of a
//! listener), [`Connector`] (that of the side which connects), [`Stream`] (a connection with or
//! without TLS), [`Socket`] and [`BoundSocket`] (what is below it), [`self_signed()`] (a
//! certificate for those who have none).
//!
//! Invariants:
//! - A client whose certificate cannot be checked is refused.
//! - Once the files were read, one that is missing or damaged stops nothing: the certificate, its
//!   key and the authorities that were read before stay in use.
//!
//! Not here: flags, what is said on a connection, who is a member.

mod acceptor;
mod certificate;
mod clients;
mod config;
mod connector;
mod constraints;
mod der;
mod dial;
mod files;
#[doc(hidden)]
pub mod fuzzing;
mod listener;
mod names;
mod odd_sni;
mod places;
mod policies;
mod proxy;
mod reason;
mod reloaded;
mod revocations;
mod self_signed;
mod servers;
mod settings;
mod socket;
mod stream;
mod subject;
#[cfg(test)]
mod tests;
mod trust;

pub use acceptor::{Acceptor, Rejected};
pub use certificate::{Validity, key_of_certificate};
pub use connector::Connector;
pub use dial::{DialError, dial};
pub use listener::{BoundSocket, SocketFile, SocketListener};
pub use names::Names;
pub use proxy::{Route, is_forwarded, prepare_request};
pub use reason::{reason, tls_reason};
pub use self_signed::{Pair, self_signed};
pub use settings::{CipherSuites, Protocols, Settings, Versions};
pub use socket::{DetachedSocket, Socket};
pub use stream::{PeerCertificate, Stream};
pub use subject::{common_name_of_file, validity_of_file};
