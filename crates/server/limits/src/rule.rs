//! Limit rules and their encoding as keys and values.
//!
//! | key | value |
//! |---|---|
//! | `__quoin/limits/user/NAME` | a [`Limit`] as JSON, such as `{"keys":1000,"rate":50}` |
//! | `__quoin/limits/prefix/PREFIX` | the same |

use std::fmt;
use std::num::NonZeroU64;

use bytes::Bytes;
use quoin_gocompat::quote;
use serde::{Deserialize, Serialize};

/// The key prefix of all rules. It lies outside `/`, which applications often list or delete.
pub const RULES_PREFIX: &[u8] = b"__quoin/limits/";
/// The exclusive end of the range of rule keys.
pub const RULES_END: &[u8] = b"__quoin/limits0";
/// Maximum number of rules in a cluster.
pub const RULES_MAX: u32 = 1024;
/// Maximum combined size of a rule's key and value.
pub const RULE_BYTES_MAX: usize = 1024;

/// A limit and its subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The user or prefix that the limit applies to.
    pub subject: Subject,
    /// The allowed amounts.
    pub limit: Limit,
}

/// The user or prefix that a limit applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A user's requests, and the keys that the user may write.
    User(String),
    /// The keys under a prefix, and the requests for them.
    Prefix(Bytes),
}

/// The amounts that a rule allows. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limit {
    /// Maximum total size of live keys and their values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<NonZeroU64>,
    /// Maximum number of live keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<NonZeroU64>,
    /// Operations per second on each member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<NonZeroU64>,
    /// Bytes written and read per second on each member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<NonZeroU64>,
}

impl Rule {
    /// Parses a rule from its key and value.
    ///
    /// # Errors
    /// Fails if the key or value is malformed, or if they are too large.
    pub fn parse(key: &[u8], value: &[u8]) -> Result<Self, String> {
        if key.len() + value.len() > RULE_BYTES_MAX {
            return Err(format!("key and value have more than {RULE_BYTES_MAX} bytes"));
        }
        let subject =
            Subject::of_key(key).ok_or("the key must end in user/NAME or prefix/PREFIX")?;
        let limit = serde_json::from_slice(value).map_err(|error| error.to_string())?;
        Ok(Self { subject, limit })
    }
}

impl Subject {
    fn of_key(key: &[u8]) -> Option<Self> {
        let rest = key.strip_prefix(RULES_PREFIX)?;
        if let Some(prefix) = rest.strip_prefix(b"prefix/") {
            return Some(Self::Prefix(Bytes::copy_from_slice(prefix)));
        }
        let name = str::from_utf8(rest.strip_prefix(b"user/")?).ok()?;
        (!name.is_empty()).then(|| Self::User(name.to_owned()))
    }

    /// Returns the key under which this subject's rule is stored.
    pub fn key(&self) -> Bytes {
        [RULES_PREFIX, self.kind().as_bytes(), b"/", self.name()].concat().into()
    }

    /// Returns `user` or `prefix`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::User(_) => "user",
            Self::Prefix(_) => "prefix",
        }
    }

    /// Returns the user name or the prefix.
    pub fn name(&self) -> &[u8] {
        match self {
            Self::User(name) => name.as_bytes(),
            Self::Prefix(prefix) => prefix,
        }
    }
}

/// Formats the kind and name with Go's escapes but without quotes: `prefix /a/`.
impl fmt::Display for Subject {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted = quote(self.name());
        write!(formatter, "{} {}", self.kind(), &quoted[1..quoted.len() - 1])
    }
}

impl Limit {
    /// Encodes the limit as the JSON value of a rule.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("numbers serialize to JSON")
    }

    /// Returns the name and amount of each limit that is set.
    pub fn amounts(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        let Self { bytes, keys, rate, bandwidth } = *self;
        let all = [("bytes", bytes), ("keys", keys), ("rate", rate), ("bandwidth", bandwidth)];
        all.into_iter().filter_map(|(name, amount)| Some((name, amount?.get())))
    }

    /// Returns whether stored bytes or keys are limited, which requires measuring the store.
    pub fn has_size(&self) -> bool {
        self.bytes.is_some() || self.keys.is_some()
    }
}
