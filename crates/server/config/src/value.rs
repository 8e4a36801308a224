//! The value types of settings: how each is parsed from a flag, loaded from the configuration file,
//! and displayed.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use quoin_gocompat::{Base, GoDuration, Url, parse_bool, parse_int, parse_uint};
use quoin_yaml::YamlNode;

/// An error from loading a value from the configuration file.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LoadValueError {
    /// The value has the wrong type.
    Type,
    /// An element of a string list has the wrong type.
    Element,
    /// The value has the right type but is invalid.
    Value(String),
}

/// A type that a setting's value can have.
pub(super) trait Setting {
    /// The name of the corresponding Go type, which selects the advice for a wrong value.
    const GO_TYPE: &'static str;

    /// Whether a flag of this type can be given without a value.
    const IS_BOOL: bool = false;

    /// Parses the value of a flag or environment variable.
    fn set(&mut self, text: &str) -> Result<(), String>;

    /// Loads a value from the configuration file. Never called with null, which keeps the default.
    fn load(&mut self, node: &YamlNode) -> Result<(), LoadValueError>;

    /// Formats the value in flag syntax.
    fn show(&self) -> String;
}

fn load_text(node: &YamlNode) -> Result<&str, LoadValueError> {
    match node {
        YamlNode::Text(text) => Ok(text),
        _ => Err(LoadValueError::Type),
    }
}

/// Loads a list of strings. As in Go, a null element keeps the previous value at that position in
/// `before`, or becomes an empty string.
fn load_texts(node: &YamlNode, before: &[&String]) -> Result<Vec<String>, LoadValueError> {
    let YamlNode::List(nodes) = node else {
        return Err(LoadValueError::Type);
    };
    let text = |(position, node): (usize, &YamlNode)| match node {
        YamlNode::Text(text) => Ok(text.clone()),
        YamlNode::Null => Ok(before.get(position).map(|text| (*text).clone()).unwrap_or_default()),
        _ => Err(LoadValueError::Element),
    };
    nodes.iter().enumerate().map(text).collect()
}

/// Loads an integer from its JSON text, as Go does. A float without a fractional part is therefore
/// accepted, unless its JSON form has an exponent. Unlike Go, accepts decimal digits in quotes.
fn load_number<T: FromStr>(node: &YamlNode) -> Result<T, LoadValueError> {
    let fits = match node {
        YamlNode::Number(digits) | YamlNode::Text(digits) => digits.parse().ok(),
        _ => None,
    };
    fits.ok_or(LoadValueError::Type)
}

impl Setting for String {
    const GO_TYPE: &'static str = "string";

    fn set(&mut self, text: &str) -> Result<(), String> {
        text.clone_into(self);
        Ok(())
    }

    fn load(&mut self, node: &YamlNode) -> Result<(), LoadValueError> {
        load_text(node)?.clone_into(self);
        Ok(())
    }

    fn show(&self) -> String {
        self.clone()
    }
}

impl Setting for bool {
    const GO_TYPE: &'static str = "bool";
    const IS_BOOL: Self = true;

    fn set(&mut self, text: &str) -> Result<(), String> {
        *self = parse_bool(text).map_err(|error| error.flag_text())?;
        Ok(())
    }

    fn load(&mut self, node: &YamlNode) -> Result<(), LoadValueError> {
        *self = match node {
            YamlNode::Bool(value) => *value,
            YamlNode::Text(text) if text == "true" || text == "false" => text == "true",
            _ => return Err(LoadValueError::Type),
        };
        Ok(())
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

/// Corresponds to Go's `uint`, which is also pointer-sized.
impl Setting for usize {
    const GO_TYPE: &'static str = "uint";

    fn set(&mut self, text: &str) -> Result<(), String> {
        *self = parse_uint(text, Base::Prefixed).map_err(|error| error.flag_text())?;
        Ok(())
    }

    fn load(&mut self, node: &YamlNode) -> Result<(), LoadValueError> {
        *self = load_number(node)?;
        Ok(())
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

/// Corresponds to Go's `int`, which is also pointer-sized.
impl Setting for isize {
    const GO_TYPE: &'static str = "int";

    fn set(&mut self, text: &str) -> Result<(), String> {
        *self = parse_int(text, Base::Prefixed).map_err(|error| error.flag_text())?;
        Ok(())
    }

    fn load(&mut self, node: &YamlNode) -> Result<(), LoadValueError> {
        *self = load_number(node)?;
        Ok(())
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl Setting for u64 {
    const GO_TYPE: &'static str = "uint64";

    fn set(&mut self, text: &str) -> Result<(), String> {
        *self = parse_uint(text, Base::Prefixed).map_err(|error| error.flag_text())?;
        Ok(())
    }

    fn load(&mut self, node: &YamlNode) -> Result<(), LoadValueError> {
        *self = load_number(node)?;
        Ok(())
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl Setting for i64 {
    const GO_TYPE: &'static str = "int64";

    fn set(&mut self, text: &str) -> Result<(), String> {
        *self = parse_int(text, Base::Prefixed).map_err(|error| error.flag_text())?;
        Ok(())
    }

    fn load(&mut self, node: &YamlNode) -> Result<(), LoadValueError> {
        *self = load_number(node)?;
        Ok(())
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl Setting for u32 {
    const GO_TYPE: &'static str = "uint32";

    fn set(&mut self, text: &str) -> Result<(), String> {
        *self = parse_uint(text, Base::Prefixed).map_err(|error| error.to_string())?;
        Ok(())
    }

    fn load(&mut self, node: &YamlNode) -> Result<(), LoadValueError> {
        *self = load_number(node)?;
        Ok(())
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

/// A duration is a string such as `5s` in a flag, and a number of nanoseconds in the file.
impl Setting for GoDuration {
    const GO_TYPE: &'static str = "time.Duration";

    fn set(&mut self, text: &str) -> Result<(), String> {
        *self = Self::parse(text).map_err(|_| "parse error")?;
        Ok(())
    }

    fn load(&mut self, node: &YamlNode) -> Result<(), LoadValueError> {
        *self = Self::from_nanos(load_number(node)?);
        Ok(())
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

/// An ordered list: comma-separated in a flag, and a YAML list in the file.
impl Setting for Vec<String> {
    const GO_TYPE: &'static str = "[]string";

    fn set(&mut self, text: &str) -> Result<(), String> {
        *self = text.split(',').map(str::to_owned).collect();
        Ok(())
    }

    fn load(&mut self, node: &YamlNode) -> Result<(), LoadValueError> {
        *self = load_texts(node, &self.iter().collect::<Vec<_>>())?;
        Ok(())
    }

    fn show(&self) -> String {
        self.join(",")
    }
}

/// A set: comma-separated in a flag, and a YAML list in the file.
impl Setting for BTreeSet<String> {
    const GO_TYPE: &'static str = "[]string";

    fn set(&mut self, text: &str) -> Result<(), String> {
        *self = text.split(',').map(str::to_owned).collect();
        Ok(())
    }

    fn load(&mut self, node: &YamlNode) -> Result<(), LoadValueError> {
        *self = load_texts(node, &self.iter().collect::<Vec<_>>())?.into_iter().collect();
        Ok(())
    }

    fn show(&self) -> String {
        join(self)
    }
}

/// A URL list is comma-separated in both flags and the file. An empty value keeps the previous
/// list.
impl Setting for Vec<Url> {
    const GO_TYPE: &'static str = "string";

    fn set(&mut self, text: &str) -> Result<(), String> {
        if !text.is_empty() {
            *self = Url::parse_list(text)?;
            self.dedup();
        }
        Ok(())
    }

    fn load(&mut self, node: &YamlNode) -> Result<(), LoadValueError> {
        let text = load_text(node)?;
        if !text.is_empty() {
            *self = Url::parse_list(text).map_err(LoadValueError::Value)?;
        }
        Ok(())
    }

    fn show(&self) -> String {
        let texts: Vec<&str> = self.iter().map(Url::as_str).collect();
        texts.join(",")
    }
}

/// A set of host names, or `*` for any host. Comma-separated in both flags and the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hosts(pub BTreeSet<String>);

impl Hosts {
    /// Returns the set that allows every host.
    pub fn any() -> Self {
        Self(BTreeSet::from(["*".to_owned()]))
    }

    /// Returns whether requests with this `Host` are allowed. An empty set allows every host.
    pub fn allows(&self, host: &str) -> bool {
        self.0.is_empty() || self.0.contains("*") || self.0.contains(host)
    }
}

impl Setting for Hosts {
    const GO_TYPE: &'static str = "string";

    fn set(&mut self, text: &str) -> Result<(), String> {
        self.0.set(text)
    }

    fn load(&mut self, node: &YamlNode) -> Result<(), LoadValueError> {
        match load_text(node)? {
            "" => Ok(()),
            text => self.0.set(text).map_err(LoadValueError::Value),
        }
    }

    fn show(&self) -> String {
        join(&self.0)
    }
}

/// The allowed CORS origins: URLs, or `*` for any origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origins(pub BTreeSet<String>);

impl Origins {
    /// Returns the set that allows every origin.
    pub fn any() -> Self {
        Self(BTreeSet::from(["*".to_owned()]))
    }

    /// Returns whether every origin is allowed.
    pub fn allows_all(&self) -> bool {
        self.0.contains("*")
    }
}

impl Setting for Origins {
    const GO_TYPE: &'static str = "string";

    fn set(&mut self, text: &str) -> Result<(), String> {
        *self = match text {
            "*" => Self::any(),
            _ => Self(Url::parse_list(text)?.iter().map(Url::to_string).collect()),
        };
        Ok(())
    }

    fn load(&mut self, node: &YamlNode) -> Result<(), LoadValueError> {
        match load_text(node)? {
            "" => Ok(()),
            text => self.set(text).map_err(LoadValueError::Value),
        }
    }

    fn show(&self) -> String {
        join(&self.0)
    }
}

/// Whether a member without existing data bootstraps a new cluster or joins an existing one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// Bootstrap a new cluster with the other members in `--initial-cluster`.
    New,
    /// Join an existing cluster to which this member has been added.
    Existing,
}

impl ClusterState {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "new" => Some(Self::New),
            "existing" => Some(Self::Existing),
            _ => None,
        }
    }
}

impl fmt::Display for ClusterState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::New => "new",
            Self::Existing => "existing",
        })
    }
}

impl Setting for ClusterState {
    const GO_TYPE: &'static str = "string";

    fn set(&mut self, text: &str) -> Result<(), String> {
        *self = Self::parse(text).ok_or_else(|| "invalid value".to_owned())?;
        Ok(())
    }

    fn load(&mut self, node: &YamlNode) -> Result<(), LoadValueError> {
        let text = load_text(node)?;
        if !text.is_empty() {
            let wrong = || LoadValueError::Value("must be \"new\" or \"existing\"".to_owned());
            *self = Self::parse(text).ok_or_else(wrong)?;
        }
        Ok(())
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

fn join(texts: &BTreeSet<String>) -> String {
    let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
    texts.join(",")
}
