//! Tests `etcdutl` on snapshots from etcd, and starts members on the directories that it produces.

use std::path::{Path, PathBuf};
use std::process::Command;

use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::{Etcdctl, Outcome};
use quoin_tests::ctl_pair::hide_patch_release;
use quoin_tests::server::shell_code;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::{member_files, programs};

/// A snapshot of an etcd after writes, a delete and a compaction.
struct Saved {
    dir: TempDir,
    file: PathBuf,
    /// All keys and values as JSON, without the header.
    keys: String,
    hash: u64,
}

fn saved(label: &str) -> Saved {
    let dir = TempDir::new(label);
    let member = Member::single_member(dir.path(), "source");
    let server = member.launch(&programs::reference_etcd(), dir.path()).start();
    let ctl = member.ctl();
    for round in 0..3 {
        for key in ["a", "b", "c\u{1}"] {
            ctl.ok(&["put", key, &format!("{key}-{round}")]);
        }
    }
    ctl.ok(&["del", "b"]);
    ctl.ok(&["compaction", "5"]);
    ctl.ok(&["lease", "grant", "100000"]);
    let file = dir.join("saved.db");
    ctl.ok(&["snapshot", "save", text(&file)]);
    let (keys, hash) = content(&ctl);
    drop(server);
    Saved { dir, file, keys, hash }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path in ASCII")
}

/// Returns a server's keys as JSON, and its `HashKV` hash.
fn content(ctl: &Etcdctl) -> (String, u64) {
    let keys = ctl.json(&["get", "", "--from-key", "-w", "json"])["kvs"].to_string();
    let hash = ctl.json(&["endpoint", "hashkv", "-w", "json"])[0]["HashKV"]["hash"].as_u64();
    (keys, hash.expect("a hash is a number"))
}

fn run(program: &Path, dir: &Path, line: &str) -> Outcome {
    let mut command = Command::new(program);
    let output = command.args(line.split(' ')).current_dir(dir).output();
    let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let errors = text(&output.stderr);
    // Drop log lines, which contain tabs, and the usage text that follows an error.
    let errors: Vec<&str> = errors.lines().filter(|line| !line.contains('\t')).collect();
    let errors = errors.join("\n");
    let errors = errors.split("\nUsage:").next().unwrap_or_default().to_owned();
    Outcome { stdout: text(&output.stdout), stderr: errors, code: shell_code(output.status) }
}

/// Starts `program` on the member's directory, and checks its data against the snapshot's source.
#[track_caller]
fn check_started(program: &Path, member: &Member, saved: &Saved) {
    let server = member.launch(program, saved.dir.path()).start();
    let ctl = member.ctl();
    let (keys, hash) = content(&ctl);
    assert_eq!((keys, hash), (saved.keys.clone(), saved.hash));
    let members = ctl.ok(&["member", "list"]);
    assert_eq!(members.lines().count(), 1, "{members}");
    assert!(members.contains(&member.name), "{members}");
    ctl.ok(&["put", "after", "all"]);
    drop(server);
}

/// etcd must start on a database that quoin's `etcdutl defrag` rewrote, even after a kill.
#[test]
fn defrag_preserves_the_data() {
    let mut cluster = Cluster::start(&programs::reference_etcd(), 1, "utl-defrag");
    let (tool, client) = (cluster.ctl(0), cluster.members[0].client());
    let value = "x".repeat(1000);
    for round in 0..200 {
        client.put(&format!("key{}", round % 10), format!("{value}{round}").as_bytes()).unwrap();
    }
    tool.ok(&["compaction", "150"]);
    let before = content(&tool);
    cluster.kill(0);
    let line = format!("defrag --data-dir {}", cluster.members[0].data_dir.display());
    for _ in 0..2 {
        let outcome = run(&programs::subject_etcdutl(), cluster.dir(), &line);
        assert_eq!((outcome.stderr.as_str(), outcome.code), ("", 0));
    }
    cluster.restart(0);
    assert_eq!(content(&tool), before);
    tool.ok(&["put", "after", "all"]);
}

fn restore_line(member: &Member, file: &Path) -> String {
    format!(
        "snapshot restore {} --name {} --data-dir {} --initial-cluster {} \
         --initial-cluster-token quoin-tests --initial-advertise-peer-urls {}",
        file.display(),
        member.name,
        member.data_dir.display(),
        member.initial_cluster,
        member.advertised_peer_url
    )
}

const LINES: &[&str] = &[
    "snapshot status FILE",
    "snapshot status FILE -w json",
    "snapshot status FILE -w fields",
    "snapshot status FILE -w table",
    "snapshot status FILE -w protobuf",
    "snapshot status FILE -w wrong",
    "snapshot status",
    "snapshot status nothing",
    "hashkv FILE",
    "hashkv FILE -w json",
    "hashkv FILE -w fields",
    "hashkv FILE -w table",
    "hashkv FILE --rev 6",
    "hashkv FILE --rev 2",
    "hashkv FILE --rev 99",
    "hashkv nothing",
    "snapshot restore",
    "snapshot restore nothing",
    "snapshot restore FILE --bump-revision 5",
    "snapshot restore FILE --name m1",
    "snapshot restore FILE --initial-cluster a=b",
    "snapshot status a b",
    "snapshot restore a b",
    "snapshot restore FILE --bogus",
    "hashkv",
    "hashkv a b",
    "hash FILE",
    "hashkv FILE --rev x",
    "defrag",
    "defrag --data-dir nothing",
    "defrag --timeout x",
    "defrag --data-dir SOURCE",
    "migrate",
    "migrate --data-dir SOURCE",
    "migrate --target-version 3.6",
    "migrate --data-dir nothing --target-version 3.6",
    "migrate --data-dir SOURCE --target-version 3",
    "migrate --data-dir SOURCE --target-version wrong",
    "migrate --data-dir SOURCE --target-version 3.4",
    "migrate --data-dir SOURCE --target-version 3.6",
    "migrate --data-dir SOURCE --target-version 3.6",
    "migrate --data-dir SOURCE --target-version 3.7",
    "migrate --data-dir SOURCE --target-version 3.9",
    "version",
    "version -w json",
    "version --bogus",
    "completion",
    "completion wrong",
    "completion bash x",
    "--bogus",
];

#[test]
fn output_matches_official_etcdutl() {
    let reference = programs::reference_etcdutl();
    let saved = saved("utl-compare");
    let mut differences = Vec::new();
    for line in LINES {
        let [expected, found] =
            [("reference", &reference), ("subject", &programs::subject_etcdutl())].map(
                |(role, program)| {
                    // Use a fresh copy, because the official tool modifies the file that it hashes.
                    let file = saved.dir.join("copy.db");
                    std::fs::copy(&saved.file, &file).expect("a copy of the snapshot");
                    let dir = saved.dir.join(role);
                    if !dir.exists() {
                        let source = saved.dir.join("source.etcd");
                        member_files::copy(&source, &dir.join("source"));
                    }
                    let line = line.replace("FILE", text(&file)).replace("SOURCE", "source");
                    let outcome = run(program, &dir, &line);
                    Outcome { stdout: hide_patch_release(&outcome.stdout), ..outcome }
                },
            );
        if expected != found {
            differences.push(format!("{line}\nexpected: {expected:?}\nfound:    {found:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

#[test]
fn restored_member_has_the_snapshot_data() {
    let saved = saved("utl-restore");
    let member = Member::single_member(saved.dir.path(), "restored");
    let line = restore_line(&member, &saved.file);
    let outcome = run(&programs::subject_etcdutl(), saved.dir.path(), &line);
    assert_eq!((outcome.code, outcome.stderr.as_str()), (0, ""), "{outcome:?}");
    check_started(&programs::subject_etcd(), &member, &saved);

    // A restore does not overwrite an existing directory.
    let outcome = run(&programs::subject_etcdutl(), saved.dir.path(), &line);
    assert_eq!(outcome.code, 1, "{outcome:?}");
    assert!(outcome.stderr.contains("not empty"), "{outcome:?}");
}

/// Most runbooks use `etcdctl snapshot restore`, so `etcdctl` keeps the commands that etcd moved to
/// `etcdutl`.
#[test]
fn etcdctl_forwards_legacy_commands_to_etcdutl() {
    let saved = saved("utl-by-ctl");
    let (ctl, dir) = (programs::subject_etcdctl(), saved.dir.path());
    for (line, code) in [
        ("snapshot status saved.db -w json", 0),
        ("snapshot status nothing", 1),
        ("defrag --data-dir source.etcd", 0),
    ] {
        let outcome = run(&ctl, dir, line);
        assert_eq!(outcome.code, code, "{line}: {outcome:?}");
        assert_eq!(outcome, run(&programs::subject_etcdutl(), dir, line), "{line}");
    }
    let member = Member::single_member(dir, "restored");
    let line = format!("--cacert=unused {}", restore_line(&member, &saved.file));
    assert_eq!(run(&ctl, dir, &line).code, 0);
    check_started(&programs::subject_etcd(), &member, &saved);
}

#[test]
fn exported_member_starts_in_etcd() {
    let saved = saved("utl-export");
    let member = Member::single_member(saved.dir.path(), "exported");
    let utl = programs::subject_etcdutl();
    let line = restore_line(&member, &saved.file);
    assert_eq!(run(&utl, saved.dir.path(), &line).code, 0);
    let target = saved.dir.join("for-etcd");
    let version = programs::etcd_version(&programs::reference_etcd());
    let line = format!(
        "export --data-dir {} --output-dir {} --target-version {}.{}",
        member.data_dir.display(),
        target.display(),
        version.major,
        version.minor
    );
    let outcome = run(&utl, saved.dir.path(), &line);
    assert_eq!(outcome.code, 0, "{outcome:?}");
    let both = format!("Warning: {} and {} are the same", text(&member.data_dir), text(&target));
    assert!(outcome.stderr.starts_with(&both), "{outcome:?}");
    let member = Member { data_dir: target, ..member };
    check_started(&programs::reference_etcd(), &member, &saved);
}

#[test]
fn export_for_an_older_etcd_warns_against_a_mixed_cluster() {
    let saved = saved("utl-export-older");
    let (utl, dir) = (programs::subject_etcdutl(), saved.dir.path());
    assert_eq!(run(&utl, dir, "snapshot restore saved.db --data-dir=ours").code, 0);

    for (version, is_older) in [("3.5", true), ("3.7", false)] {
        let line =
            format!("export --data-dir=ours --output-dir={version} --target-version={version}");
        let outcome = run(&utl, dir, &line);
        assert_eq!(outcome.code, 0, "{outcome:?}");
        assert_eq!(outcome.stderr.contains("Stop and export all"), is_older, "{outcome:?}");
    }
}

#[test]
fn corrupt_snapshot_is_rejected_with_its_file_name() {
    let saved = saved("utl-damage");
    let utl = programs::subject_etcdutl();
    let whole = std::fs::read(&saved.file).expect("the snapshot");
    let damaged = saved.dir.join("damaged.db");
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    for bytes in [&flipped[..], &whole[..whole.len() - 700], &whole[..100], &[]] {
        std::fs::write(&damaged, bytes).expect("a file");
        let member = Member::single_member(saved.dir.path(), "damaged");
        for line in
            [format!("snapshot status {}", damaged.display()), restore_line(&member, &damaged)]
        {
            let outcome = run(&utl, saved.dir.path(), &line);
            assert_eq!(outcome.code, 1, "{line}: {outcome:?}");
            assert!(outcome.stderr.contains("damaged.db"), "{line}: {outcome:?}");
            assert!(!member.data_dir.exists(), "{line}");
        }
    }
}
