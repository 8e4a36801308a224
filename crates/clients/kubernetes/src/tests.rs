//! Tests with values built in code. `tests/` covers values of every kind from the Kubernetes
//! encoder.

use super::*;
use crate::wire::{put_bytes, put_int};

/// Returns a pod as a newer release might store it, with an unknown field 99 in its spec.
fn pod() -> Vec<u8> {
    let mut metadata = Vec::new();
    put_bytes(&mut metadata, 1, b"web");
    let mut container = Vec::new();
    put_bytes(&mut container, 1, b"app");
    put_int(&mut container, 98, 5);
    let mut spec = Vec::new();
    put_bytes(&mut spec, 2, &container);
    put_bytes(&mut spec, 99, b"new");
    let mut raw = Vec::new();
    put_bytes(&mut raw, 1, &metadata);
    put_bytes(&mut raw, 2, &spec);
    ObjectEnvelope { api_version: "v1".to_owned(), kind: "Pod".to_owned(), raw }.encode()
}

fn object(value: &[u8]) -> (YamlNode, bool) {
    match open(value) {
        Ok(DecodedValue::Object { node, has_unknown_fields }) => (node, has_unknown_fields),
        other => panic!("{other:?}"),
    }
}

#[test]
fn decoded_object_matches_kubectl() {
    let (node, has_unknown_fields) = object(&pod());
    assert!(has_unknown_fields);
    let expected = "\
apiVersion: v1
kind: Pod
metadata:
  name: web
spec:
  containers:
  - name: app
    resources: {}
status: {}
";
    assert_eq!(node.to_yaml(), expected);
    assert_eq!(replace(&pod(), &node), Ok(pod()));
}

/// A user edits one field with a tool that is older than the cluster.
#[test]
fn unknown_fields_survive_an_edit() {
    let yaml = object(&pod()).0.to_yaml().replace("name: app", "image: new\n    name: app");
    let changed = quoin_yaml::read(yaml.as_bytes()).unwrap().root;
    let stored = replace(&pod(), &changed).unwrap();
    let (node, has_unknown_fields) = object(&stored);
    assert_eq!((node, has_unknown_fields), (changed, true));
    let has = |part: &[u8]| stored.windows(part.len()).any(|window| window == part);
    assert!(has(b"\x9a\x06\x03new"), "field 99 of the spec");
    assert!(has(b"\x90\x06\x05"), "field 98 of the container");
}

#[test]
fn errors_include_the_field_path() {
    let (node, _) = object(&pod());
    let yaml = node.to_yaml();
    for (from, to, error) in [
        ("name: app", "nam: app", ".spec.containers[0].nam: unknown field"),
        ("kind: Pod", "kind: Service", "kind must stay Pod"),
        ("status: {}", "status: x", ".status: unexpected string"),
        (
            "name: web",
            "generation: 1.5",
            ".metadata.generation: 1.5 is not an integer or is out of range",
        ),
        (
            "resources: {}",
            "resources: {limits: {cpu: x}}",
            ".spec.containers[0].resources.limits[cpu]: \"x\" is not a quantity like 500m or 2Gi",
        ),
    ] {
        let changed = quoin_yaml::read(yaml.replace(from, to).as_bytes()).unwrap().root;
        assert_eq!(replace(&pod(), &changed), Err(error.to_owned()));
    }
}

#[test]
fn json_text_binary_and_encrypted_values_are_recognized() {
    let resource = b"{\"kind\":\"Widget\",\"apiVersion\":\"x/v1\",\"spec\":{\"size\":3}}\n";
    let (node, _) = object(resource);
    assert_eq!(replace(resource, &node), Ok(resource.to_vec()));
    let changed = YamlNode::from_json(br#"{"spec":{"size":4},"kind":"Widget"}"#).unwrap();
    let expected = b"{\"kind\":\"Widget\",\"spec\":{\"size\":4}}\n";
    assert_eq!(replace(resource, &changed), Ok(expected.to_vec()));
    assert_eq!(open(b"plain"), Ok(DecodedValue::Text("plain".to_owned())));
    assert_eq!(open(b"\xff"), Err(UnreadableValue::Binary));
    let encrypted = open(b"k8s:enc:aescbc:v1:key1:\x01\xff:\x02");
    assert_eq!(encrypted, Err(UnreadableValue::Encrypted("aescbc:v1:key1".to_owned())));
    let foreign =
        ObjectEnvelope { api_version: "x/v1".to_owned(), kind: "Y".to_owned(), raw: vec![] };
    assert_eq!(open(&foreign.encode()), Err(UnreadableValue::UnknownKind("x/v1 Y".to_owned())));
}

/// Any client with write access can store arbitrary bytes.
#[test]
fn corrupt_values_never_panic() {
    let whole = pod();
    for length in 0..whole.len() {
        drop(open(&whole[..length]));
        for bit in 0..8 {
            let mut corrupt = whole.clone();
            corrupt[length] ^= 1 << bit;
            if let Ok(DecodedValue::Object { node, .. }) = open(&corrupt) {
                assert_eq!(replace(&corrupt, &node), Ok(corrupt));
            }
        }
    }
}

/// A kind with a recursive schema must not overflow the stack.
#[test]
fn deeply_nested_messages_are_rejected() {
    let wrapped = |number, inner: &[u8]| {
        let mut message = Vec::new();
        put_bytes(&mut message, number, inner);
        message
    };
    let value = |depth| {
        let template = (0..depth).fold(Vec::new(), |inner, _| wrapped(9, &inner));
        let raw = wrapped(2, &wrapped(3, &template));
        let api_version = "scheduling.k8s.io/v1beta1".to_owned();
        ObjectEnvelope { api_version, kind: "Workload".to_owned(), raw }.encode()
    };
    assert!(open(&value(20)).is_ok());
    let error = UnreadableValue::Malformed("messages are nested too deeply".to_owned());
    assert_eq!(open(&value(10_000)), Err(error));
}
