//! The resume position of a mirror, stored at the destination under `--resume-key`.
//!
//! The value is one line: `source=<cluster ID, hexadecimal> prefix=<base64> dest-prefix=<base64>`,
//! followed by `copy <revision> <key, base64>` or `watch <revision>`, and by
//! `history=<ID>` if the source has one.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quoin_api::history::HistoryId;

const HISTORY: &str = " history=";

/// The point at which a mirror resumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Position {
    /// Resume the initial copy at `key`. Revision 0 means the latest.
    Copy { revision: i64, key: Bytes },
    /// Resume watching at `revision`.
    Watch { revision: i64 },
}

/// Encodes the source cluster and the prefixes. A position is valid only for the same identity.
pub(super) fn identity(cluster_id: u64, prefix: &[u8], new_prefix: &[u8]) -> String {
    let (prefix, new_prefix) = (STANDARD.encode(prefix), STANDARD.encode(new_prefix));
    format!("source={cluster_id:x} prefix={prefix} dest-prefix={new_prefix} ")
}

impl Position {
    pub(super) fn encode(&self, identity: &str, history: HistoryId) -> String {
        let position = match self {
            Self::Copy { revision, key } => {
                format!("{identity}copy {revision} {}", STANDARD.encode(key))
            }
            Self::Watch { revision } => format!("{identity}watch {revision}"),
        };
        if history == HistoryId::UNKNOWN {
            position
        } else {
            format!("{position}{HISTORY}{history}")
        }
    }

    /// Parses a stored position. Returns `None` if it is malformed or has a different identity.
    pub(super) fn decode(value: &[u8], identity: &str) -> Option<(Self, HistoryId)> {
        let text = str::from_utf8(value).ok()?.strip_prefix(identity)?;
        match text.split_once(HISTORY) {
            Some((position, history)) => Self::parse(position).zip(history.parse().ok()),
            None => Some((Self::parse(text)?, HistoryId::UNKNOWN)),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let (phase, rest) = text.split_once(' ')?;
        let number = |text: &str| text.parse().ok().filter(|revision| *revision > 0);
        match (phase, rest.split_once(' ')) {
            ("copy", Some((revision, key))) => {
                let key = STANDARD.decode(key).ok()?.into();
                Some(Self::Copy { revision: number(revision)?, key })
            }
            ("watch", None) => Some(Self::Watch { revision: number(rest)? }),
            _ => None,
        }
    }

    /// Returns a revision that the source is known to have reached.
    pub(super) fn source_revision(&self) -> i64 {
        match self {
            Self::Copy { revision, .. } => *revision,
            Self::Watch { revision } => revision - 1,
        }
    }
}
