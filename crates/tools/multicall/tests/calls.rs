//! Runs the multicall binary under each of its names.

use std::fs;
use std::path::Path;
use std::process::Command;

fn run(program: &Path, arguments: &[&str]) -> (Option<i32>, String) {
    let output =
        Command::new(program).env_clear().args(arguments).output().expect("the program starts");
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&text).into_owned())
}

#[test]
fn symlink_and_first_argument_run_the_same_program() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("calls-{}", std::process::id()));
    fs::create_dir_all(&dir).unwrap();
    let quoin = dir.join("quoin");
    fs::copy(env!("CARGO_BIN_EXE_quoin"), &quoin).unwrap();

    fs::write(dir.join("etcdutl"), "another program").unwrap();
    assert_eq!(run(&quoin, &["link"]).0, Some(1));
    assert_eq!(fs::read(dir.join("etcdutl")).unwrap(), b"another program");
    fs::remove_file(dir.join("etcdutl")).unwrap();
    assert_eq!(run(&quoin, &["link"]), (Some(0), String::new()));

    for (name, argument, code, start) in [
        ("etcd", "--version", 0, "etcd Version: "),
        ("etcd", "manual", 0, ".TH ETCD "),
        ("etcdctl", "version", 0, "etcdctl version: "),
        ("etcdctl", "get", 128, "Error: get command needs"),
        ("etcdutl", "version", 0, "etcdutl version: "),
    ] {
        let linked = run(&dir.join(name), &[argument]);
        assert!(linked.0 == Some(code) && linked.1.starts_with(start), "{name}: {linked:?}");
        assert_eq!(run(&quoin, &[name, argument]), linked);
    }
    let (code, text) = run(&quoin, &["get"]);
    assert!(code == Some(1) && text.contains("Usage:"), "{text}");
    fs::remove_dir_all(dir).unwrap();
}
