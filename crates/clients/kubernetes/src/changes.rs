//! Diffs two stored values and finds the field manager that made the last change.

use std::ops::Range;

use imara_diff::{Algorithm, Diff, Hunk, InternedInput, Token};
use quoin_gocompat::escape_controls;
use quoin_yaml::YamlNode;

use crate::{DecodedValue, open_compressed};

/// Lines of context around each change.
const CONTEXT_LINES: u32 = 2;

/// Returns a line diff of two values, with objects rendered as YAML. `None` means that the key does
/// not exist.
pub fn difference(old: Option<&[u8]>, new: Option<&[u8]>) -> String {
    let (old, new) = (document(old), document(new));
    let input = InternedInput::new(old.as_str(), new.as_str());
    let mut diff = Diff::compute(Algorithm::Myers, &input);
    diff.postprocess_lines(&input);
    let hunks: Vec<Hunk> = diff.hunks().collect();

    let lines = |sign: char, side: &[Token], range: Range<u32>| -> String {
        let tokens = side.iter().take(range.end as usize).skip(range.start as usize);
        let lines = tokens.map(|token| input.interner[*token].trim_end_matches('\n'));
        lines.map(|line| format!("{sign} {}\n", escape_controls(line.as_bytes()))).collect()
    };

    // Hunks whose contexts touch form one group.
    let groups =
        hunks.chunk_by(|one, next| next.before.start - one.before.end <= 2 * CONTEXT_LINES);
    let group_text = |group: &[Hunk]| {
        let mut text = String::new();
        let mut shown = group[0].before.start.saturating_sub(CONTEXT_LINES);
        for Hunk { before, after } in group {
            text += &lines(' ', &input.before, shown..before.start);
            text += &lines('-', &input.before, before.clone());
            text += &lines('+', &input.after, after.clone());
            shown = before.end;
        }
        text + &lines(' ', &input.before, shown..shown + CONTEXT_LINES)
    };
    groups.map(group_text).collect::<Vec<_>>().join("  ...\n")
}

fn document(value: Option<&[u8]>) -> String {
    let Some(value) = value else {
        return String::new();
    };
    match open_compressed(value) {
        Ok(DecodedValue::Object { mut node, .. }) => {
            // `managedFields` changes on every write and would bury the real change.
            if let YamlNode::Map(fields) = &mut node
                && let Some(YamlNode::Map(metadata)) = fields.get_mut("metadata")
            {
                metadata.remove("managedFields");
            }
            node.to_yaml()
        }
        Ok(DecodedValue::Text(text)) => text,
        Err(error) => format!("({} bytes; {error})", value.len()),
    }
}

/// Returns the field manager that last changed a Kubernetes object, if `managedFields` records one.
pub fn last_writer(value: &[u8]) -> Option<String> {
    let Ok(DecodedValue::Object { node: YamlNode::Map(mut object), .. }) = open_compressed(value)
    else {
        return None;
    };
    let Some(YamlNode::Map(mut metadata)) = object.remove("metadata") else { return None };
    let Some(YamlNode::List(entries)) = metadata.remove("managedFields") else { return None };
    let text = |entry: &YamlNode, name: &str| match entry {
        YamlNode::Map(fields) => match fields.get(name) {
            Some(YamlNode::Text(text)) => Some(text.clone()),
            Some(_) | None => None,
        },
        YamlNode::Null
        | YamlNode::Bool(_)
        | YamlNode::Number(_)
        | YamlNode::Text(_)
        | YamlNode::List(_) => None,
    };
    let last = entries.iter().max_by_key(|entry| text(entry, "time"))?;
    text(last, "manager")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_compares_objects_by_field() {
        let object = |size: u8| {
            let managed =
                format!(r#"{{"managedFields":[{{"manager":"m{size}","time":"{size}"}}]}}"#);
            format!(r#"{{"a":1,"b":2,"c":3,"metadata":{managed},"size":{size}}}"#)
        };
        let (old, new) = (object(4), object(5));
        let found = difference(Some(old.as_bytes()), Some(new.as_bytes()));
        assert_eq!(found, "  c: 3\n  metadata: {}\n- size: 4\n+ size: 5\n");
        assert_eq!(last_writer(new.as_bytes()), Some("m5".to_owned()));
        assert_eq!(last_writer(b"{}"), None);
        let binary_diff = difference(None, Some(b"\xff"));
        let expected = "+ (1 bytes; the value is neither text nor a Kubernetes object)\n";
        assert_eq!(binary_diff, expected);
    }
}
