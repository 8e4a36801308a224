//! Errors of the v2 client. The messages match etcd's v2 client, because scripts search for them.

use std::fmt;

/// An error from the v2 client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// All endpoints failed. Holds their errors in the order that they were tried.
    Cluster(Vec<Self>),
    /// The server rejected a keys request.
    Keys {
        /// The error code of the v2 API.
        code: i64,
        /// The description of the error code.
        message: String,
        /// The subject of the error, usually the key.
        cause: String,
        /// The store's current index.
        index: u64,
    },
    /// The server rejected a members, users or roles request with this message.
    Refused(String),
    /// The server returned an unexpected HTTP status.
    Status(u16),
    /// The request exceeded its deadline.
    Deadline,
    /// The endpoint did not send response headers within the header timeout.
    HeaderTimeout(String),
    /// The endpoint reported that it has no leader (HTTP 500 or 503).
    NoLeader(String),
    /// The endpoint returned another 5xx status. Holds the endpoint and the status text.
    Server(String, String),
    /// The connection could not be established or was lost. The message has the address and cause.
    Connection(String),
    /// The endpoint list is empty.
    NoEndpoints,
    /// The request exceeded the redirect limit.
    TooManyRedirects,
    /// The response body is not valid v2 API JSON.
    InvalidJson,
    /// The response body is empty.
    EmptyBody,
    /// Any other error, as a message.
    Text(String),
}

impl Error {
    /// Returns whether the servers were unreachable, as opposed to returning an error.
    pub fn is_connection(&self) -> bool {
        match self {
            Self::Cluster(errors) => errors.iter().all(Self::is_connection),
            Self::Deadline | Self::Connection(_) => true,
            Self::Keys { .. }
            | Self::Refused(_)
            | Self::Status(_)
            | Self::HeaderTimeout(_)
            | Self::NoLeader(_)
            | Self::Server(..)
            | Self::NoEndpoints
            | Self::TooManyRedirects
            | Self::InvalidJson
            | Self::EmptyBody
            | Self::Text(_) => false,
        }
    }

    /// Returns the error of each endpoint on its own line, or `None` if this is not a `Cluster`
    /// error.
    pub fn detail(&self) -> Option<String> {
        let Self::Cluster(errors) = self else {
            return None;
        };
        let line = |(index, error)| format!("error #{index}: {error}\n");
        Some(errors.iter().enumerate().map(line).collect())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster(errors) => {
                f.write_str("client: etcd cluster is unavailable or misconfigured")?;
                for (index, error) in errors.iter().enumerate() {
                    writeln!(f, "; error #{index}: {error}")?;
                }
                Ok(())
            }
            Self::Keys { code, message, cause, index } => {
                write!(f, "{code}: {message} ({cause}) [{index}]")
            }
            Self::Refused(text) | Self::Connection(text) | Self::Text(text) => f.write_str(text),
            Self::Status(status) => write!(f, "unexpected status code {status}"),
            Self::Deadline => f.write_str("context deadline exceeded"),
            Self::HeaderTimeout(endpoint) => {
                write!(f, "client: endpoint {endpoint} exceeded header timeout")
            }
            Self::NoLeader(endpoint) => write!(f, "client: etcd member {endpoint} has no leader"),
            Self::Server(endpoint, status) => {
                write!(f, "client: etcd member {endpoint} returns server error [{status}]")
            }
            Self::NoEndpoints => f.write_str("client: no endpoints available"),
            Self::TooManyRedirects => f.write_str("client: too many redirects"),
            Self::InvalidJson => f.write_str(
                "client: response is invalid json. The endpoint is probably not valid etcd \
                 cluster endpoint",
            ),
            Self::EmptyBody => f.write_str("client: response body is empty"),
        }
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_error_lists_each_endpoint_in_message_and_detail() {
        let refused = |port| Error::Connection(format!("dial tcp h:{port}: connection refused"));
        let error = Error::Cluster(vec![refused(1), refused(2)]);
        let text = "client: etcd cluster is unavailable or misconfigured; \
                    error #0: dial tcp h:1: connection refused\n; \
                    error #1: dial tcp h:2: connection refused\n";
        assert_eq!(error.to_string(), text);
        let detail = "error #0: dial tcp h:1: connection refused\n\
                      error #1: dial tcp h:2: connection refused\n";
        assert_eq!(error.detail().as_deref(), Some(detail));
        assert!(error.is_connection());
        assert!(!Error::Cluster(vec![refused(1), Error::NoEndpoints]).is_connection());
    }
}
