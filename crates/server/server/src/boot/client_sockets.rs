//! The client sockets of a member that does not serve yet.
//!
//! They are bound early, so that a port in use fails the start. A member that waits for others
//! closes them, because a load balancer with a TCP check takes an open port for a member that
//! serves.

use std::io;
use std::sync::Arc;

use quoin_frontend::tls::{ClientListener, ListenerTraffic};
use quoin_gocompat::system_error;
use quoin_socket::ListenAddress;
use quoin_tls::Acceptor;

use super::error::BootError;

/// The client listeners, before they accept connections.
pub(super) struct ClientSockets {
    listening: Vec<ClientListener>,
    closed: Vec<ClosedListener>,
}

/// A [`ClientListener`] without its socket.
struct ClosedListener {
    address: ListenAddress,
    name: String,
    tls: Option<Arc<Acceptor>>,
    accepts_plaintext: bool,
    traffic: ListenerTraffic,
}

impl ClientSockets {
    pub(super) fn new(listening: Vec<ClientListener>) -> Self {
        Self { listening, closed: Vec::new() }
    }

    /// Returns the listeners that are not closed.
    pub(super) fn listening(&self) -> &[ClientListener] {
        &self.listening
    }

    /// Closes the sockets, so that connections are refused. Needs a tokio runtime.
    pub(super) fn close(&mut self) -> io::Result<()> {
        for ClientListener { socket, tls, accepts_plaintext, traffic } in self.listening.drain(..) {
            let name = socket.address();
            let address = socket.attach()?.close()?;
            self.closed.push(ClosedListener { address, name, tls, accepts_plaintext, traffic });
        }
        Ok(())
    }

    /// Returns all listeners, after binding the closed ones again.
    pub(super) fn into_listeners(mut self) -> Result<Vec<ClientListener>, BootError> {
        for ClosedListener { address, name, tls, accepts_plaintext, traffic } in self.closed {
            let socket = address.listen().map_err(|error| BootError::Listen {
                network: if matches!(address, ListenAddress::Unix { .. }) { "unix" } else { "tcp" },
                address: name,
                reason: system_error(&error).to_string(),
            })?;
            self.listening.push(ClientListener { socket, tls, accepts_plaintext, traffic });
        }
        Ok(self.listening)
    }
}
