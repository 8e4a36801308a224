//! Checks `etcdctl` against values from Kubernetes' own encoder: it must print the same JSON as Go,
//! and write back the same bytes.

use std::path::Path;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quoin_api::etcdserverpb::RangeRequest;
use quoin_api::mvccpb::KeyValue;
use quoin_tests::blocking::BlockingClient;
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::install::{go_program, printed};
use quoin_tests::programs;

/// The magic prefix of protobuf-encoded built-in kinds.
const MAGIC: &[u8] = b"k8s\0";

/// A Kubernetes object, as stored bytes and as Kubernetes' own JSON.
struct Sample {
    api_version: String,
    kind: String,
    stored: Vec<u8>,
    json: String,
}

/// Builds and runs the Go helper that wraps Kubernetes' encoder, and returns its output.
fn kubernetes(mode: &str) -> String {
    let program = go_program("clients/kubernetes-values", ".");
    printed(Command::new(program).arg(mode))
}

fn samples() -> Vec<Sample> {
    let sample = |line: &str| {
        let mut words = line.splitn(4, ' ').map(str::to_owned);
        let mut word = || words.next().expect("four words");
        let (api_version, kind, stored, json) = (word(), word(), word(), word());
        Sample { api_version, kind, stored: STANDARD.decode(&stored).expect("base64"), json }
    };
    kubernetes("values").lines().map(sample).collect()
}

fn start() -> (Cluster, Etcdctl, BlockingClient) {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "kubernetes-values");
    let (ctl, store) = (cluster.ctl(0), cluster.members[0].client());
    (cluster, ctl, store)
}

fn get(store: &BlockingClient, key: &str) -> KeyValue {
    let request = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
    store.range(request).expect("the server is up").kvs.pop().expect("the key exists")
}

/// The field table in `crates/clients/kubernetes` is generated. If this test fails, regenerate it
/// with `cargo xtask kubernetes`.
#[test]
fn field_table_is_up_to_date() {
    let table =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/clients/kubernetes/src/types.txt");
    let table = std::fs::read_to_string(table).expect("the table");
    assert!(table == kubernetes("types"), "the table is stale: run `cargo xtask kubernetes`");
}

#[test]
fn json_output_matches_kubernetes_for_every_kind() {
    let (_cluster, ctl, store) = start();
    let samples = samples();
    for (number, sample) in samples.iter().enumerate() {
        store.put(&format!("/registry/{number:04}"), &sample.stored).expect("a put");
    }
    let shown = ctl.ok(&["get", "--prefix", "/registry/", "-o", "json"]);
    assert_eq!(shown.lines().count(), samples.len());
    for (line, Sample { api_version, kind, json, .. }) in shown.lines().zip(&samples) {
        assert!(line == json, "{api_version} {kind}\nexpected: {json}\nfound:    {line}");
    }
}

/// Edits each object twice: once without changes, and once by pasting its YAML over an empty object
/// of the same kind, so that no byte can be copied from the old value.
#[test]
fn every_stable_kind_is_written_back_byte_for_byte() {
    let (cluster, ctl, store) = start();
    let mut kinds = 0;
    // The second sample of each kind has every field set.
    for Sample { api_version, kind, stored, .. } in samples().iter().skip(1).step_by(2) {
        if api_version.contains("alpha") || api_version.contains("beta") {
            continue;
        }
        kinds += 1;
        store.put("whole", stored).expect("a put");
        let revision = get(&store, "whole").mod_revision;
        let unchanged = ctl.clone().env("EDITOR", "true").ok(&["edit", "whole"]);
        assert_eq!(unchanged, "whole was not changed\n");
        assert_eq!(get(&store, "whole").mod_revision, revision, "{api_version} {kind}");

        let types_end = MAGIC.len() + 2 + usize::from(stored[MAGIC.len() + 1]);
        store.put("empty", &stored[..types_end]).expect("a put");
        let file = cluster.dir().join("object.yaml");
        std::fs::write(&file, ctl.ok(&["get", "whole", "-o", "yaml"])).expect("a file");
        let editor = format!("cp {}", file.display());
        assert_eq!(ctl.clone().env("EDITOR", &editor).ok(&["edit", "empty"]), "OK\n");
        let written = get(&store, "empty").value;
        assert!(written == *stored, "{api_version} {kind}\n{stored:?}\n{written:?}");
    }
    assert!(kinds >= 40, "only {kinds} kinds");
}

/// Custom resources are stored as JSON. Values encrypted by a Kubernetes provider cannot be
/// decoded.
#[test]
fn custom_resources_and_encrypted_values() {
    let (_cluster, ctl, store) = start();
    store
        .put("widget", b"{\"apiVersion\":\"x/v1\",\"kind\":\"Widget\",\"spec\":{\"size\":3}}\n")
        .expect("a put");
    let yaml = "apiVersion: x/v1\nkind: Widget\nspec:\n  size: 3\n";
    assert_eq!(ctl.ok(&["get", "widget", "-o", "yaml"]), yaml);
    let edited = ctl.clone().env("EDITOR", "sed -i s/3/4/").ok(&["edit", "widget"]);
    assert_eq!(edited, "OK\n");
    let expected = "{\"apiVersion\":\"x/v1\",\"kind\":\"Widget\",\"spec\":{\"size\":4}}\n";
    assert_eq!(get(&store, "widget").value, expected);

    store.put("secret", b"k8s:enc:aescbc:v1:key1:\x01\x02\xff").expect("a put");
    for args in [&["get", "secret", "-o", "json"][..], &["edit", "secret"]] {
        let outcome = ctl.run(args);
        assert_eq!((outcome.code, outcome.stdout.as_str()), (1, ""), "{outcome:?}");
        assert!(outcome.stderr.contains("encrypted by Kubernetes (aescbc:v1:key1)"), "{outcome:?}");
    }
}

/// Another client writes the key while the editor is open.
#[test]
fn edit_does_not_overwrite_a_concurrent_write() {
    let (_cluster, ctl, store) = start();
    store.put("a", b"old").expect("a put");
    let url = ctl.ok(&["endpoint", "status"]);
    let url = url.split(',').next().expect("the endpoint comes first");
    let put = format!("{} --endpoints={url} put a newer", programs::subject_etcdctl().display());
    let outcome = ctl
        .clone()
        .env("EDITOR", &format!("{put} > /dev/null; sed -i s/old/mine/"))
        .run(&["edit", "a"]);
    assert_eq!(outcome.code, 1, "{outcome:?}");
    let file = outcome.stderr.trim().rsplit(' ').next().expect("the file is named last");
    assert_eq!(std::fs::read(file).expect("the edited text is kept"), b"mine");
    std::fs::remove_file(file).expect("the file exists");
    assert_eq!(get(&store, "a").value, "newer");
}
