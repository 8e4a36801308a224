//! Converts a stored value to editable text and back.

use quoin_yaml::YamlNode;

use crate::{DecodedValue, PLAIN_BYTES_MAX, UnreadableValue, cbor, decompress, open, replace};

/// A stored value, rendered for a text editor.
#[derive(Debug)]
pub struct Editable {
    /// The initial contents of the editor.
    pub text: Vec<u8>,
    /// Whether the text is a Kubernetes object as YAML, as opposed to the raw value.
    pub is_object: bool,
}

impl Editable {
    /// Renders `value`, stored at the key `name`, for editing.
    ///
    /// # Errors
    /// Fails if the value cannot be shown as text.
    pub fn new(name: &str, value: &[u8]) -> Result<Self, UnreadableValue> {
        let value = &*decompress(value, PLAIN_BYTES_MAX)?;
        let (node, has_unknown_fields) = match open(value) {
            // JSON that is not a Kubernetes object is edited as is, keeping its formatting and
            // order.
            Ok(DecodedValue::Object { node, .. })
                if !is_kubernetes_object(&node) && !value.starts_with(cbor::PREFIX) =>
            {
                return Ok(Self { text: value.into(), is_object: false });
            }
            Ok(DecodedValue::Object { node, has_unknown_fields }) => (node, has_unknown_fields),
            Ok(DecodedValue::Text(text)) => {
                return Ok(Self { text: text.into(), is_object: false });
            }
            Err(error) => return Err(error),
        };

        let newer = match has_unknown_fields {
            true => "# Fields newer than this etcdctl are not shown and stay as they are.\n",
            false => "",
        };
        let text =
            format!("# {name}\n# Nothing is stored if nothing changes.\n{newer}{}", node.to_yaml());
        Ok(Self { text: text.into(), is_object: true })
    }

    /// Converts the edited text to the value to store. Returns `None` if the value is unchanged.
    /// The result is never compressed.
    ///
    /// # Errors
    /// Fails if the text is not valid YAML or not a valid object.
    pub fn value(&self, old: &[u8], mut edited: Vec<u8>) -> Result<Option<Vec<u8>>, String> {
        // Most editors add a final newline; drop it if the original had none.
        if !self.is_object && !self.text.ends_with(b"\n") {
            edited.pop_if(|last| *last == b'\n');
        }
        if edited == self.text {
            return Ok(None);
        }

        let old = &*decompress(old, PLAIN_BYTES_MAX).map_err(|error| error.to_string())?;
        let value = if self.is_object {
            let file = quoin_yaml::read(&edited).map_err(|error| error.to_string())?;
            if file.ignored_line.is_some() {
                return Err("the text has more than one document".to_owned());
            }
            replace(old, &file.root)?
        } else {
            edited
        };
        Ok(Some(value).filter(|value| value != old))
    }
}

fn is_kubernetes_object(node: &YamlNode) -> bool {
    match node {
        YamlNode::Map(fields) => {
            ["apiVersion", "kind"].iter().all(|name| fields.contains_key(*name))
        }
        YamlNode::Null
        | YamlNode::Bool(_)
        | YamlNode::Number(_)
        | YamlNode::Text(_)
        | YamlNode::List(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(old: &str, edit: impl Fn(&str) -> String, expected: Result<Option<&str>, &str>) {
        let shown = Editable::new("k", old.as_bytes()).unwrap();
        let edited = edit(str::from_utf8(&shown.text).unwrap());
        let value = shown.value(old.as_bytes(), edited.into());
        let expected = expected.map(|value| value.map(|text| text.as_bytes().to_vec()));
        assert_eq!(value, expected.map_err(str::to_owned));
    }

    #[test]
    fn only_changed_values_are_stored() {
        check("plain", |text| format!("{text}\n"), Ok(None));
        check("plain", |_| "new\n".to_owned(), Ok(Some("new")));
        check("line\n", |_| "new\n".to_owned(), Ok(Some("new\n")));
        let other = "{\"b\": 1.0,  \"a\": \"x\"}\n";
        check(other, |text| text.replace('x', "y"), Ok(Some("{\"b\": 1.0,  \"a\": \"y\"}\n")));
        let object = "{\"kind\": \"K\", \"b\": 1,  \"a\": \"x\", \"apiVersion\": \"v1\"}\n";
        let changed = "{\"a\":\"z\",\"apiVersion\":\"v1\",\"b\":1,\"kind\":\"K\"}\n";
        check(object, str::to_owned, Ok(None));
        check(object, |text| text.replace("a: x", "a:  'x' # same"), Ok(None));
        check(object, |text| text.replace("a: x", "a: z"), Ok(Some(changed)));
        check(
            object,
            |text| format!("{text}---\na: b"),
            Err("the text has more than one document"),
        );
        check(object, |_| "- 1\n".to_owned(), Err("expected an object, found array"));
    }
}
