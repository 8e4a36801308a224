//! Reads the YAML of a context file, in which every scalar is text.
//!
//! YAML's types would turn the user `007` into `7`, so such a scalar is taken from its line.

use quoin_yaml::{WrittenNode, WrittenShape, YamlError, YamlNode};

/// A value and its position.
#[derive(Debug)]
pub(super) struct Located {
    pub(super) line: usize,
    pub(super) shape: Shape,
}

#[derive(Debug)]
pub(super) enum Shape {
    /// A scalar. Null is the empty string.
    Text(String),
    List(Vec<Located>),
    Map(Vec<MapEntry>),
}

#[derive(Debug)]
pub(super) struct MapEntry {
    pub(super) key: String,
    pub(super) line: usize,
    pub(super) value: Located,
}

/// Decodes UTF-8. Every line of the result has a final `\n`, so that lines can be replaced.
pub(super) fn decode(bytes: &[u8]) -> Result<String, YamlError> {
    let text = str::from_utf8(bytes).map_err(|error| {
        let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        YamlError::new(line, "save the file as UTF-8")
    })?;

    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    Ok(text.split_terminator(['\r', '\n']).flat_map(|line| [line, "\n"]).collect())
}

/// Parses the only document of `text`. Returns `None` if there is none.
pub(super) fn parse(text: &str) -> Result<Option<Located>, YamlError> {
    let documents = quoin_yaml::documents(text.as_bytes()).into_iter().collect::<Result<_, _>>();
    let mut documents: Vec<WrittenNode> = documents
        .map_err(|error| YamlError::new(error.line, format!("invalid YAML: {}", error.problem)))?;
    documents.retain(|document| !document.is_null());
    if let Some(second) = documents.get(1) {
        return Err(YamlError::new(second.line, "a second YAML document; merge it into the first"));
    }

    let lines: Vec<&str> = text.lines().collect();
    documents.first().map(|root| located(root, &lines)).transpose()
}

fn located(node: &WrittenNode, lines: &[&str]) -> Result<Located, YamlError> {
    let shape = match &node.shape {
        WrittenShape::Scalar(YamlNode::Text(text)) => Shape::Text(text.clone()),
        WrittenShape::Scalar(_) => {
            let spelling = node.spelling(lines);
            let is_empty = node.is_null() && !["Null", "NULL"].contains(&spelling.as_str());
            Shape::Text(if is_empty { String::new() } else { spelling })
        }
        WrittenShape::List(items) => {
            Shape::List(items.iter().map(|item| located(item, lines)).collect::<Result<_, _>>()?)
        }
        WrittenShape::Map(entries) => Shape::Map(
            entries
                .iter()
                .map(|(key, value)| entry(key, value, lines))
                .collect::<Result<_, _>>()?,
        ),
    };

    Ok(Located { line: node.line, shape })
}

fn entry(key: &WrittenNode, value: &WrittenNode, lines: &[&str]) -> Result<MapEntry, YamlError> {
    let Located { line, shape: Shape::Text(key) } = located(key, lines)? else {
        return Err(YamlError::new(key.line, "a key must be a single word"));
    };
    Ok(MapEntry { key, line, value: located(value, lines)? })
}

/// Returns the last line of the entry whose key is on line `first`, judging by the indentation.
pub(super) fn last_line(lines: &[&str], first: usize) -> usize {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let is_content =
        |line: &str| !line.trim_start().is_empty() && !line.trim_start().starts_with('#');

    let own_indent = lines.get(first - 1).map_or(0, |line| indent(line));
    let later =
        (first + 1..).zip(&lines[first.min(lines.len())..]).filter(|(_, line)| is_content(line));
    later
        .take_while(|(_, line)| indent(line) > own_indent)
        .last()
        .map_or(first, |(number, _)| number)
}
