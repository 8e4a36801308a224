//! Tests users, roles and tokens. The same requests must get the same responses and errors from
//! upstream etcd and from quoin.

mod snapshots;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::install::succeed;
use quoin_tests::load::runtime;
use quoin_tests::programs::{self, Version};
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::users::Script;

/// The minimum bcrypt cost, so that a debug build responds in time.
const CHEAP: &str = "--bcrypt-cost=4";

/// The comparison script. A leading number N restricts a line to reference versions 3.N and later.
const SCRIPT: &str = "
7 - status
- login root secret
- enable
- user-add - secret
- user-add root secret
- user-add root secret
- enable
- user-get root
- user-get nobody
- grant-role root nothing
- grant-role nobody root
- role-add -
- role-add root
- role-add root
- grant-role root root
- grant-role root root
7 - role-get root
- role-get nothing
- role-add parts
- role-add reader
- allow parts READWRITE a c
- allow parts READ c d
- allow parts WRITE x -
- allow parts READ x -
- allow reader READ d *
- allow reader WRITE m -
- allow nothing READ a -
5 - allow reader READ b a
5 - allow reader READ - a
- role-get parts
- role-list
- forbid parts a -
- forbid parts x -
- forbid nothing a -
- allow parts WRITE x -
- user-add alice wonder
- user-add bob builder
- user-add carol - no-password
- grant-role alice parts
- grant-role bob reader
- grant-role bob parts
- revoke-role bob parts
- revoke-role bob parts
- revoke-role nobody parts
- user-list
7 - status
- lease 7
- lease 8
- lease 9
- put a 1 lease=7
- put m 1 lease=8
- put z 1
- enable
- enable
7 - status
- get a
- put a 2
- delete a
- txn a b c
- user-list
- role-list
- user-get root
7 - members
7 - alarms
7 - member-status
7 - compact 2
7 - defragment
7 - hash
7 - hash-kv
7 - snapshot
7 - leases
7 - lease 10
- revoke 7
7 - ttl 7 keys
- watch a
7 - renew 7
7 - move-leader
- member-remove 1
- login root wrong
- login nobody wrong
- login carol secret
- login root secret
- login alice wonder
- login bob builder
7 root status
root user-list
root enable
root user-delete root
root role-delete root
root revoke-role root root
alice user-list
alice user-get alice
alice user-get bob
alice role-get parts
alice role-get reader
alice user-add mallory x
alice passwd alice x
alice get a
alice get a c
alice get a d
alice get a e
alice get a *
alice get b a
alice get z
alice get x
alice get a d serializable
alice get z - serializable
alice put a 3
alice put a 3 prev
alice put x 3
alice put x 3 prev
alice put c 3
alice put b 3 lease=7
alice put b 3 lease=8
alice put b 3 lease=99
alice delete a
alice delete a b prev
alice delete a d
alice delete x
alice delete x - prev
alice txn a b b
7 alice txn a b z
alice txn a z b
alice txn z b b
alice txn x
alice txn b
alice watch a
alice watch a c
alice watch a e
7 alice watch a *
alice watch -
alice watch z
7 alice watch z - -1
7 alice compact 2
7 alice defragment
7 alice hash
7 alice hash-kv
7 alice snapshot
alice members
7 alice alarms
7 alice alarm-clear
alice member-status
alice member-remove 1
alice lease 11
alice revoke 8
alice revoke 11
alice ttl 7
alice ttl 8
alice ttl 7 keys
7 alice ttl 8 keys
alice ttl 99 keys
alice renew 7
alice renew 99
bob get d *
bob get c *
bob get e f
bob put m 4
bob put d 4
bob renew 8
root get a *
root put z 5 prev
root delete z - prev
root txn a z y
7 root hash-kv
root snapshot
root leases
root ttl 8 keys
root watch a *
7 root alarm-clear
root defragment
root passwd bob other
bob get e
- login bob builder
- login bob other
bob get e
root passwd nobody x
root user-delete bob
bob get e
root role-delete parts
alice get a
alice user-get alice
7 root allow-nothing reader
7 root status
root disable
7 alice get a
7 root disable
7 - status
- login alice wonder
7 root user-list
";

/// Starts a single member in the subdirectory `name` of `dir`.
fn start(program: &Path, dir: &TempDir, name: &str, args: &[&str]) -> (Server, Member) {
    let home = dir.join(name);
    std::fs::create_dir(&home).expect("a new directory");
    let member = Member::single_member(&home, "m");
    (member.launch_by_flags(program, &home).args(args).start(), member)
}

/// Creates `root` and `alice`, who may read and write the key `a`, and enables authentication.
async fn prepare(script: &mut Script) {
    for line in [
        "- user-add root secret",
        "- grant-role root root",
        "- role-add r",
        "- allow r READWRITE a -",
        "- user-add alice wonder",
        "- grant-role alice r",
        "- enable",
    ] {
        let answer = script.run(line).await;
        assert!(answer.contains("header"), "{line}: {answer}");
    }
}

#[test]
fn users_and_roles_match_etcd() {
    let dir = TempDir::new("auth");
    let reference = programs::reference_etcd();
    let version = programs::etcd_version(&reference);
    let (_first, expected) = start(&reference, &dir, "reference", &[CHEAP]);
    let (_second, subject) = start(&programs::subject_etcd(), &dir, "subject", &[CHEAP]);
    runtime().block_on(async {
        let mut expected = Script::new(&expected.client_url);
        let mut subject = Script::new(&subject.client_url);
        let mut different = Vec::new();
        for line in SCRIPT.lines().filter(|line| !line.is_empty()) {
            let (since, line) = match line.split_once(' ') {
                Some((since, rest)) if since.parse::<u32>().is_ok() => {
                    (since.parse().expect("a number"), rest)
                }
                _ => (0, line),
            };
            let is_compared = version >= Version { major: 3, minor: since };
            if !is_compared {
                continue;
            }
            let answers = (expected.run(line).await, subject.run(line).await);
            if answers.0 != answers.1 {
                different.push(format!("{line}\n  etcd: {}\n  ours: {}", answers.0, answers.1));
            }
        }
        assert!(different.is_empty(), "{}", different.join("\n"));
    });
}

/// A token issued by one member is valid on all members, until the user's password changes.
#[test]
fn token_is_valid_on_every_member() {
    let cluster =
        Cluster::start_with(&programs::subject_etcd(), 3, "tokens", &[("bcrypt-cost", "4")]);
    let urls = cluster.endpoints();
    runtime().block_on(async {
        let mut first = Script::new(&urls[0]);
        prepare(&mut first).await;
        for round in 0..20 {
            first.run("- login alice wonder").await;
            let token = first.token("alice").expect("the password is right").to_owned();
            for url in &urls {
                let mut other = Script::new(url);
                other.set_token("alice", &token);
                let answer = other.run("alice put a 1").await;
                assert!(answer.contains("header"), "{round} {url}: {answer}");
                assert_eq!(
                    other.run("alice get b").await,
                    "PermissionDenied: etcdserver: permission denied"
                );
            }
        }
        first.run("- login root secret").await;
        first.run("root passwd alice other").await;
        for url in &urls {
            let mut other = Script::new(url);
            other.set_token("alice", first.token("alice").expect("alice has logged in"));
            let refused = "Unauthenticated: etcdserver: invalid auth token";
            // A linearizable read ensures that the member has applied the password change.
            other.run("alice get a").await;
            assert_eq!(other.run("alice get a").await, refused);
        }
    });
}

/// A restart invalidates tokens but keeps users, roles and permissions.
#[test]
fn users_survive_a_restart() {
    let dir = TempDir::new("auth-restart");
    let program = programs::subject_etcd();
    let args = [CHEAP, "--snapshot-count=5"];
    let (mut server, member) = start(&program, &dir, "m", &args);
    runtime().block_on(async {
        let mut script = Script::new(&member.client_url);
        prepare(&mut script).await;
        script.run("- login alice wonder").await;
        script.run("alice put a 1").await;
        server.kill();
        let launch = member.launch_by_flags(&program, dir.path()).args(&args);
        let _server = launch.start();
        let token = script.token("alice").expect("the password is right").to_owned();
        let mut script = Script::new(&member.client_url);
        script.set_token("alice", &token);
        let refused = "Unauthenticated: etcdserver: invalid auth token";
        assert_eq!(script.run("alice get a").await, refused);
        assert!(script.run("- login alice wonder").await.contains("header"));
        assert!(script.run("alice get a").await.contains("value"));
        assert!(script.run("alice get b").await.starts_with("PermissionDenied"));
    });
}

/// The leader revokes an expired lease regardless of the permissions on its keys.
#[test]
fn leases_expire_with_auth_enabled() {
    let dir = TempDir::new("auth-lease");
    let (_server, member) = start(&programs::subject_etcd(), &dir, "m", &[CHEAP]);
    runtime().block_on(async {
        let mut script = Script::new(&member.client_url);
        prepare(&mut script).await;
        script.run("- login alice wonder").await;
        assert!(script.run("alice lease 7 2").await.contains("id: 7"));
        assert!(script.run("alice put a 1 lease=7").await.contains("header"));
        assert!(script.run("alice get a").await.contains("count: 1"));
        let ended = async {
            while !script.run("alice get a").await.contains("count: 0") {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), ended).await.expect("the lease expires");
    });
}

#[test]
fn unused_token_expires() {
    let dir = TempDir::new("auth-ttl");
    let program = programs::subject_etcd();
    let (_server, member) = start(&program, &dir, "m", &[CHEAP, "--auth-token-ttl=5"]);
    runtime().block_on(async {
        let mut script = Script::new(&member.client_url);
        prepare(&mut script).await;
        script.run("- login alice wonder").await;
        for _ in 0..3 {
            tokio::time::sleep(Duration::from_secs(2)).await;
            assert!(script.run("alice get a").await.contains("header"));
        }
        tokio::time::sleep(Duration::from_millis(5500)).await;
        assert!(script.run("alice get a").await.starts_with("Unauthenticated"));
    });
}

#[test]
fn password_hash_uses_the_configured_cost() {
    let dir = TempDir::new("auth-cost");
    let (_server, member) = start(&programs::subject_etcd(), &dir, "m", &["--bcrypt-cost=5"]);
    runtime()
        .block_on(async { Script::new(&member.client_url).run("- user-add alice wonder").await });
    let wal = member.data_dir.join("member/wal/0000000000000000-0000000000000000.wal");
    let wal = std::fs::read(wal).expect("the log of a new member");
    // The hash prefix `$2a$05$`, base64-encoded as in the log entry.
    assert!(wal.windows(9).any(|bytes| bytes == b"JDJhJDA1J"));
    assert!(!wal.windows(6).any(|bytes| bytes == b"wonder"), "a password is in the log");
}

fn openssl(dir: &Path, args: &str) {
    succeed(Command::new("openssl").args(args.split(' ')).current_dir(dir));
}

/// Each server accepts the other's JWTs, for every signing method that both support.
#[test]
fn jwt_tokens_interoperate_with_etcd() {
    let dir = TempDir::new("auth-jwt");
    let ec = |curve: &str, name: &str| {
        openssl(dir.path(), &format!("ecparam -name {curve} -genkey -noout -out {name}"));
    };
    openssl(dir.path(), "genrsa -out rsa.key 2048");
    openssl(dir.path(), "rsa -in rsa.key -pubout -out rsa.pub");
    openssl(dir.path(), "genpkey -algorithm ed25519 -out ed.key");
    ec("prime256v1", "p256.key");
    ec("secp384r1", "p384.key");
    ec("secp521r1", "p521.key");
    std::fs::write(dir.join("secret.key"), "nobody knows this").expect("a directory");
    let reference = programs::reference_etcd();
    let version = programs::etcd_version(&reference);
    let methods = [
        ("HS256", "secret"),
        ("HS512", "secret"),
        ("RS256", "rsa"),
        ("RS384", "rsa"),
        ("PS256", "rsa"),
        ("PS512", "rsa"),
        ("ES256", "p256"),
        ("ES384", "p384"),
        ("ES512", "p521"),
        ("EdDSA", "ed"),
    ];
    for (method, key) in methods {
        // etcd before 3.6 does not support EdDSA.
        if method == "EdDSA" && version < (Version { major: 3, minor: 6 }) {
            continue;
        }
        let key = dir.join(format!("{key}.key")).display().to_string();
        let flag = format!("--auth-token=jwt,sign-method={method},priv-key={key},ttl=1m");
        let args = [CHEAP, &flag];
        let (_first, theirs) = start(&reference, &dir, &format!("etcd-{method}"), &args);
        let (_second, ours) = start(&programs::subject_etcd(), &dir, method, &args);
        runtime().block_on(async {
            let mut theirs = Script::new(&theirs.client_url);
            let mut ours = Script::new(&ours.client_url);
            for script in [&mut theirs, &mut ours] {
                prepare(script).await;
                let answer = script.run("- login alice wonder").await;
                assert!(answer.contains("header"), "{method}: {answer}");
            }
            let (token, other) = (theirs.token("alice"), ours.token("alice"));
            let (token, other) = (token.unwrap_or("").to_owned(), other.unwrap_or("").to_owned());
            theirs.set_token("alice", &other);
            ours.set_token("alice", &token);
            for line in ["alice get a", "alice get b", "alice user-list"] {
                assert_eq!(ours.run(line).await, theirs.run(line).await, "{method}: {line}");
            }
            let (head, tail) = token.split_at(token.len() - 9);
            let other = if tail.starts_with('A') { 'B' } else { 'A' };
            let broken = format!("{head}{other}{}", &tail[1..]);
            ours.set_token("alice", &broken);
            assert!(ours.run("alice get a").await.starts_with("Unauthenticated"), "{method}");
        });
    }
}

/// In etcd, any change to any user or role invalidates every JWT, except for administrative
/// requests, which accept even the token of a replaced password.
#[test]
fn jwt_is_valid_until_its_own_password_changes() {
    let dir = TempDir::new("auth-changes");
    std::fs::write(dir.join("secret"), "nobody knows this").expect("a new file");
    let jwt =
        format!("--auth-token=jwt,sign-method=HS256,priv-key={}", dir.join("secret").display());
    let (_server, member) = start(&programs::subject_etcd(), &dir, "m", &[CHEAP, &jwt]);
    let ok = "header";
    let old = "revision of auth store is old";
    runtime().block_on(async {
        let mut script = Script::new(&member.client_url);
        prepare(&mut script).await;
        for (line, expected) in [
            ("- login root secret", ok),
            ("- login alice wonder", ok),
            ("root user-add bob builder", ok),
            ("root passwd bob other", ok),
            ("root allow r READ b -", ok),
            ("alice put a 1", ok),
            ("alice get b", ok),
            ("root forbid r b -", ok),
            ("alice get b", "permission denied"),
            ("root passwd alice wonder", ok),
            ("alice get a", old),
            ("- login alice wonder", ok),
            ("root user-delete alice", ok),
            ("alice lease 7", old),
            ("root user-add alice wonder", ok),
            ("root grant-role alice r", ok),
            ("alice put a 2", old),
            ("root passwd root other", ok),
            ("root user-list", old),
        ] {
            let response = script.run(line).await;
            assert!(response.contains(expected), "{line}: {response}");
        }
    });
}

#[test]
fn public_key_verifies_tokens_but_cannot_issue_them() {
    let dir = TempDir::new("auth-public");
    openssl(dir.path(), "genrsa -out rsa.key 2048");
    openssl(dir.path(), "rsa -in rsa.key -pubout -out rsa.pub");
    let path = |name: &str| dir.join(name).display().to_string();
    let private = format!("--auth-token=jwt,sign-method=RS256,priv-key={}", path("rsa.key"));
    let public = format!("--auth-token=jwt,sign-method=RS256,pub-key={}", path("rsa.pub"));
    let program = programs::subject_etcd();
    let (_first, signs) = start(&program, &dir, "signs", &[CHEAP, &private]);
    let (_second, knows) = start(&program, &dir, "knows", &[CHEAP, &public]);
    runtime().block_on(async {
        let mut signs = Script::new(&signs.client_url);
        let mut knows = Script::new(&knows.client_url);
        prepare(&mut signs).await;
        prepare(&mut knows).await;
        signs.run("- login alice wonder").await;
        let refused = "Unknown: auth: token signing attempted with verify-only key";
        assert_eq!(knows.run("- login alice wonder").await, refused);
        knows.set_token(
            "alice",
            signs.token("alice").expect("the member with the private key issues tokens"),
        );
        assert!(knows.run("alice get a").await.contains("header"));
    });
}

/// With `--client-cert-auth`, the certificate's common name is the user name.
#[test]
fn client_certificate_identifies_the_user() {
    let dir = TempDir::new("auth-name");
    let authority = CertificateAuthority::new(&dir.join("ca"));
    authority.sign("server", "IP:127.0.0.1");
    for name in ["root", "alice", "mallory"] {
        authority.sign(name, &format!("DNS:{name}.test"));
    }
    let mut member = Member::single_member(dir.path(), "m");
    member.client_url = member.client_url.replace("http:", "https:");
    for (flag, value) in [
        ("cert-file", authority.path("server.pem")),
        ("key-file", authority.path("server.key")),
        ("trusted-ca-file", authority.path("ca.pem")),
        ("client-cert-auth", "true".to_owned()),
        ("bcrypt-cost", "4".to_owned()),
    ] {
        member.settings.push((flag, value));
    }
    let launch = member.launch_by_flags(&programs::subject_etcd(), dir.path());
    let _server = launch.start();
    let ctl = |name: &str, args: &[&str]| {
        let tool = member.reference_ctl();
        let files = [
            format!("--cacert={}", authority.path("ca.pem")),
            format!("--cert={}", authority.path(&format!("{name}.pem"))),
            format!("--key={}", authority.path(&format!("{name}.key"))),
        ];
        let all: Vec<&str> = files.iter().map(String::as_str).chain(args.iter().copied()).collect();
        let outcome = tool.run(&all);
        (outcome.code, outcome.stdout + &outcome.stderr)
    };
    for args in [
        &["user", "add", "root", "--no-password"][..],
        &["user", "add", "alice", "--no-password"],
        &["user", "grant-role", "root", "root"],
        &["role", "add", "r"],
        &["role", "grant-permission", "r", "readwrite", "a"],
        &["user", "grant-role", "alice", "r"],
        &["auth", "enable"],
    ] {
        let (code, text) = ctl("root", args);
        assert_eq!(code, 0, "{args:?}: {text}");
    }
    assert_eq!(ctl("alice", &["put", "a", "1"]), (0, "OK\n".to_owned()));
    assert!(ctl("alice", &["put", "b", "1"]).1.contains("permission denied"));
    assert!(ctl("mallory", &["get", "a"]).1.contains("permission denied"));
    assert_eq!(ctl("root", &["put", "b", "1"]), (0, "OK\n".to_owned()));
}

#[test]
fn upstream_etcdctl_manages_users() {
    let dir = TempDir::new("auth-ctl");
    let (_server, member) = start(&programs::subject_etcd(), &dir, "m", &[CHEAP]);
    let tool = member.reference_ctl();
    assert_eq!(tool.ok(&["user", "add", "root:secret"]), "User root created\n");
    tool.ok(&["user", "grant-role", "root", "root"]);
    assert_eq!(tool.ok(&["auth", "enable"]), "Authentication Enabled\n");
    assert_ne!(tool.run(&["put", "k", "v"]).code, 0);
    let root = ["--user", "root:secret"];
    assert_eq!(tool.ok(&[&root[..], &["put", "k", "v"]].concat()), "OK\n");
    let wrong = tool.run(&["--user", "root:wrong", "get", "k"]);
    assert!(wrong.stderr.contains("authentication failed, invalid user ID or password"));
    let disabled = tool.ok(&[&root[..], &["auth", "disable"]].concat());
    assert_eq!(disabled, "Authentication Disabled\n");
    assert_eq!(tool.ok(&["get", "k"]), "k\nv\n");
}

#[test]
fn user_without_a_password_is_not_told_that_it_has_one() {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "no-password");
    let ctl = cluster.ctl_all();
    ctl.ok(&["user", "add", "carol", "--no-password"]);

    let changed = ctl.run_with_input(&["user", "passwd", "carol", "--interactive=false"], "pw\n");
    assert!(changed.code != 0 && changed.stderr.contains("cannot get one"), "{changed:?}");
}
