//! The client port of a member: network threads, HTTP/1 and HTTP/2 connections, and HTTP endpoints.
//!
//! - [`serve`] accepts connections and routes each request to gRPC, the v2 API or an endpoint.
//! - `gateway` translates JSON requests into RPCs, and [`http`] serves `/health`, `/version` and
//!   the other plain endpoints.
//! - [`exporter`] renders `/metrics`.
//! - [`tls`] builds the listeners' TLS settings from the configuration.
//!
//! Where to look:
//! - `serve::gate` delays requests until the member is ready, and `serve::traced`
//!   records spans.

pub mod clock;
pub mod db_status;
pub mod exporter;
mod gateway;
pub mod http;
pub mod serve;
pub mod tls;
