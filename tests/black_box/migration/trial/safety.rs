//! A trial changes nothing of etcd's.

use std::path::Path;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs;
use quoin_tests::server::{Launch, Server};
use serde_json::json;

use super::{RunningTrial, command, pid_flag};

/// The member has kubeadm's kind of manifest and client certificates, and also passwords.
#[test]
fn only_reads_a_secure_member_from_its_manifest() {
    let mut cluster = Cluster::prepare(&programs::reference_etcd(), 1, "trial-secure");
    let dir = cluster.dir().to_owned();
    let authority = CertificateAuthority::new(&dir.join("pki"));
    authority.sign("server", "IP:127.0.0.1");
    cluster.uses_flags = true;
    cluster.members[0].secure_clients(&authority, "server");
    cluster
        .set_all(&[("trusted-ca-file", &authority.path("ca.pem")), ("client-cert-auth", "true")]);
    cluster.set_all(&[("bcrypt-cost", "4")]);
    cluster.start_all().unwrap();

    let ctl = Etcdctl::new(&programs::subject_etcdctl(), &cluster.endpoints());
    let ctl = ctl.presenting(&authority, "server");
    ctl.ok_lines(&["put a 1", "lease grant 900", "role add r", "role grant-permission r read a"]);
    ctl.ok_lines(&["user add alice:secret", "user grant-role alice r"]);
    ctl.enable_auth("secret");
    std::fs::write(dir.join("password"), "secret\n").unwrap();

    let arguments = [vec!["etcd".to_owned()], cluster.launch(0).args].concat();
    let pod = json!({"kind": "Pod", "spec": {"containers": [{"command": arguments}]}});
    std::fs::write(dir.join("etcd.yaml"), pod.to_string()).unwrap();
    let flags = ["--manifest=etcd.yaml", "--user=root", "--password-file=password"];
    let trial = command(&dir, &flags).args(&["--duration=1ms", "-w", "json"]);
    let traced = Launch::new(Path::new("strace"), &dir, "traced");
    let mut traced = traced.args(&["-f", "-y", "-o", "trace", "-e", "trace=%file,%desc"]);
    traced.args.push(trial.program.to_string_lossy().into_owned());
    traced.args.extend(trial.args);

    let (code, verdict) = RunningTrial(Server::spawn(&traced)).verdict();
    assert_eq!(code, 0, "{verdict}");
    let compared = ["leases", "users", "roles"].map(|name| &verdict["compared"][name]);
    assert_eq!(compared, [1, 2, 1], "{verdict}");
    assert_eq!(verdict["compared"]["keys"], 2, "each of two passes has the one key: {verdict}");
    let read = ctl.json(&["get", "a", "--user=root:secret", "-w", "json"]);
    assert_eq!(read["header"]["revision"], 2);

    let trace = std::fs::read_to_string(dir.join("trace")).unwrap();
    let data_dir = cluster.members[0].data_dir.to_string_lossy();
    let names_data =
        |line: &&str| ['/', '"', '>'].iter().any(|it| line.contains(&format!("{data_dir}{it}")));
    let calls: Vec<&str> =
        trace.lines().filter(names_data).filter(|it| !it.contains("etcd.yaml")).collect();
    assert!(calls.iter().any(|call| call.contains(".wal")), "{trace}");
    let others: Vec<_> = calls.into_iter().filter(|call| !is_read(call)).collect();
    assert!(others.is_empty(), "{others:#?}");
    assert_eq!(std::fs::read_dir(dir.join("scratch")).unwrap().count(), 0);

    let untrusted = command(&dir, &flags).args(&["--cacert=other/ca.pem", "-w", "json"]);
    CertificateAuthority::new(&dir.join("other"));
    let (code, verdict) = RunningTrial(Server::spawn(&untrusted)).verdict();
    assert!(code == 2 && verdict["error"].to_string().contains("unknown authority"), "{verdict}");

    // The trial does not keep sending a password that has changed.
    let trial = RunningTrial::start(&command(&dir, &flags));
    let change = ["--user=root:secret", "user", "passwd", "root", "--interactive=false"];
    ctl.run_with_input(&change, "changed\n").success();
    let (code, verdict) = trial.verdict();
    assert!(code == 2 && verdict["error"].to_string().contains("invalid user ID"), "{verdict}");
}

#[test]
fn adds_no_entry_without_users_and_rejects_wrong_directories() {
    let mut cluster = Cluster::start(&programs::reference_etcd(), 1, "trial-idle");
    let client = cluster.members[0].client();
    client.put("a", b"1").unwrap();
    let index = client.status().raft_index;

    let (code, verdict) = RunningTrial::beside(&mut cluster).stop();
    assert_eq!((code, client.status().raft_index), (0, index), "{verdict}");

    let other = Cluster::start(&programs::reference_etcd(), 1, "trial-other");
    let inside = format!("--scratch-dir={}/new/dir", cluster.members[0].data_dir.display());
    let foreign = format!("--endpoint={}", other.members[0].client_url);
    let pid = pid_flag(&mut cluster);
    for (flag, error) in [(inside, "must be outside"), (foreign, "is not the WAL of member")] {
        let launch = command(cluster.dir(), &[&pid, &flag, "-w", "json"]);
        let (code, verdict) = RunningTrial(Server::spawn(&launch)).verdict();
        assert_eq!((code, &verdict["result"]), (2, &"inconclusive".into()), "{verdict}");
        assert!(verdict["error"].as_str().unwrap().contains(error), "{verdict}");
    }
    assert!(!cluster.members[0].data_dir.join("new").exists());
}

/// Returns whether a line of `strace` is a call that neither changes nor locks a file.
fn is_read(line: &str) -> bool {
    const READS: [&str; 11] = [
        "statx",
        "newfstatat",
        "fstat",
        "fstatfs",
        "statfs",
        "readlink",
        "getdents64",
        "pread64",
        "read",
        "lseek",
        "close",
    ];
    let call = line.split_once(' ').map_or(line, |(_, call)| call.trim_start());
    let name = call.trim_start_matches("<... ").split(['(', ' ']).next().unwrap_or_default();
    match name {
        // The mode of a resumed call is on its first line.
        "openat" | "open" => {
            call.starts_with('<') || call.contains("O_RDONLY") && !call.contains("O_CREAT")
        }
        "fcntl" => call.contains("F_GETF"),
        _ => READS.contains(&name),
    }
}

#[test]
fn a_killed_trial_leaves_no_file() {
    let mut cluster = Cluster::start(&programs::reference_etcd(), 1, "trial-killed");
    cluster.ctl(0).ok(&["put", "key", "secret"]);
    RunningTrial::beside(&mut cluster).0.kill();

    let left = quoin_tests::member_files::files_under(&cluster.dir().join("scratch"));
    assert!(left.is_empty(), "{left:?}");
}
