//! The errors of a comparison, by what the trial does next.

use crate::verdict::Difference;

/// The reason why a comparison cannot continue.
#[derive(Debug)]
pub(crate) enum Interruption {
    /// etcd or its WAL is unavailable. The same step may succeed later.
    Unavailable(String),
    /// The WAL does not continue the trial's store, so another snapshot is needed.
    LogLost(String),
    /// quoin and etcd differ.
    Differs(Vec<Difference>),
    /// The trial's own files or settings are unusable.
    Failed(String),
}

impl From<quoin_backup::Error> for Interruption {
    fn from(error: quoin_backup::Error) -> Self {
        match error {
            quoin_backup::Error::Gap(reason) => Self::LogLost(reason),
            other => Self::Unavailable(other.to_string()),
        }
    }
}
