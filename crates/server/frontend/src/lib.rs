//! The client port of a member: network threads, and HTTP/1 and HTTP/2 connections.
//!
//! [`serve`] accepts connections and routes each request to gRPC, the v2 API or `quoin-endpoints`.
//!
//! This crate is separate from `quoin-server` and `quoin-endpoints` so that release builds can
//! optimize the request path alone.

pub mod serve;
