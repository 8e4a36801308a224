//! Tests that v2 and v3 commands reach the cluster of the selected context, and no other.

use std::fs;

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs::{subject_etcd, subject_etcdctl};
use quoin_tests::temp_dir::TempDir;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn commands_follow_the_selected_context() {
    let start = |label| Cluster::start_with(&subject_etcd(), 1, label, &[("enable-v2", "true")]);
    let clusters = ["contexts-prod", "contexts-dev"].map(start);
    let [prod, dev] = clusters.each_ref().map(|cluster| cluster.endpoints().remove(0));
    let home = TempDir::new("contexts");
    let ctl = Etcdctl::bare(&subject_etcdctl()).env("HOME", home.path().to_str().unwrap());
    let ok = |line: &str| ctl.ok(&words(line));

    ok(&format!("context add dev --endpoints={dev} --use"));
    ok("put where dev");
    ok("set /v2/where dev");
    for line in ["put where prod", "user add root:hunter2", "user grant-role root root"] {
        ok(&format!("--endpoints={prod} {line}"));
    }
    ok(&format!("--endpoints={prod} auth enable"));

    let other = home.join("other.yaml");
    let fields = format!("  Endpoints: {prod}\r\n  user: root\r\n  password-file: password\r\n");
    fs::write(&other, format!("\u{feff}contexts:\r\n\r\n prod:\r\n{fields}")).unwrap();
    fs::write(home.join("password"), "\u{feff}hunter2\r\n").unwrap();
    ok(&format!("context import {}", other.display()));
    assert_eq!(ok("get where"), "where\ndev\n", "an import does not switch clusters");
    assert_eq!(ok("get where --context=prod"), "where\nprod\n");

    ok("context use prod");
    assert_eq!(ok("get where"), "where\nprod\n");
    let script = ctl.run(&words(&format!("--endpoints={prod} get where")));
    assert!(script.stderr.contains("user name is empty"), "{script:?}");

    let exported = ctl.clone().env("ETCDCTL_CONTEXT", "dev");
    assert_eq!(exported.ok(&words("get /v2/where")), "dev\n");
    assert_eq!(exported.ok(&words("ls /v2")), "/v2/where\n");
    assert_eq!(ok("ls /v2 --context=dev"), "/v2/where\n");
    assert_eq!(exported.env("ETCDCTL_API", "2").ok(&words("get /v2/where")), "dev\n");

    let conflict = ctl.run(&words(&format!("context add prod --endpoints={dev}")));
    assert!(conflict.code == 1 && conflict.stderr.contains("--replace"), "{conflict:?}");
    ok(&format!("context add inline --endpoints={prod} --user=root:hunter2 --use"));
    for line in ["context show", "context list -w json", "context list", "--debug get where"] {
        let outcome = ctl.run(&words(line));
        let text = outcome.stdout + &outcome.stderr;
        assert!(outcome.code == 0 && text.contains(&prod) && !text.contains("hunter2"), "{text}");
    }
    ok("context remove inline");
    let list = ok("context list");
    assert!(list.lines().count() == 3 && !list.contains('*'), "{list}");

    fs::write(home.join(".config/etcd/contexts.yaml"), "\ncontxts:\n").unwrap();
    let broken = ctl.run(&words("context list")).stderr;
    assert!(broken.contains("line 2: unknown key \"contxts\"; did you mean"), "{broken}");
    assert_eq!(ok(&format!("--endpoints={dev} get where")), "where\ndev\n");
}
