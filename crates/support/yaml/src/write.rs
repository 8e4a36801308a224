//! Writes YAML in the style of `kubectl`: two-space indentation, lists not indented under their
//! key, and multi-line strings as block scalars.

use serde::{Serialize, Serializer};

use crate::YamlNode;

impl YamlNode {
    /// Encodes the value as a YAML document with a trailing newline.
    pub fn to_yaml(&self) -> String {
        let options = serde_saphyr::ser_options! { folded_wrap_chars: usize::MAX };
        serde_saphyr::to_string_with_options(self, options).expect("every JSON value is YAML")
    }
}

impl Serialize for YamlNode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => serializer.serialize_unit(),
            Self::Bool(value) => serializer.serialize_bool(*value),
            Self::Number(digits) => match digits.parse() {
                Ok(integer) => serializer.serialize_i128(integer),
                Err(_) => serializer.serialize_f64(digits.parse().unwrap_or(f64::NAN)),
            },
            Self::Text(text) => serializer.serialize_str(text),
            Self::List(items) => items.serialize(serializer),
            Self::Map(fields) => fields.serialize(serializer),
        }
    }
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
        const PARTS: [&str; 36] = [
            "a", "b c", "\n", "\n", " ", ":", ": ", "#", " #", "-", "- ", "'", "\"", "\\", "\t",
            "~", "1", ".5", "0x", "yes", "null", "|", "%", "@", "{", "]", "\u{e9}", "\u{85}",
            "\u{feff}", "\r", "<<", "\u{1b}", "\u{9b}", "\u{2028}", "0", "_",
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
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..5_000 {
            let node = random_node(&mut random, 4);
            let text = node.to_yaml();
            let found = read(text.as_bytes()).map(|file| file.root);
            assert_eq!(found.as_ref(), Ok(&node), "{text}");
            assert!(!text.contains(|c: char| c.is_control() && !"\n\t".contains(c)), "{text:?}");
            assert_eq!(YamlNode::from_json(node.to_json().as_bytes()), Ok(node));
        }
    }
}
