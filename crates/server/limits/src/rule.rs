//! Rules as keys and values.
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

/// What the keys of all rules begin with. It is outside `/`, which applications list and delete.
pub const RULES_PREFIX: &[u8] = b"__quoin/limits/";
/// The first key after them.
pub const RULES_END: &[u8] = b"__quoin/limits0";
/// Rules in a cluster.
pub const RULES_MAX: u32 = 1024;
/// Bytes of the key and the value of a rule.
pub const RULE_BYTES_MAX: usize = 1024;

/// A limit and whom it is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// Whom it is for.
    pub subject: Subject,
    /// How much is allowed.
    pub limit: Limit,
}

/// Whom a limit is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The requests of a user, and the keys that it may write.
    User(String),
    /// The keys with a prefix, and the requests for them.
    Prefix(Bytes),
}

/// How much is allowed. What is absent is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limit {
    /// Bytes of live keys and their values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<NonZeroU64>,
    /// Live keys.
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
    /// Reads a rule from its key and value.
    ///
    /// # Errors
    /// Says what is wrong with them.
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

    /// The key of its rule.
    pub fn key(&self) -> Bytes {
        [RULES_PREFIX, self.kind().as_bytes(), b"/", self.name()].concat().into()
    }

    /// `user` or `prefix`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::User(_) => "user",
            Self::Prefix(_) => "prefix",
        }
    }

    /// The name of the user, or the prefix.
    pub fn name(&self) -> &[u8] {
        match self {
            Self::User(name) => name.as_bytes(),
            Self::Prefix(prefix) => prefix,
        }
    }
}

/// The kind and the name, with Go's escapes but no quotation marks: `prefix /a/`.
impl fmt::Display for Subject {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted = quote(self.name());
        write!(formatter, "{} {}", self.kind(), &quoted[1..quoted.len() - 1])
    }
}

impl Limit {
    /// The value of its rule.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("numbers have a JSON form")
    }

    /// What is limited, by name.
    pub fn amounts(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        let Self { bytes, keys, rate, bandwidth } = *self;
        let all = [("bytes", bytes), ("keys", keys), ("rate", rate), ("bandwidth", bandwidth)];
        all.into_iter().filter_map(|(name, amount)| Some((name, amount?.get())))
    }

    /// Whether what is stored is limited, and so must be measured.
    pub fn has_size(&self) -> bool {
        self.bytes.is_some() || self.keys.is_some()
    }
}
