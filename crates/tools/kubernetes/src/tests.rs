//! Values made by hand. Those of Kubernetes' own encoder, of every kind, are in `tests`.

use super::*;
use crate::wire::{put_bytes, put_int};

/// A pod as another release might have stored it: with a field 99 in its specification.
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
    Envelope { api_version: "v1".to_owned(), kind: "Pod".to_owned(), raw }.close()
}

fn object(value: &[u8]) -> (Node, bool) {
    match open(value) {
        Ok(Content::Object { node, has_unknown_fields }) => (node, has_unknown_fields),
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_object_has_the_fields_that_kubectl_shows() {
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

/// Somebody changes one field with a tool that is older than the cluster.
#[test]
fn fields_that_are_not_known_survive_a_change() {
    let yaml = object(&pod()).0.to_yaml().replace("name: app", "image: new\n    name: app");
    let changed = quoin_gocompat::yaml::read(yaml.as_bytes()).unwrap().root;
    let stored = replace(&pod(), &changed).unwrap();
    let (node, has_unknown_fields) = object(&stored);
    assert_eq!((node, has_unknown_fields), (changed, true));
    let has = |part: &[u8]| stored.windows(part.len()).any(|window| window == part);
    assert!(has(b"\x9a\x06\x03new"), "the field 99 of the specification");
    assert!(has(b"\x90\x06\x05"), "the field 98 of the container");
}

#[test]
fn what_is_wrong_is_named_with_its_place() {
    let (node, _) = object(&pod());
    let yaml = node.to_yaml();
    for (from, to, error) in [
        ("name: app", "nam: app", ".spec.containers[0].nam: there is no such field"),
        ("kind: Pod", "kind: Service", "kind must stay Pod"),
        ("status: {}", "status: x", ".status: string cannot stand here"),
        (
            "name: web",
            "generation: 1.5",
            ".metadata.generation: 1.5 is no whole number, or too large",
        ),
        (
            "resources: {}",
            "resources: {limits: {cpu: x}}",
            ".spec.containers[0].resources.limits[cpu]: \"x\" is no quantity like 500m or 2Gi",
        ),
    ] {
        let changed = quoin_gocompat::yaml::read(yaml.replace(from, to).as_bytes()).unwrap().root;
        assert_eq!(replace(&pod(), &changed), Err(error.to_owned()));
    }
}

#[test]
fn other_values() {
    let resource = b"{\"kind\":\"Widget\",\"apiVersion\":\"x/v1\",\"spec\":{\"size\":3}}\n";
    let (node, _) = object(resource);
    assert_eq!(replace(resource, &node), Ok(resource.to_vec()));
    let changed = Node::from_json(br#"{"spec":{"size":4},"kind":"Widget"}"#).unwrap();
    let expected = b"{\"kind\":\"Widget\",\"spec\":{\"size\":4}}\n";
    assert_eq!(replace(resource, &changed), Ok(expected.to_vec()));
    assert_eq!(open(b"plain"), Ok(Content::Text("plain".to_owned())));
    assert_eq!(open(b"\xff"), Err(Refusal::Binary));
    let encrypted = open(b"k8s:enc:aescbc:v1:key1:\x01\xff:\x02");
    assert_eq!(encrypted, Err(Refusal::Encrypted("aescbc:v1:key1".to_owned())));
    let foreign = Envelope { api_version: "x/v1".to_owned(), kind: "Y".to_owned(), raw: vec![] };
    assert_eq!(open(&foreign.close()), Err(Refusal::UnknownKind("x/v1 Y".to_owned())));
}

/// Whoever can write to the store can write anything there.
#[test]
fn damaged_values_are_refused_or_read_and_never_a_panic() {
    let whole = pod();
    for length in 0..whole.len() {
        drop(open(&whole[..length]));
        for bit in 0..8 {
            let mut damaged = whole.clone();
            damaged[length] ^= 1 << bit;
            if let Ok(Content::Object { node, .. }) = open(&damaged) {
                assert_eq!(replace(&damaged, &node), Ok(damaged));
            }
        }
    }
}

/// A value of one kind that can contain itself took the program's stack.
#[test]
fn messages_that_are_nested_too_deeply_are_refused() {
    let wrapped = |number, inner: &[u8]| {
        let mut message = Vec::new();
        put_bytes(&mut message, number, inner);
        message
    };
    let value = |depth| {
        let template = (0..depth).fold(Vec::new(), |inner, _| wrapped(9, &inner));
        let raw = wrapped(2, &wrapped(3, &template));
        let api_version = "scheduling.k8s.io/v1beta1".to_owned();
        Envelope { api_version, kind: "Workload".to_owned(), raw }.close()
    };
    assert!(open(&value(20)).is_ok());
    let refusal = Refusal::Damaged("its messages are nested too deeply".to_owned());
    assert_eq!(open(&value(10_000)), Err(refusal));
}
