//! The HTTP endpoints of a member, and the settings of its listeners.
//!
//! - [`http`] serves `/health`, `/version` and the other plain endpoints.
//! - [`gateway`] translates JSON requests into RPCs.
//! - [`exporter`] renders `/metrics`.
//! - [`tls`] builds the listeners' TLS settings from the configuration.
//!
//! See `quoin-frontend` for the connections that carry these requests.

pub mod clock;
pub mod db_status;
pub mod exporter;
pub mod gateway;
pub mod http;
pub mod tls;
