//! A minimal HTTP/2 client for gRPC that performs no I/O. The caller handles sockets, time and TLS.

pub mod connection;
pub mod headers;
mod streams;
