//! TLS, authentication, authorization and the audit log.

mod advisories;
mod audit;
mod auth;
pub(crate) mod client_tls;
mod defaults;
mod erasure;
mod guards;
mod initial_root;
mod peer_tls;
mod permissions;
mod tls_refusals;
mod trust;
