//! Classifies the failure of a query to one endpoint.

use std::fmt::Display;

use quoin_api::error::Error as EtcdError;
use quoin_client::{Code, ConnectFailure, ConnectStage, Error};
use quoin_diagnose::{ObservedMember, RejectedStep};

/// The reason why an endpoint gave no usable response.
#[derive(Debug)]
pub(in crate::command) enum QueryFailure {
    /// The member is not at this address.
    Absent(String),
    /// The server accepted the connection, but did not respond in time.
    Silent,
    Rejected(RejectedStep, String),
    /// A gRPC proxy has listed itself in place of the members.
    Proxy,
}

impl QueryFailure {
    /// Records this as the outcome of the query to `member`.
    pub(super) fn record(&self, member: &mut ObservedMember) {
        member.failure = self.to_string();
        member.takes_connections = !matches!(self, Self::Absent(_));
        member.rejected_step = match self {
            Self::Rejected(step, _) => Some(*step),
            Self::Absent(_) | Self::Silent | Self::Proxy => None,
        };
    }
}

impl Display for QueryFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Absent(reason) | Self::Rejected(_, reason) => reason,
            Self::Silent => "no response in time",
            Self::Proxy => {
                "it is a gRPC proxy, which hides the members; set --endpoints to a member"
            }
        })
    }
}

impl From<ConnectFailure> for QueryFailure {
    fn from(failure: ConnectFailure) -> Self {
        match failure.stage {
            ConnectStage::Dial | ConnectStage::Lost => Self::Absent(failure.to_string()),
            ConnectStage::Stalled => Self::Silent,
            ConnectStage::Tls | ConnectStage::Preface => {
                Self::Rejected(RejectedStep::Handshake, failure.to_string())
            }
        }
    }
}

impl From<Error> for QueryFailure {
    fn from(error: Error) -> Self {
        match error {
            Error::Deadline { unreachable: Some(_) } => {
                Self::Absent("the connection was lost".to_owned())
            }
            Error::Server(EtcdError::Timeout) => Self::Silent,
            _ if error.code() == Some(Code::DeadlineExceeded) => Self::Silent,
            // The transport reports a broken connection this way.
            Error::Status { code: Code::Unavailable, message } => Self::Absent(message),
            Error::Tls(reason) => Self::Rejected(RejectedStep::Handshake, reason),
            error => Self::Rejected(RejectedStep::Request, error.to_string()),
        }
    }
}
