//! A load generator for etcd and quoin, and benchmarks that compare two servers.
//!
//! The generator must be cheaper than the server, or it would measure itself. It therefore speaks
//! HTTP/2 at the frame level (HTTP/1.1 for the v2 API) on one thread, without allocating, at about
//! one microsecond per request. Responses are counted by status and not checked for correctness.
//!
//! The load is closed-loop: a stream sends its next request when the previous response arrives.
//! Latencies are thus subject to coordinated omission. Use them for comparison, not as absolute
//! figures. The scenarios that take a request rate, such as [`kubernetes`], are open-loop.
//!
//! Reading order:
//! - [`http2`] and [`http1`]: I/O-free protocol state machines.
//! - [`workload`]: request templates and key distributions.
//! - [`load`]: sockets and the event loop, with TLS and authentication in [`access`].
//! - [`report`]: the results of a load run.
//! - [`call`] and [`process`]: one-off RPCs and process statistics.
//! - [`compare`], [`expire`], [`watch`] and [`v2_wait`]: benchmarks of two servers, mass lease
//!   expiry, watchers under load, and the cost of v2 watchers.
//! - [`kubernetes`], [`catch_up`] and [`replicas`]: the load of a Kubernetes cluster, writers while
//!   watchers catch up, and the cost of read replicas. They report through [`figures`].
//! - [`idle`]: the cost of members with little or no load.
//! - [`maintenance`]: compactions, snapshot saves and lists on a large store.
//! - [`slow_disk`]: the latency at each member while one member's disk is slow.
//! - [`suite`]: every feature through each interface, next to etcd.
//! - [`kubernetes::apiserver`]: the store under a real API server.
//! - [`kubernetes::soak`]: resource leaks in a long run.

pub mod access;
mod bulk;
pub mod call;
pub mod catch_up;
mod channel;
pub mod compare;
mod connection;
pub mod expire;
pub mod figures;
mod footprint;
pub mod http1;
pub mod http2;
pub mod idle;
pub mod kubernetes;
pub mod load;
pub mod maintenance;
mod probe;
pub mod process;
pub mod replicas;
pub mod report;
mod rest;
pub mod slow_disk;
pub mod suite;
mod threads;
pub mod v2_wait;
pub mod watch;
pub mod workload;

use std::fmt;
use std::io;
use std::thread::ScopedJoinHandle;

/// An error that prevents a measurement.
#[derive(Debug)]
pub enum Error {
    /// An I/O operation failed.
    Io {
        /// The operation, path or address that failed.
        context: String,
        /// The underlying error.
        cause: io::Error,
    },
    /// A server misbehaved in a way that invalidates the measurement.
    Server(String),
    /// The options are invalid.
    Usage(String),
}

impl Error {
    fn io(context: impl Into<String>, cause: io::Error) -> Self {
        Self::Io { context: context.into(), cause }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io { context, cause } => write!(f, "{context}: {cause}"),
            Self::Server(reason) | Self::Usage(reason) => f.write_str(reason),
        }
    }
}

impl std::error::Error for Error {}

/// Waits for a client thread.
fn join<T>(thread: ScopedJoinHandle<'_, Result<T, Error>>) -> Result<T, Error> {
    thread.join().map_err(|_| Error::Server("a client thread panicked".to_owned()))?
}
