//! An etcd-compatible server that runs inside a test or an application.
//!
//! ```
//! # fn main() -> Result<(), quoin_embed::Error> {
//! let server = quoin_embed::Builder::in_memory().start()?;
//! assert!(server.endpoint().starts_with("http://127.0.0.1:"));
//! // Connect any etcd client to `server.endpoint()`.
//! server.stop()
//! # }
//! ```
//!
//! A [`Builder`] selects the storage and takes the flags of `etcd`. The [`Server`] has its own
//! threads, so the application needs no async runtime, and one process can run many servers.
//!
//! The server leaves its host alone:
//! - It installs no allocator, signal handler, panic hook, logger or TLS provider, changes no
//!   resource limit, and ignores the `ETCD_*` variables and systemd's.
//! - It never exits or restarts the process. After a disk error or a panic it stops serving at
//!   once, and [`Server::stopped`] and [`Server::stop`] return the reason. With `panic = "abort"`,
//!   a panic still aborts.
//! - Stopping it releases its threads, sockets, files and memory.

mod builder;
mod error;
mod server;

pub use builder::Builder;
pub use error::Error;
pub use server::Server;

#[cfg(doctest)]
#[doc = include_str!("../../../../docs/guides/embedding.md")]
struct Guide;
