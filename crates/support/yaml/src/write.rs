//! Writes YAML in the style of `kubectl`: two-space indentation, lists not indented under their
//! key, and multi-line strings as block scalars.
//!
//! A string is unquoted only if every YAML parser reads it as a string.

use std::fmt::Write as _;

use crate::YamlNode;
use crate::read::scalar::is_plain_text;

impl YamlNode {
    /// Encodes the value as a YAML document with a trailing newline.
    pub fn to_yaml(&self) -> String {
        let mut text = String::new();
        match self {
            Self::Map(entries) if !entries.is_empty() => lines(&mut text, self, 0),
            Self::List(items) if !items.is_empty() => lines(&mut text, self, 0),
            Self::Null
            | Self::Bool(_)
            | Self::Number(_)
            | Self::Text(_)
            | Self::List(_)
            | Self::Map(_) => {
                text.push_str(&inline(self, 2));
                text.push('\n');
            }
        }
        text
    }
}

/// Writes a nonempty object or list in block style.
fn lines(text: &mut String, node: &YamlNode, indent: usize) {
    match node {
        YamlNode::Map(entries) => {
            for (name, value) in entries {
                text.push_str(&" ".repeat(indent));
                text.push_str(&name_text(name));
                text.push(':');
                write_value(text, value, indent);
            }
        }
        YamlNode::List(items) => {
            for item in items {
                text.push_str(&" ".repeat(indent));
                text.push_str("- ");
                if has_lines(item) {
                    // The item's first line follows the dash, so drop its indentation.
                    let mut inner = String::new();
                    lines(&mut inner, item, indent + 2);
                    text.push_str(&inner[indent + 2..]);
                } else {
                    text.push_str(&inline(item, indent + 2));
                    text.push('\n');
                }
            }
        }
        YamlNode::Null | YamlNode::Bool(_) | YamlNode::Number(_) | YamlNode::Text(_) => {}
    }
}

fn write_value(text: &mut String, value: &YamlNode, indent: usize) {
    if has_lines(value) {
        text.push('\n');
        let indent = if matches!(value, YamlNode::List(_)) { indent } else { indent + 2 };
        lines(text, value, indent);
        return;
    }
    text.push(' ');
    text.push_str(&inline(value, indent + 2));
    text.push('\n');
}

fn has_lines(node: &YamlNode) -> bool {
    match node {
        YamlNode::Map(entries) => !entries.is_empty(),
        YamlNode::List(items) => !items.is_empty(),
        YamlNode::Null | YamlNode::Bool(_) | YamlNode::Number(_) | YamlNode::Text(_) => false,
    }
}

/// Formats a scalar or empty collection that follows a key or a dash. `indent` applies to the lines
/// of a block scalar.
fn inline(node: &YamlNode, indent: usize) -> String {
    match node {
        YamlNode::Null => "null".to_owned(),
        YamlNode::Bool(value) => value.to_string(),
        YamlNode::Number(digits) => digits.clone(),
        YamlNode::Text(text) => block(text, indent).unwrap_or_else(|| name_text(text)),
        YamlNode::List(_) => "[]".to_owned(),
        YamlNode::Map(_) => "{}".to_owned(),
    }
}

fn name_text(text: &str) -> String {
    if is_plain_text(text) { text.to_owned() } else { quoted(text) }
}

/// Formats a multi-line string as a block scalar. Returns `None` if it would not round-trip.
fn block(text: &str, indent: usize) -> Option<String> {
    let body = text.strip_suffix('\n').unwrap_or(text);
    let is_simple = |line: &str| !line.ends_with([' ', '\t']) && line.chars().all(is_printable);
    // A parser infers the block's indentation from its first line, so that line cannot start with
    // whitespace.
    let has_valid_start = !body.starts_with([' ', '\t', '\n']) && !body.is_empty();
    if !text.contains('\n')
        || !has_valid_start
        || body.ends_with('\n')
        || !body.split('\n').all(is_simple)
    {
        return None;
    }

    let mut block = if body.len() == text.len() { "|-" } else { "|" }.to_owned();
    for line in body.split('\n') {
        block.push('\n');
        if !line.is_empty() {
            block.push_str(&" ".repeat(indent));
            block.push_str(line);
        }
    }
    Some(block)
}

/// Returns whether `c` may appear unescaped in a block scalar or a quoted string.
fn is_printable(c: char) -> bool {
    match c {
        '\t' | ' '..='~' => true,
        '\u{a0}'..='\u{d7ff}' => !matches!(c, '\u{2028}' | '\u{2029}'),
        '\u{e000}'..='\u{fffd}' => c != '\u{feff}',
        _ => c > '\u{ffff}',
    }
}

fn quoted(text: &str) -> String {
    let mut quoted = String::from("\"");
    for c in text.chars() {
        match c {
            '"' => quoted.push_str("\\\""),
            '\\' => quoted.push_str("\\\\"),
            '\n' => quoted.push_str("\\n"),
            '\t' => quoted.push_str("\\t"),
            '\r' => quoted.push_str("\\r"),
            _ if is_printable(c) => quoted.push(c),
            // Writing to a string cannot fail.
            _ => write!(quoted, "\\u{:04x}", u32::from(c)).unwrap_or_default(),
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read;

    #[test]
    fn output_matches_kubectl_style() {
        let json = br#"{"a":{"b":[{"c":1,"d":["x"]},{}],"e":"true","f":"on e","g":[]},
            "script":"if a\n  b\n\nend\n","when":"2020-01-02T03:04:05Z","zone":"a: b"}"#;
        let expected = "\
a:
  b:
  - c: 1
    d:
    - x
  - {}
  e: \"true\"
  f: on e
  g: []
script: |
  if a
    b

  end
when: \"2020-01-02T03:04:05Z\"
zone: \"a: b\"
";
        assert_eq!(YamlNode::from_json(json).unwrap().to_yaml(), expected);
    }

    fn random_text(random: &mut fastrand::Rng) -> String {
        const PARTS: [&str; 30] = [
            "a", "b c", "\n", "\n", " ", ":", ": ", "#", " #", "-", "- ", "'", "\"", "\\", "\t",
            "~", "1", ".5", "0x", "yes", "null", "|", "%", "@", "{", "]", "\u{e9}", "\u{85}",
            "\u{feff}", "\r",
        ];
        (0..random.usize(..6)).map(|_| PARTS[random.usize(..PARTS.len())]).collect()
    }

    fn random_node(random: &mut fastrand::Rng, depth: usize) -> YamlNode {
        match random.u8(..if depth == 0 { 5 } else { 9 }) {
            0 => YamlNode::Null,
            1 => YamlNode::Bool(random.bool()),
            2 => YamlNode::Number(random.i64(..).to_string()),
            3 | 4 => YamlNode::Text(random_text(random)),
            5 | 6 => YamlNode::List(
                (0..random.usize(..4)).map(|_| random_node(random, depth - 1)).collect(),
            ),
            _ => {
                let count = random.usize(..4);
                let entry = |_| (random_text(random), random_node(random, depth - 1));
                YamlNode::Map((0..count).map(entry).collect())
            }
        }
    }

    #[test]
    fn written_documents_round_trip() {
        let seed = fastrand::u64(..);
        let mut random = fastrand::Rng::with_seed(seed);
        for _ in 0..20_000 {
            let node = random_node(&mut random, 4);
            let text = node.to_yaml();
            let found = read(text.as_bytes()).map(|file| file.root);
            assert_eq!(found.as_ref(), Ok(&node), "seed {seed}\n{text}");
            assert_eq!(YamlNode::from_json(node.to_json().as_bytes()), Ok(node), "seed {seed}");
        }
    }
}
