//! Client libraries and applications, unmodified.

mod alerts;
mod clients;
mod kubernetes;
mod kubernetes_values;
mod monitoring;
pub(crate) mod patroni;
mod rust_library;
mod vault;
mod vitess;
