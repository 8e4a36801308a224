//! The reason why a client has no connection to an endpoint.

use std::{fmt, io};

use quoin_tls::{TlsRejection, reason};

/// A failed or lost connection. This type is internal, and serves quoin's own tools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectFailure {
    /// How far the connection got.
    pub stage: ConnectStage,
    /// The cause, in Go's words.
    pub reason: String,
    /// Set if either side rejected the TLS handshake.
    pub rejection: Option<TlsRejection>,
}

/// The step at which a connection failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectStage {
    /// Nothing accepted the connection.
    Dial,
    /// The server accepted it, but did not complete the handshakes in time.
    Stalled,
    /// The TLS handshake failed.
    Tls,
    /// The server does not speak HTTP/2. With TLS 1.3, a client also learns here that its
    /// certificate was rejected.
    Preface,
    /// The connection worked, and has closed.
    Lost,
}

impl ConnectFailure {
    pub(crate) fn new(stage: ConnectStage, reason: impl fmt::Display) -> Self {
        Self { stage, reason: reason.to_string(), rejection: None }
    }

    pub(crate) fn of_io(stage: ConnectStage, error: &io::Error) -> Self {
        Self { stage, reason: reason(error), rejection: TlsRejection::of(error) }
    }

    /// Formats the failure as grpc-go does, because users and tests search for that text.
    pub(crate) fn grpc_text(&self) -> String {
        let prefix = match self.stage {
            ConnectStage::Dial | ConnectStage::Stalled => "transport: Error while dialing: ",
            ConnectStage::Tls | ConnectStage::Lost => "transport: ",
            ConnectStage::Preface => "",
        };
        format!("latest balancer error: connection error: desc = \"{prefix}{self}\"")
    }
}

impl fmt::Display for ConnectFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = match self.stage {
            ConnectStage::Dial | ConnectStage::Stalled | ConnectStage::Lost => "",
            ConnectStage::Tls => "authentication handshake failed: ",
            ConnectStage::Preface => "error reading server preface: ",
        };
        write!(f, "{prefix}{}", self.reason)
    }
}
