//! TCP and Unix sockets without TLS: listening, name resolution and dialing.
//!
//! In reading order:
//!
//! - [`Socket`]: a connection of either kind.
//! - [`BoundSocket`] and [`SocketListener`]: a listen address, before and while it accepts.
//! - [`resolver`]: the addresses of names, and the names of addresses.
//! - [`dial()`]: an outgoing connection, directly or through the proxy of a [`ProxyMode`].

mod dial;
mod listener;
mod proxy;
pub mod resolver;
mod socket;

use std::pin::Pin;

pub use dial::{DialError, dial};
pub use listener::{BoundSocket, ListenAddress, SocketFile, SocketListener};
pub use proxy::{ProxyMode, is_forwarded, prepare_request};
pub use socket::{DetachedSocket, Socket};

/// The future of a large function on a cold path. An `async fn` is compiled in every crate that
/// polls it, whereas a boxed future is compiled once, in its own crate.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Returns the message that Go has for the error of a connection.
pub fn reason(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
        std::io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
        _ => quoin_gocompat::system_error(error),
    }
}
