//! Validates the names and hosts that go into certificates, URLs and file names.

use std::fmt;
use std::net::IpAddr;

/// The longest name, which is the limit of X.509 for a subject attribute.
const NAME_BYTES_MAX: usize = 64;
/// The limits of DNS for a host name and for each of its labels.
const HOST_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// An IP address or a DNS name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    Address(IpAddr),
    /// A name in lowercase, which may start with `*.`.
    Name(String),
}

impl Host {
    /// Parses a host. An IPv6 address may be in brackets.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        if let Ok(address) = bare.unwrap_or(text).parse::<IpAddr>() {
            let address = address.to_canonical();
            if address.is_unspecified() || address.is_multicast() {
                return Err(format!("{text} is not the address of one host"));
            }
            return Ok(Self::Address(address));
        }

        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let is_label = |label: &str| {
            (1..=LABEL_BYTES_MAX).contains(&label.len())
                && !label.starts_with('-')
                && !label.ends_with('-')
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        let labels = || name.strip_prefix("*.").unwrap_or(&name).split('.');
        // A numeric last label is a mistyped address, such as 10.0.0.256.
        let is_numeric = |label: &str| label.bytes().all(|byte| byte.is_ascii_digit());
        if name.len() > HOST_BYTES_MAX
            || !labels().all(is_label)
            || labels().next_back().is_some_and(is_numeric)
        {
            return Err(format!("{text:?} is not an IP address or a DNS name"));
        }
        Ok(Self::Name(name))
    }

    pub(crate) fn is_loopback(&self) -> bool {
        match self {
            Self::Address(address) => address.is_loopback(),
            Self::Name(name) => name == "localhost",
        }
    }
}

/// Formats the host as in a URL, with an IPv6 address in brackets.
impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(IpAddr::V4(address)) => address.fmt(f),
            Self::Address(IpAddr::V6(address)) => write!(f, "[{address}]"),
            Self::Name(name) => f.write_str(name),
        }
    }
}

/// Checks the name of a member, client or cluster, which also names a directory.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if is_valid {
        return Ok(());
    }
    Err(format!(
        "invalid name {name:?}: use up to {NAME_BYTES_MAX} letters, digits, '-', '_' and '.', \
         starting with a letter or digit"
    ))
}
