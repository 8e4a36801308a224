//! What can go wrong. The texts are for the operator.

use std::fmt::Display;

/// Why a backup cannot be written, read or restored.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A URL, a key or another setting is wrong.
    #[error("{0}")]
    Settings(String),
    /// The object store cannot be reached, or refuses a request.
    #[error("the backup store failed: {}", with_cause(.0))]
    Store(#[from] object_store::Error),
    /// The server that is backed up, or a file on this machine, failed.
    #[error("{0}")]
    Local(String),
    /// An object is not there, or is not what was written.
    #[error("{object} {problem}")]
    Damaged {
        /// Its name below the URL.
        object: String,
        /// What is wrong, as the rest of a sentence.
        problem: String,
    },
    /// The log of the member does not continue the timeline.
    #[error("{0}")]
    Gap(String),
    /// The backup does not hold the target, or holds it more than once.
    #[error("{0}")]
    Target(String),
}

impl Error {
    /// An [`Error::Local`] with the text of another error.
    pub fn local(error: impl Display) -> Self {
        Self::Local(error.to_string())
    }

    pub(crate) fn damaged(object: impl Display, problem: impl Display) -> Self {
        Self::Damaged { object: object.to_string(), problem: problem.to_string() }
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

/// The HTTP client says "error sending request"; why is only at the end of the chain of causes.
fn with_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let cause = std::iter::successors(Some(error), |error| error.source()).last().unwrap_or(error);
    let (error, cause) = (error.to_string(), cause.to_string());
    if error.contains(&cause) { error } else { format!("{error}: {cause}") }
}
