//! Derives the JSON value that etcd and Kubernetes get from a YAML file.
//!
//! They parse it with Go's yaml.v2, and convert the result to JSON. A value therefore has its YAML
//! 1.1 type (`yes` is true, `010` is 8) and its JSON form (keys are sorted strings, `2e9` is an
//! integer). Of two equal keys the later wins, even if it comes from a merge.
//!
//! Invariants:
//! - Unreadable input is an error; content is never silently treated as absent.
//! - Only the first document is read, and the result reports whether more follow.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::{WrittenNode, WrittenShape, YamlError, YamlNode, documents};

const MERGE_KEY: &str = "<<";

/// A parsed YAML file.
#[derive(Debug, PartialEq)]
pub struct YamlFile {
    /// The value of the first document; null if there is none.
    pub root: YamlNode,
    /// The documents as they are written, up to the line of the first error.
    pub documents: Vec<WrittenNode>,
    /// The line of the first content after the first document. etcd ignores it.
    pub ignored_line: Option<usize>,
}

/// Parses a YAML file.
///
/// # Errors
/// Fails if the first document is malformed, or has no JSON form.
pub fn read(bytes: &[u8]) -> Result<YamlFile, YamlError> {
    let text = String::from_utf8_lossy(bytes);
    let lines: Vec<&str> = text.trim_start_matches('\u{feff}').lines().collect();

    let mut all = documents(bytes).into_iter();
    let first = all.next().transpose()?;
    let root = first.as_ref().map_or(Ok(YamlNode::Null), |root| value_of(root, &lines))?;
    let mut file = YamlFile { root, documents: Vec::from_iter(first), ignored_line: None };

    for later in all {
        let document = match later {
            Ok(document) => Some(document),
            // A line without a colon is a whole document, so the error comes after it.
            Err(error) if matches!(file.root, YamlNode::Text(_)) => return Err(error),
            Err(error) => {
                file.ignored_line.get_or_insert(error.line);
                before_line(bytes, error.line).into_iter().nth(file.documents.len())
            }
        };

        let Some(document) = document else { break };
        if !document.is_null() {
            file.ignored_line = Some(file.ignored_line.unwrap_or(usize::MAX).min(document.line));
        }
        file.documents.push(document);
    }
    Ok(file)
}

/// Returns the well-formed documents in the text before `line`.
fn before_line(bytes: &[u8], line: usize) -> Vec<WrittenNode> {
    let lines = bytes.split_inclusive(|byte| *byte == b'\n').take(line - 1);
    documents(&bytes[..lines.map(<[u8]>::len).sum()]).into_iter().flatten().collect()
}

fn value_of(node: &WrittenNode, lines: &[&str]) -> Result<YamlNode, YamlError> {
    match &node.shape {
        WrittenShape::Scalar(YamlNode::Number(digits))
            if !digits.parse().is_ok_and(f64::is_finite) =>
        {
            // A hash such as `12e4567` overflows as a number, so it is a string in etcd.
            let spelling = node.spelling(lines);
            match spelling.parse::<f64>() {
                Ok(_) => Ok(YamlNode::Text(spelling)),
                Err(_) => Err(YamlError::new(
                    node.line,
                    "the number is not finite; put a string in quotes",
                )),
            }
        }
        WrittenShape::Scalar(scalar) => Ok(scalar.clone()),
        WrittenShape::List(items) => items
            .iter()
            .map(|item| value_of(item, lines))
            .collect::<Result<_, _>>()
            .map(YamlNode::List),
        WrittenShape::Map(_) => {
            let mut fields = BTreeMap::new();
            add_fields(node, lines, &mut fields)?;
            Ok(YamlNode::Map(fields))
        }
    }
}

fn add_fields(
    mapping: &WrittenNode,
    lines: &[&str],
    fields: &mut BTreeMap<String, YamlNode>,
) -> Result<(), YamlError> {
    let WrittenShape::Map(entries) = &mapping.shape else {
        return Err(YamlError::new(mapping.line, "`<<` needs a mapping, or a list of mappings"));
    };

    for (key, value) in entries {
        // In quotes, it is an ordinary key.
        let is_merge = key.text() == Some(MERGE_KEY) && key.columns.len() == MERGE_KEY.len();
        match &value.shape {
            // The first mapping of the list wins.
            WrittenShape::List(items) if is_merge => {
                items.iter().rev().try_for_each(|item| add_fields(item, lines, fields))?;
            }
            _ if is_merge => add_fields(value, lines, fields)?,
            _ => drop(fields.insert(name_of(key, lines)?, value_of(value, lines)?)),
        }
    }
    Ok(())
}

fn name_of(key: &WrittenNode, lines: &[&str]) -> Result<String, YamlError> {
    match value_of(key, lines)? {
        YamlNode::Text(name) | YamlNode::Number(name) => Ok(name),
        YamlNode::Bool(value) => Ok(value.to_string()),
        YamlNode::Null | YamlNode::List(_) | YamlNode::Map(_) => {
            Err(YamlError::new(key.line, "a key must be a single word"))
        }
    }
}
