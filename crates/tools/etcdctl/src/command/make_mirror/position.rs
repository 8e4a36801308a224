//! How far a mirror has come, as the value of `--resume-key` at the destination.
//!
//! The value is one line: `source=<cluster ID, hexadecimal> prefix=<base64> dest-prefix=<base64>`,
//! then `copy <revision> <key, base64>` or `watch <revision>`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

/// Where a mirror continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Position {
    /// With the first copy, at this key. Revision 0 is the newest.
    Copy { revision: i64, key: Bytes },
    /// With the changes from this revision on.
    Watch { revision: i64 },
}

/// Says what is mirrored. A position means nothing for another source or other prefixes.
pub(super) fn identity(cluster_id: u64, prefix: &[u8], new_prefix: &[u8]) -> String {
    let (prefix, new_prefix) = (STANDARD.encode(prefix), STANDARD.encode(new_prefix));
    format!("source={cluster_id:x} prefix={prefix} dest-prefix={new_prefix} ")
}

impl Position {
    pub(super) fn encode(&self, identity: &str) -> String {
        match self {
            Self::Copy { revision, key } => {
                format!("{identity}copy {revision} {}", STANDARD.encode(key))
            }
            Self::Watch { revision } => format!("{identity}watch {revision}"),
        }
    }

    /// None if the value is not that of a mirror with this identity.
    pub(super) fn decode(value: &[u8], identity: &str) -> Option<Self> {
        let (phase, rest) = str::from_utf8(value).ok()?.strip_prefix(identity)?.split_once(' ')?;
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

    /// The revision that the source had reached at least.
    pub(super) fn source_revision(&self) -> i64 {
        match self {
            Self::Copy { revision, .. } => *revision,
            Self::Watch { revision } => revision - 1,
        }
    }
}
