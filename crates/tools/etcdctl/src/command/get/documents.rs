//! `get -o`: decodes values and prints them as YAML or JSON documents.
//!
//! This is a separate flag because `-w` must print the server's response byte for byte as etcdctl
//! does.

use quoin_api::mvccpb::KeyValue;
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagValues};
use quoin_cli::output;
use quoin_gocompat::{one_line, quote};
use quoin_kubernetes::{DecodedValue, open_compressed};
use quoin_yaml::YamlNode;

pub(super) const FLAG: Flag =
    Flag::text("output", "decode values, including Kubernetes objects, as yaml or json")
        .letter('o');

/// The flags that conflict with `--output`.
const CONFLICTING_FLAGS: [&str; 5] =
    ["write-out", "hex", "keys-only", "count-only", "print-value-only"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DocumentFormat {
    Yaml,
    /// One line of JSON per value.
    Json,
}

impl DocumentFormat {
    /// Parses `--output`. Returns `None` if the flag is unset.
    pub(super) fn read(flags: &FlagValues) -> Result<Option<Self>, Exit> {
        let form = match flags.text(FLAG.name).as_str() {
            "" => return Ok(None),
            "yaml" => Self::Yaml,
            "json" => Self::Json,
            other => {
                let other = quote(other.as_bytes());
                return Err(Exit::bad_feature(format!(
                    "--output must be yaml or json, not {other}"
                )));
            }
        };
        if let Some(other) = CONFLICTING_FLAGS.iter().find(|other| flags.is_set(other)) {
            let message = format!("`--output` and `--{other}` cannot be set at the same time");
            return Err(Exit::bad_arguments(message));
        }
        Ok(Some(form))
    }

    /// Prints each value as a document. Values that cannot be decoded are reported on stderr, and
    /// make the command fail after printing the rest.
    pub(super) fn print(self, pairs: &[KeyValue]) -> Result<(), Exit> {
        let mut all_decoded = true;
        for pair in pairs {
            let key = one_line(&pair.key);
            let content = match open_compressed(&pair.value) {
                Ok(content) => content,
                Err(refusal) => {
                    all_decoded = false;
                    output::eprint(&format!("{key}: {refusal}\n"));
                    continue;
                }
            };

            if matches!(content, DecodedValue::Object { has_unknown_fields: true, .. }) {
                let what = "has fields newer than this etcdctl, which are not shown";
                output::eprint(&format!("{key} {what}\n"));
            }
            let node = match content {
                DecodedValue::Object { node, .. } => node,
                DecodedValue::Text(text) => YamlNode::Text(text),
            };

            let heading = if pairs.len() > 1 { format!("---\n# {key}\n") } else { String::new() };
            output::print(&match self {
                Self::Yaml => format!("{heading}{}", node.to_yaml()),
                Self::Json => format!("{}\n", node.to_json()),
            })?;
        }

        if all_decoded { Ok(()) } else { Err(Exit::silent()) }
    }
}
