//! Fuzzes the decoding of untrusted values as Kubernetes objects.

use quoin_kubernetes::{DecodedValue, open, replace};
use quoin_yaml::YamlNode;

/// Decodes the input as a Kubernetes value. An unmodified object must re-encode to the same bytes.
/// After a field is removed, encoding must either fail or produce a decodable value.
pub fn kubernetes(data: &[u8]) {
    let Ok(DecodedValue::Object { node, .. }) = open(data) else { return };
    assert_eq!(replace(data, &node).as_deref(), Ok(data));
    let YamlNode::Map(mut fields) = node else { return };
    fields.remove("metadata");
    if let Ok(value) = replace(data, &YamlNode::Map(fields)) {
        assert!(matches!(open(&value), Ok(DecodedValue::Object { .. })), "{value:?}");
    }
}

/// Returns the seed corpus: a pod with a name and a container, and a custom resource.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let pod =
        b"k8s\0\x0a\x09\x0a\x02v1\x12\x03Pod\x12\x10\x0a\x05\x0a\x03web\x12\x07\x12\x05\x0a\x03app";
    vec![pod.to_vec(), br#"{"kind":"Widget","metadata":{"name":"a"},"size":[1,2.5]}"#.to_vec()]
}
