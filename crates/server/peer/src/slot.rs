//! Holds a transport for an [`Inbound`](crate::Inbound) that must exist before it.
//!
//! The slot is used for every message, so it belongs in a crate that the `release` profile
//! optimizes.

use std::sync::{Arc, Mutex};

use quoin_api::raftpb::Message;

use crate::locked;
use crate::transport::Transport;

/// The state of the connection to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// The member is unknown or unreachable.
    Down,
    /// The member is reachable.
    Basic,
    /// The member is reachable and accepts quoin's extension messages.
    Extended,
}

/// A transport that can be attached and detached.
#[derive(Default)]
pub struct TransportSlot(Mutex<Option<Arc<Transport>>>);

impl TransportSlot {
    /// Replaces the transport and returns the previous one.
    pub fn replace(&self, transport: Option<Arc<Transport>>) -> Option<Arc<Transport>> {
        std::mem::replace(&mut locked(&self.0), transport)
    }

    /// Returns the transport, if one is attached.
    pub fn get(&self) -> Option<Arc<Transport>> {
        locked(&self.0).clone()
    }

    /// Calls [`Transport::send`], or drops the messages if no transport is attached.
    pub fn send(&self, messages: Vec<Message>) {
        if let Some(transport) = self.get() {
            transport.send(messages);
        }
    }

    /// Returns the state of the connection to member `id`.
    pub fn link_state(&self, id: u64) -> LinkState {
        match self.get().filter(|transport| transport.is_open(id)) {
            Some(transport) if transport.has_extensions(id) => LinkState::Extended,
            Some(_) => LinkState::Basic,
            None => LinkState::Down,
        }
    }
}
