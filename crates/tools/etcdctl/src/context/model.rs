//! The contents of a context file: validation and formatting.
//!
//! Keys and context names ignore ASCII case, so two that differ only in case are duplicates.

use std::collections::BTreeMap;

use quoin_cli::tree::closest;
use quoin_gocompat::{GoDuration, UrlParts, parse_bool, quote};
use quoin_yaml::YamlError;

use super::syntax::{self, Located, MapEntry, Shape};

/// The reserved name that selects no context.
pub(crate) const NO_CONTEXT: &str = "none";
pub(super) const CURRENT_KEY: &str = "current-context";
pub(super) const CONTEXTS_KEY: &str = "contexts";
const NAME_BYTES_MAX: usize = 128;

/// The type of a context's field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldKind {
    /// A list, stored with commas.
    Endpoints,
    Path,
    Text,
    Secret,
    Bool,
    Duration,
    Count,
}

/// The fields of a context, in output order. Each but `password-file` is also a global flag.
pub(crate) const FIELDS: &[(&str, FieldKind)] = &[
    ("endpoints", FieldKind::Endpoints),
    ("discovery-srv", FieldKind::Text),
    ("discovery-srv-name", FieldKind::Text),
    ("cacert", FieldKind::Path),
    ("cert", FieldKind::Path),
    ("key", FieldKind::Path),
    ("user", FieldKind::Text),
    ("password-file", FieldKind::Path),
    ("password", FieldKind::Secret),
    ("auth-jwt-token", FieldKind::Secret),
    ("insecure-transport", FieldKind::Bool),
    ("insecure-discovery", FieldKind::Bool),
    ("insecure-skip-tls-verify", FieldKind::Bool),
    ("dial-timeout", FieldKind::Duration),
    ("command-timeout", FieldKind::Duration),
    ("keepalive-time", FieldKind::Duration),
    ("keepalive-timeout", FieldKind::Duration),
    ("max-request-bytes", FieldKind::Count),
    ("max-recv-bytes", FieldKind::Count),
];

/// The connection settings of one cluster.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Context {
    pub(crate) name: String,
    /// The non-empty fields, in flag syntax.
    pub(super) values: BTreeMap<&'static str, String>,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.redacted().to_yaml(""))
    }
}

/// All contexts of a file, in its order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ContextList {
    pub(crate) current: Option<String>,
    pub(crate) contexts: Vec<Context>,
}

/// The positions of a file's parts, as 1-based lines.
#[derive(Debug, Default)]
pub(super) struct FileLayout {
    pub(super) current: Option<usize>,
    pub(super) contexts: Option<usize>,
    /// The lines of each context, in the order of the list.
    pub(super) spans: Vec<std::ops::RangeInclusive<usize>>,
}

impl Context {
    pub(crate) fn new(name: String) -> Self {
        Self { name, values: BTreeMap::new() }
    }

    pub(crate) fn value(&self, field: &str) -> Option<&str> {
        self.values.get(field).map(String::as_str)
    }

    /// Validates and stores a field. An empty `text` leaves it unset.
    pub(crate) fn set(
        &mut self,
        field: &'static str,
        kind: FieldKind,
        text: &str,
    ) -> Result<(), String> {
        if text.is_empty() {
            return Ok(());
        }
        if text.contains(char::is_control) {
            return Err(format!("`{field}` must be one line without control characters"));
        }

        let value = match kind {
            FieldKind::Endpoints => endpoints(text).ok_or("a list of URLs or host:port pairs"),
            FieldKind::Path | FieldKind::Text | FieldKind::Secret => Ok(text.to_owned()),
            FieldKind::Bool => match text.to_ascii_lowercase().as_str() {
                "yes" | "on" => Ok(true),
                "no" | "off" => Ok(false),
                other => parse_bool(other).map_err(|_| "true or false"),
            }
            .map(|value| value.to_string()),
            FieldKind::Duration => {
                GoDuration::parse(text).map(|_| text.to_owned()).map_err(|_| "a duration, like 5s")
            }
            FieldKind::Count => {
                text.parse::<u32>().map(|count| count.to_string()).map_err(|_| "a number of bytes")
            }
        };

        self.values.insert(field, value.map_err(|wanted| format!("`{field}` must be {wanted}"))?);
        Ok(())
    }

    /// Checks the fields against each other, and splits `user:password` as `--user` does.
    pub(crate) fn finish(mut self) -> Result<Self, String> {
        let has = |field| self.values.contains_key(field);
        let has_password = has("password") || has("password-file");
        let problem = if !has("endpoints") && !has("discovery-srv") {
            Some("needs `endpoints` or `discovery-srv`")
        } else if has("password") && has("password-file") {
            Some("has both `password` and `password-file`; keep one")
        } else if has_password && !has("user") {
            Some("has a password but no `user`")
        } else if has("cert") != has("key") {
            Some("needs both `cert` and `key`, or neither")
        } else {
            None
        };
        if let Some(problem) = problem {
            return Err(format!("context {} {problem}", quote(&self.name)));
        }

        let user = self.value("user").unwrap_or_default().to_owned();
        match user.split_once(':') {
            Some(_) if self.values.contains_key("password-file") => {
                let name = quote(&self.name);
                return Err(format!("context {name} has both `user:password` and `password-file`"));
            }
            Some((name, password)) if !has_password && !name.is_empty() && !password.is_empty() => {
                self.values.extend([("user", name.to_owned()), ("password", password.to_owned())]);
            }
            Some(_) | None => {}
        }
        Ok(self)
    }

    /// Returns a copy that is safe to print.
    pub(crate) fn redacted(&self) -> Self {
        let mut copy = self.clone();
        for (field, _) in FIELDS.iter().filter(|(_, kind)| *kind == FieldKind::Secret) {
            copy.values.entry(field).and_modify(|value| *value = "(hidden)".to_owned());
        }
        copy
    }

    /// Formats the context as an entry of `contexts`, with `indent` before each line.
    pub(crate) fn to_yaml(&self, indent: &str) -> String {
        let mut text = format!("{indent}{}:\n", scalar(&self.name));
        for (field, kind) in FIELDS {
            let Some(value) = self.value(field) else { continue };
            text += &format!("{indent}  {field}:");
            if *kind == FieldKind::Endpoints {
                text.extend(value.split(',').map(|url| format!("\n{indent}    - {}", scalar(url))));
            } else {
                text += &format!(" {}", scalar(value));
            }
            text.push('\n');
        }
        text
    }
}

impl ContextList {
    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        self.contexts.iter().position(|context| context.name.eq_ignore_ascii_case(name))
    }

    pub(crate) fn is_current(&self, name: &str) -> bool {
        self.current.as_ref().is_some_and(|current| current.eq_ignore_ascii_case(name))
    }

    /// Returns the context called `name`, or a message with the closest name.
    pub(crate) fn find(&self, name: &str) -> Result<&Context, String> {
        self.position(name).map(|index| &self.contexts[index]).ok_or_else(|| {
            let names = self.contexts.iter().map(|context| context.name.as_str());
            let next = match closest(name, names) {
                Some(similar) => format!("did you mean {}?", quote(similar)),
                None => "see `etcdctl context list`".to_owned(),
            };
            format!("no context is named {}; {next}", quote(name))
        })
    }

    pub(super) fn parse(text: &str) -> Result<(Self, FileLayout), YamlError> {
        let mut list = Self::default();
        let mut layout = FileLayout::default();
        let Some(root) = syntax::parse(text)? else { return Ok((list, layout)) };
        let text_lines: Vec<&str> = text.lines().collect();

        for (key, entry) in known_entries(&root, &[CURRENT_KEY, CONTEXTS_KEY])? {
            if key == 0 {
                let name = single(entry)?;
                if name.len() > NAME_BYTES_MAX {
                    let message = format!("a context name has at most {NAME_BYTES_MAX} bytes");
                    return Err(YamlError::new(entry.line, message));
                }
                let is_none = name.is_empty() || name.eq_ignore_ascii_case(NO_CONTEXT);
                list.current = (!is_none).then(|| name.to_owned());
                layout.current = Some(entry.line);
                continue;
            }

            layout.contexts = Some(entry.line);
            let mut lines = BTreeMap::new();
            for entry in mapping(&entry.value)? {
                if let Some(first) = lines.insert(entry.key.to_ascii_lowercase(), entry.line) {
                    return Err(duplicate(&entry.key, entry.line, first));
                }
                list.contexts.push(context(entry)?);
                layout.spans.push(entry.line..=syntax::last_line(&text_lines, entry.line));
            }
        }
        Ok((list, layout))
    }
}

/// Checks that `name` can name a context.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    if name.eq_ignore_ascii_case(NO_CONTEXT) {
        return Err(format!("the name `{NO_CONTEXT}` means no context; choose another"));
    }
    let is_valid = |c: char| c.is_alphanumeric() || "-_.@/:+".contains(c);
    if name.len() > NAME_BYTES_MAX
        || !name.starts_with(char::is_alphanumeric)
        || !name.chars().all(is_valid)
    {
        return Err(format!(
            "a context name starts with a letter or digit, and has up to {NAME_BYTES_MAX} \
             letters, digits and characters of `-_.@/:+`"
        ));
    }
    Ok(())
}

/// Formats a YAML scalar, with quotes unless it is certain to be read back unchanged.
pub(super) fn scalar(text: &str) -> String {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:()".contains(c))
        && !text.starts_with(['-', ':'])
        && !text.ends_with(':')
        && !matches!(text, "" | "null");
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', "''")) }
}

fn context(entry: &MapEntry) -> Result<Context, YamlError> {
    check_name(&entry.key).map_err(|message| YamlError::new(entry.line, message))?;
    let mut context = Context::new(entry.key.clone());
    let names: Vec<&str> = FIELDS.iter().map(|(name, _)| *name).collect();
    for (index, field) in known_entries(&entry.value, &names)? {
        let (name, kind) = FIELDS[index];
        let text = match &field.value.shape {
            Shape::List(items) if kind == FieldKind::Endpoints => {
                let urls = items.iter().map(|item| text_of(item, name));
                urls.collect::<Result<Vec<_>, _>>()?.join(",")
            }
            Shape::Text(_) | Shape::List(_) | Shape::Map(_) => single(field)?.to_owned(),
        };
        context.set(name, kind, &text).map_err(|message| YamlError::new(field.line, message))?;
    }
    context.finish().map_err(|message| YamlError::new(entry.line, message))
}

/// Returns the entries of a mapping, each with the index of its key in `known`.
fn known_entries<'a>(
    value: &'a Located,
    known: &[&str],
) -> Result<Vec<(usize, &'a MapEntry)>, YamlError> {
    let mut found: Vec<(usize, &MapEntry)> = Vec::new();
    for entry in mapping(value)? {
        let key = entry.key.to_ascii_lowercase().replace('_', "-");
        let Some(index) = known.iter().position(|name| *name == key) else {
            return Err(unknown_key(entry, known));
        };

        if let Some((_, first)) = found.iter().find(|(other, _)| *other == index) {
            return Err(duplicate(&key, entry.line, first.line));
        }
        found.push((index, entry));
    }
    Ok(found)
}

/// Returns the error for an entry whose key is not one of `known`.
fn unknown_key(entry: &MapEntry, known: &[&str]) -> YamlError {
    // In `{password:secret}`, the key includes the value.
    let word = entry.key.split([':', '=', ' ']).next().unwrap_or_default();
    let word: String = word.chars().take(NAME_BYTES_MAX).collect();

    let next = match closest(&word, known.iter().copied()) {
        Some(similar) => format!("did you mean `{similar}`?"),
        None => format!("expected one of: {}", known.join(", ")),
    };
    let message = format!("unknown key {}; {next}", quote(word));
    YamlError::new(entry.line, message)
}

fn duplicate(key: &str, line: usize, first: usize) -> YamlError {
    YamlError::new(line, format!("{} is already defined on line {first}; keep one", quote(key)))
}

fn mapping(value: &Located) -> Result<&[MapEntry], YamlError> {
    match &value.shape {
        Shape::Map(entries) => Ok(entries),
        Shape::Text(text) if text.is_empty() => Ok(&[]),
        Shape::Text(_) | Shape::List(_) => {
            Err(YamlError::new(value.line, "expected lines of the form `key: value`"))
        }
    }
}

fn single(entry: &MapEntry) -> Result<&str, YamlError> {
    text_of(&entry.value, &entry.key)
}

fn text_of<'a>(value: &'a Located, key: &str) -> Result<&'a str, YamlError> {
    match &value.shape {
        Shape::Text(text) => Ok(text),
        Shape::List(_) | Shape::Map(_) => {
            let message = format!("expected a single value for `{key}`; check the indentation");
            Err(YamlError::new(value.line, message))
        }
    }
}

/// Normalizes a comma-separated list of endpoints. Rejects `user:password@`, which `context list`
/// would print.
fn endpoints(text: &str) -> Option<String> {
    let mut urls = Vec::new();
    for url in text.split(',').map(str::trim) {
        let has_user = url.contains('@') && !url.starts_with("unix");
        if url.is_empty() || has_user || url.contains(|c: char| c.is_whitespace() || c == '"') {
            return None;
        }
        urls.push(match UrlParts::split(url) {
            Ok(UrlParts { scheme, is_opaque: false, .. }) => {
                format!("{scheme}{}", &url[scheme.len()..])
            }
            Ok(_) | Err(_) => url.to_owned(),
        });
    }
    Some(urls.join(","))
}
