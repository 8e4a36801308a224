//! POSIX-style flag parser, compatible with Go's `pflag`.
//!
//! Flags may appear anywhere before `--`, as `--name value`, `--name=value`, `-n value` or
//! `-nvalue`.
//!
//! - If a flag is repeated, the last value wins. List flags accumulate instead.
//! - A long name needs two dashes.
//! - A boolean flag takes a value only after `=`, never from the next argument.

mod list;

use std::collections::BTreeMap;
use std::fmt;

use quoin_gocompat::{Base, GoDuration, NumberError, parse_bool, parse_int, quote};

/// One command-line argument, as raw bytes that need not be UTF-8.
pub type Argument = Vec<u8>;

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagKind {
    /// A boolean.
    Bool,
    /// A 64-bit integer.
    Int,
    /// A duration in nanoseconds.
    Duration,
    /// A string.
    Text,
    /// A comma-separated list of strings.
    List,
}

/// The definition of a flag.
#[derive(Debug)]
pub struct Flag {
    /// The long name, without the leading `--`.
    pub name: &'static str,
    /// The one-letter shorthand, if any.
    pub letter: Option<char>,
    /// An alternative name, recognized only by the `classic` parser. Empty if there is none.
    pub alias: &'static str,
    /// The type of the value.
    pub kind: FlagKind,
    /// The default value, in command-line syntax.
    pub default: &'static str,
    /// The one-line help text.
    pub help: &'static str,
}

impl Flag {
    /// Defines a boolean flag that defaults to false.
    pub const fn bool(name: &'static str, help: &'static str) -> Self {
        Self { name, letter: None, alias: "", kind: FlagKind::Bool, default: "false", help }
    }

    /// Defines an integer flag that defaults to 0.
    pub const fn int(name: &'static str, help: &'static str) -> Self {
        Self { name, letter: None, alias: "", kind: FlagKind::Int, default: "0", help }
    }

    /// Defines a string flag that defaults to the empty string.
    pub const fn text(name: &'static str, help: &'static str) -> Self {
        Self { name, letter: None, alias: "", kind: FlagKind::Text, default: "", help }
    }

    /// Defines a duration flag.
    pub const fn duration(name: &'static str, default: &'static str, help: &'static str) -> Self {
        Self { name, letter: None, alias: "", kind: FlagKind::Duration, default, help }
    }

    /// Defines a string list flag.
    pub const fn list(name: &'static str, default: &'static str, help: &'static str) -> Self {
        Self { name, letter: None, alias: "", kind: FlagKind::List, default, help }
    }

    /// Sets the one-letter shorthand.
    pub const fn letter(mut self, letter: char) -> Self {
        self.letter = Some(letter);
        self
    }

    /// Sets the alternative name.
    pub const fn alias(mut self, alias: &'static str) -> Self {
        self.alias = alias;
        self
    }

    /// Returns whether `word` (without dashes) is this flag's long name, shorthand or alias.
    pub fn has_name(&self, word: &str) -> bool {
        let is_letter = |letter: char| word.strip_prefix(letter) == Some("");
        word == self.name
            || self.letter.is_some_and(is_letter)
            || !self.alias.is_empty() && word == self.alias
    }

    /// Sets the default value.
    pub const fn with_default(mut self, default: &'static str) -> Self {
        self.default = default;
        self
    }

    fn read(&self, text: &str) -> Result<FlagValue, FlagValueError> {
        match self.kind {
            FlagKind::Bool => parse_bool(text).map(FlagValue::Bool).map_err(FlagValueError::Number),
            FlagKind::Int => {
                parse_int(text, Base::Prefixed).map(FlagValue::Int).map_err(FlagValueError::Number)
            }
            FlagKind::Duration => {
                let span = GoDuration::parse(text).map_err(FlagValueError::Other)?;
                Ok(FlagValue::Duration(span.nanos()))
            }
            FlagKind::Text => Ok(FlagValue::Text(text.to_owned())),
            FlagKind::List => list::read(text).map(FlagValue::List).map_err(FlagValueError::Other),
        }
    }

    fn default_value(&self) -> FlagValue {
        self.read(self.default).expect("flag defaults are valid values")
    }
}

/// The reason that a text is not a valid value for a flag.
#[derive(Debug)]
pub(crate) enum FlagValueError {
    /// An invalid integer or boolean.
    Number(NumberError),
    /// An invalid duration or list, with the parser's message.
    Other(String),
}

/// The value of a flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlagValue {
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// A duration in nanoseconds.
    Duration(i64),
    /// A string.
    Text(String),
    /// A list of strings.
    List(Vec<String>),
}

impl fmt::Display for FlagValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bool(value) => value.fmt(f),
            Self::Int(value) => value.fmt(f),
            Self::Duration(value) => GoDuration::from_nanos(*value).fmt(f),
            Self::Text(value) => f.write_str(value),
            Self::List(values) => write!(f, "[{}]", list::write(values)),
        }
    }
}

/// An error from parsing command-line flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlagError(String);

impl FlagError {
    pub(crate) fn new(message: String) -> Self {
        Self(message)
    }
}

impl fmt::Display for FlagError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The flag definitions of one command and the values that the user set.
#[derive(Clone, Debug)]
pub struct FlagValues {
    flags: Vec<&'static Flag>,
    set: BTreeMap<&'static str, FlagValue>,
}

impl FlagValues {
    /// Creates the values of a command line without flags.
    pub fn new(flags: Vec<&'static Flag>) -> Self {
        Self { flags, set: BTreeMap::new() }
    }

    pub(crate) fn flags(&self) -> &[&'static Flag] {
        &self.flags
    }

    pub(crate) fn put(&mut self, flag: &'static Flag, value: FlagValue) {
        self.set.insert(flag.name, value);
    }

    /// Returns whether the user set the flag explicitly.
    pub fn is_set(&self, name: &str) -> bool {
        self.set.contains_key(name)
    }

    /// Returns whether the command has a flag with this name.
    pub fn defines(&self, name: &str) -> bool {
        self.flags.iter().any(|flag| flag.name == name)
    }

    /// Returns the value of a flag in command-line syntax, if the user set it.
    pub fn typed(&self, name: &str) -> Option<String> {
        self.set.get(name).map(|value| match value {
            FlagValue::List(items) => items.join(","),
            other => other.to_string(),
        })
    }

    /// Parses `text` and stores it as the flag's value. For a list flag, appends to earlier values.
    pub fn set(&mut self, flag: &'static Flag, text: &str) -> Result<(), String> {
        self.try_set(flag, text).map_err(|error| match error {
            FlagValueError::Number(error) => error.to_string(),
            FlagValueError::Other(message) => message,
        })
    }

    /// Like [`Self::set`], for a caller that words the error itself.
    pub(crate) fn try_set(
        &mut self,
        flag: &'static Flag,
        text: &str,
    ) -> Result<(), FlagValueError> {
        let mut value = flag.read(text)?;
        if let (FlagValue::List(new), Some(FlagValue::List(old))) =
            (&mut value, self.set.get(flag.name))
        {
            new.splice(..0, old.iter().cloned());
        }
        self.set.insert(flag.name, value);
        Ok(())
    }

    /// Returns the value of a flag, or its default if the flag is not set.
    pub fn value(&self, name: &str) -> FlagValue {
        if let Some(value) = self.set.get(name) {
            return value.clone();
        }
        let flag = self.flags.iter().find(|flag| flag.name == name);
        flag.expect("a command reads only flags that it defines").default_value()
    }

    /// Returns the value of a boolean flag.
    pub fn bool(&self, name: &str) -> bool {
        matches!(self.value(name), FlagValue::Bool(true))
    }

    /// Returns the value of an integer flag, or of a duration flag in nanoseconds.
    pub fn int(&self, name: &str) -> i64 {
        match self.value(name) {
            FlagValue::Int(value) | FlagValue::Duration(value) => value,
            FlagValue::Bool(_) | FlagValue::Text(_) | FlagValue::List(_) => 0,
        }
    }

    /// Returns the value of a string flag.
    pub fn text(&self, name: &str) -> String {
        match self.value(name) {
            FlagValue::Text(value) => value,
            FlagValue::Bool(_)
            | FlagValue::Int(_)
            | FlagValue::Duration(_)
            | FlagValue::List(_) => String::new(),
        }
    }

    /// Returns the value of a list flag.
    pub fn list(&self, name: &str) -> Vec<String> {
        match self.value(name) {
            FlagValue::List(values) => values,
            FlagValue::Bool(_)
            | FlagValue::Int(_)
            | FlagValue::Duration(_)
            | FlagValue::Text(_) => Vec::new(),
        }
    }
}

/// Looks up the flag for an argument of the form `--name` or `-n`.
pub fn named<'a>(flags: &[&'a Flag], argument: &[u8]) -> Option<&'a Flag> {
    let flag = match argument.strip_prefix(b"--") {
        Some(name) => flags.iter().find(|flag| flag.name.as_bytes() == name),
        None => flags.iter().find(|flag| {
            let letter = argument.get(1).copied().map(char::from);
            argument.len() == 2 && flag.letter.is_some() && flag.letter == letter
        }),
    };
    flag.copied()
}

/// Returns whether `argument` is a flag that consumes the next argument as its value.
///
/// Subcommand lookup uses this to skip flag values. Unknown flags are assumed to take a value.
pub fn takes_next(flags: &[&'static Flag], argument: &[u8]) -> bool {
    let long = argument.starts_with(b"--");
    let short = argument.starts_with(b"-") && argument.len() == 2;
    let bare = (long || short) && !argument.contains(&b'=');
    bare && named(flags, argument).is_none_or(|flag| flag.kind != FlagKind::Bool)
}

/// A parsed command line.
#[derive(Clone, Debug)]
pub struct ParsedArgs {
    /// The flag values.
    pub flags: FlagValues,
    /// The positional arguments.
    pub arguments: Vec<Argument>,
    /// The number of positional arguments before `--`, or `None` if there is no `--`.
    pub dash: Option<usize>,
}

/// Splits `arguments` into flag values and positional arguments.
pub fn parse(flags: Vec<&'static Flag>, arguments: Vec<Argument>) -> Result<ParsedArgs, FlagError> {
    let mut values = FlagValues::new(flags);
    let mut positional = Vec::new();
    let mut dash = None;
    let mut arguments = arguments.into_iter();

    while let Some(argument) = arguments.next() {
        if argument == b"--" {
            dash = Some(positional.len());
            positional.extend(arguments);
            break;
        }

        // Consume the next argument lazily: `--name value` and `--bool argument` look alike until
        // the flag's type is known.
        let mut next =
            || arguments.next().map(|argument| String::from_utf8_lossy(&argument).into_owned());
        if let Some(name) = argument.strip_prefix(b"--") {
            parse_long(&mut values, &String::from_utf8_lossy(name), &mut next)?;
        } else if argument.len() > 1 && argument.starts_with(b"-") {
            parse_short(&mut values, &argument[1..], &mut next)?;
        } else {
            positional.push(argument);
        }
    }

    Ok(ParsedArgs { flags: values, arguments: positional, dash })
}

type Next<'a> = &'a mut dyn FnMut() -> Option<String>;

fn parse_long(values: &mut FlagValues, text: &str, next: Next<'_>) -> Result<(), FlagError> {
    if text.starts_with(['-', '=']) {
        return Err(FlagError(format!("bad flag syntax: --{text}")));
    }
    let (name, value) = match text.split_once('=') {
        Some((name, value)) => (name, Some(value.to_owned())),
        None => (text, None),
    };
    let Some(flag) = values.flags.iter().copied().find(|flag| flag.name == name) else {
        return Err(FlagError(format!("unknown flag: --{name}")));
    };
    let value = match value {
        Some(value) => value,
        None if flag.kind == FlagKind::Bool => "true".to_owned(),
        None => next().ok_or_else(|| FlagError(format!("flag needs an argument: --{name}")))?,
    };
    assign(values, flag, &value)
}

/// Parses a group of shorthand flags after a single dash. Boolean flags can be combined (`-ab`).
fn parse_short(values: &mut FlagValues, letters: &[u8], next: Next<'_>) -> Result<(), FlagError> {
    let mut rest = letters;
    while let Some((&letter, after)) = rest.split_first() {
        let text = String::from_utf8_lossy(rest).into_owned();
        let letter = char::from(letter);
        let known = |flag: &&'static Flag| flag.letter == Some(letter);
        let Some(flag) = values.flags.iter().copied().find(known) else {
            let message = format!("unknown shorthand flag: {letter:?} in -{text}");
            return Err(FlagError(message));
        };

        let value = match after {
            // The value of `-n=` is `=`, as in pflag.
            [b'=', value @ ..] if !value.is_empty() => lossy(value),
            _ if flag.kind == FlagKind::Bool => {
                assign(values, flag, "true")?;
                rest = after;
                continue;
            }
            [] => next().ok_or_else(|| {
                FlagError(format!("flag needs an argument: {letter:?} in -{text}"))
            })?,
            // The rest of the argument is the value, even if its letters are valid shorthands.
            value => lossy(value),
        };
        return assign(values, flag, &value);
    }
    Ok(())
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn assign(values: &mut FlagValues, flag: &'static Flag, text: &str) -> Result<(), FlagError> {
    values.set(flag, text).map_err(|reason| {
        let name = match flag.letter {
            Some(letter) => format!("-{letter}, --{}", flag.name),
            None => format!("--{}", flag.name),
        };
        let text = quote(text.as_bytes());
        FlagError(format!("invalid argument {text} for \"{name}\" flag: {reason}"))
    })
}

#[cfg(test)]
mod tests;
