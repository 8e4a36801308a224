//! Backup errors. The messages are written for operators.

use std::fmt::Display;

use quoin_s3::with_cause;

/// An error from writing, reading or restoring a backup.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A URL, an encryption key or another setting is invalid.
    #[error("{0}")]
    Settings(String),
    /// The object store is unreachable or rejected a request.
    #[error("the backup store failed: {}", with_cause(.0))]
    Store(#[from] object_store::Error),
    /// A request to the source server or a local file operation failed.
    #[error("{0}")]
    Local(String),
    /// An object is missing or corrupt.
    #[error("{object} {problem}")]
    Corrupt {
        /// The object name, relative to the backup URL.
        object: String,
        /// The problem, phrased to follow the object name, such as "is missing".
        problem: String,
    },
    /// The member's WAL cannot continue the current timeline.
    #[error("{0}")]
    Gap(String),
    /// No timeline's range includes the restore target, which is described here.
    #[error("no backup holds {0}")]
    NotCovered(String),
    /// Timelines with different histories hold the restore target.
    #[error("{0}")]
    Ambiguous(String),
    /// The timelines that include the restore target cannot restore it.
    #[error("{0}")]
    Target(String),
}

impl Error {
    /// Creates an [`Error::Local`] from another error's message.
    pub fn local(error: impl Display) -> Self {
        Self::Local(error.to_string())
    }

    pub(crate) fn corrupt(object: impl Display, problem: impl Display) -> Self {
        Self::Corrupt { object: object.to_string(), problem: problem.to_string() }
    }
}

impl From<quoin_wal::TailError> for Error {
    fn from(error: quoin_wal::TailError) -> Self {
        match error {
            quoin_wal::TailError::Io(_) => Self::local(error),
            quoin_wal::TailError::Lost { .. } => Self::Gap(error.to_string()),
        }
    }
}

impl From<quoin_s3::Error> for Error {
    fn from(error: quoin_s3::Error) -> Self {
        match error {
            quoin_s3::Error::Settings(reason) => Self::Settings(reason),
            quoin_s3::Error::Build(error) => Self::Store(error),
        }
    }
}
