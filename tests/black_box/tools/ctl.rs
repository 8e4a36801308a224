//! Runs the same command lines with upstream `etcdctl` and quoin's, and compares their output,
//! errors and exit codes.
//!
//! Each tool has its own upstream etcd server. The two servers have the same IDs and receive the
//! same commands, so even revisions and IDs match. See the `ctl_pair` module for what is
//! normalized, and `ctl_forms` for every command in every output format.
//!
//! If a command's output changed between etcd versions, its case names the first version that
//! matches quoin's, and is skipped for older references.

use std::time::{Duration, Instant};

use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::{Etcdctl, Outcome};
use quoin_tests::ctl_pair::Side;
use quoin_tests::programs::{self, Version};
use quoin_tests::temp_dir::TempDir;

/// One command line and its stdin; `''` denotes an empty argument.
struct Case {
    line: &'static str,
    input: &'static str,
    since: Version,
}

/// A case whose output is the same in all supported etcd versions.
const fn always(line: &'static str) -> Case {
    Case { line, input: "", since: Version { major: 3, minor: 4 } }
}

/// A case whose output differs in etcd 3.4; 3.7 is the next version that was checked.
const fn since_3_7(line: &'static str) -> Case {
    Case { line, input: "", since: Version { major: 3, minor: 7 } }
}

const fn txn(line: &'static str, input: &'static str) -> Case {
    Case { line, input, since: Version { major: 3, minor: 4 } }
}

/// `endpoint status` comes first, because `endpoint health` appends log entries in some versions.
const CASES: &[Case] = &[
    since_3_7("endpoint status"),
    always("endpoint status -w json"),
    since_3_7("endpoint status -w fields"),
    since_3_7("endpoint status --cluster"),
    always("put a 1"),
    always("put a 2 --prev-kv"),
    always("put a 3 -w json"),
    always("put a 4 -w fields"),
    always("put a 5 --prev-kv -w fields"),
    always("put a 6 --prev-kv -w json"),
    always("put a 7 --prev-kv -w protobuf"),
    always("put ab 1"),
    always("put abc --ignore-value"),
    always("put ab --ignore-value"),
    always("put ab x --ignore-lease"),
    always("put ab --ignore-value --ignore-lease"),
    always("put ab x --ignore-value"),
    always("put b 0 --lease=0"),
    always("put b 0 --lease=1234abcd"),
    always("put b 0 --lease=wrong"),
    always("put '' x"),
    always("put"),
    always("put a b c"),
    Case { input: "from standard input", ..always("put stdin") },
    always("put -- -dash -value"),
    always("get stdin"),
    always("get -- -dash"),
    always("put hex \u{1}\u{7f}"),
    always("get hex --hex"),
    always("get hex -w fields"),
    always("get a"),
    always("get a --hex"),
    always("get a -w json"),
    always("get a -w fields"),
    always("get a -w protobuf"),
    always("get a -w table"),
    always("get a -w wrong"),
    always("get a b"),
    always("get a b -w json"),
    always("get a b c"),
    always("get"),
    always("get ''"),
    always("get none"),
    always("get none -w json"),
    always("get none -w fields"),
    always("get a --prefix"),
    always("get '' --prefix"),
    always("get '' --prefix --keys-only"),
    always("get '' --prefix -w fields"),
    always("get '' --from-key"),
    always("get ab --from-key --limit=2"),
    always("get ab --from-key --limit=2 -w json"),
    always("get a b --from-key"),
    always("get a b --prefix"),
    always("get a --prefix --from-key"),
    always("get a --print-value-only"),
    always("get a --prefix --print-value-only"),
    always("get a --prefix --keys-only"),
    always("get a --prefix --keys-only --print-value-only"),
    always("get a --prefix --limit=1"),
    always("get a --prefix --sort-by=VERSION"),
    always("get a --prefix --sort-by=CREATE --order=DESCEND"),
    always("get a --prefix --sort-by=modify --order=ascend"),
    always("get a --prefix --sort-by=VALUE"),
    always("get a --prefix --sort-by=KEY --order=DESCEND"),
    always("get a --prefix --sort-by=wrong"),
    always("get a --prefix --order=wrong"),
    always("get a --consistency=s"),
    always("get a --consistency=l"),
    always("get a --consistency=x"),
    always("get a --rev=2"),
    always("get a --rev=99"),
    always("get a --rev=99 -w json"),
    always("get a --rev=-1"),
    since_3_7("get a --prefix --count-only"),
    since_3_7("get a --prefix --count-only -w fields"),
    since_3_7("get a --prefix --count-only -w json"),
    since_3_7("get --wrong-flag"),
    always("del none"),
    always("del ab --prev-kv"),
    always("put ab again"),
    always("del ab --prev-kv -w json"),
    always("put ab again"),
    always("del ab -w fields"),
    always("put ab again"),
    since_3_7("del ab b --prev-kv -w fields"),
    always("put a/1 x"),
    always("put a/2 y"),
    always("del a/ --prefix --prev-kv"),
    always("del zz --from-key"),
    always("del a b --prefix"),
    always("del a --prefix --from-key"),
    always("del"),
    always("del ''"),
    always("del none -w table"),
    txn("txn", "val(\"a\") = \"7\"\n\nput t 1\nget a\n\nget t\n\n"),
    txn("txn", "mod(\"t\") > \"0\"\nver(\"t\") = \"1\"\n\ndel t\nput t 2\n\n\n"),
    txn("txn", "create(\"t\") = \"0\"\n\nget a\n\nget t\ndel t --prev-kv\n\n"),
    Case { input: "val(\"a\") = \"7\"\n\nput t 1\nget a\n\nget t\n\n", ..since_3_7("txn -w json") },
    txn("txn -w fields", "val(\"a\") < \"7\"\n\nput t 1\nget a\n\nget t\ndel t\n\n"),
    txn("txn --interactive", "create(\"a\") > \"0\"\n\nput t 3 --prev-kv\n\nget t\n\n"),
    txn("txn -i", "\n\n\n"),
    txn("txn", "val(a) = 1\n\nget a\n\n\n"),
    txn("txn", "wrong\n\nget a\n\n\n"),
    txn("txn", "mod(\"a\") = \"seven\"\n\nget a\n\n\n"),
    txn("txn", "val(\"a\") != \"7\"\n\nget a\n\nget a\n\n"),
    txn("txn", "\nput u 1\nput u 2\n\n\n"),
    txn("txn", "\nwrong u 1\n\n\n"),
    txn("txn", "\nput u\n\n\n"),
    txn("txn", "\nput \"quoted key\" \"quoted \\\"value\\\"\"\nget \"quoted key\"\n\n\n"),
    txn("txn extra", "\n\n\n"),
    always("compaction 5"),
    always("compaction 5"),
    always("compaction 999"),
    always("compaction 9 --physical"),
    always("compaction 10 -w json"),
    always("compaction 11 -w fields"),
    always("compaction"),
    always("compaction wrong"),
    always("compaction 1 2"),
    always("get a --rev=3"),
    always("member list"),
    since_3_7("member list -w table"),
    always("member list -w json"),
    since_3_7("member list -w fields"),
    always("member list -w protobuf"),
    since_3_7("member list --hex -w json"),
    always("member list --hex"),
    always("member list extra"),
    always("member add"),
    always("member add new http://a:1 http://b:1"),
    always("member add new"),
    always("member remove"),
    always("member remove wrong"),
    always("member remove 77"),
    always("member update 77"),
    always("member update 77 --peer-urls=http://127.0.0.1:1"),
    always("member promote 77 78"),
    always("member promote 77"),
    since_3_7("endpoint health"),
    always("endpoint health -w json"),
    since_3_7("endpoint health --cluster"),
    since_3_7("endpoint health extra"),
    since_3_7("endpoint hashkv"),
    always("lease list"),
    always("lease list -w json"),
    always("lease list -w fields"),
    always("lease list -w table"),
    always("lease revoke 77"),
    always("lease revoke wrong"),
    always("lease revoke"),
    always("lease grant"),
    always("lease grant wrong"),
    always("lease timetolive 77"),
    // Go prints a negative number with a minus sign, even in hexadecimal.
    always("lease timetolive -- -000000000000005"),
    always("lease timetolive -w json -- -5"),
    always("lease revoke -- -5"),
    always("lease timetolive 77 --keys"),
    always("lease timetolive 77 -w json"),
    always("lease timetolive 77 --keys -w fields"),
    since_3_7("lease timetolive 77 --hex -w fields"),
    always("lease timetolive"),
    always("lease keep-alive 77"),
    always("lease keep-alive 77 --once"),
    always("lease keep-alive 77 -w json"),
    always("lease keep-alive"),
    always("put leased x --lease=77"),
    always("alarm list"),
    always("alarm list -w json"),
    since_3_7("alarm list -w fields"),
    always("alarm list extra"),
    always("alarm disarm"),
    always("alarm disarm -w json"),
    always("alarm disarm extra"),
    since_3_7("defrag"),
    since_3_7("defrag --cluster"),
    always("watch a --rev=2"),
    since_3_7("watch a --rev=2 -w json"),
    since_3_7("watch a --rev=2 -w fields"),
    always("watch"),
    always("watch a b --prefix"),
    always("watch a --"),
    since_3_7("watch a --rev=wrong"),
    Case { input: "\nfoo\nwatch\n", ..since_3_7("watch -i") },
    Case { input: "watch a --bogus\n", ..always("watch --interactive") },
    since_3_7("snapshot save"),
    since_3_7("snapshot save /no/such/directory/file"),
    always("check perf --load=wrong"),
    always("check datascale --load=wrong"),
    since_3_7("wrong"),
    since_3_7("--wrong"),
    since_3_7("get a --command-timeout=wrong"),
    always("get a --dial-timeout=1s"),
    always("get a --write-out=simple"),
];

/// User and role management, followed by permission checks with authentication enabled.
const AUTH_CASES: &[Case] = &[
    since_3_7("auth status"),
    since_3_7("auth status -w json"),
    since_3_7("auth status -w fields"),
    since_3_7("auth status -w protobuf"),
    since_3_7("auth status extra"),
    always("auth enable extra"),
    always("auth disable extra"),
    always("auth enable"),
    always("user add root:secret"),
    always("user add root:secret"),
    always("user add alone --no-password"),
    always("user add bob --new-user-password=secret -w json"),
    Case { input: "se cret\n", ..always("user add ann --interactive=false") },
    always("user add eve:se:cret -w fields"),
    always("user add :secret"),
    always("user add"),
    always("user list"),
    always("user list -w json"),
    always("user list -w fields"),
    always("user list -w protobuf"),
    always("user list extra"),
    always("user get bob"),
    always("user get none"),
    always("user get"),
    always("role add reader"),
    always("role add reader"),
    always("role add writer -w json"),
    always("role add nothing -w fields"),
    always("role add"),
    always("role grant-permission reader read a b"),
    always("role grant-permission reader read '' --prefix"),
    always("role grant-permission reader read ''"),
    always("role grant-permission reader READWRITE c"),
    always("role grant-permission writer write a --prefix"),
    always("role grant-permission writer readwrite x --from-key"),
    always("role grant-permission writer read x y -w json"),
    always("role grant-permission writer wrong x"),
    always("role grant-permission writer read a b --prefix"),
    always("role grant-permission writer read a b --from-key"),
    always("role grant-permission writer read a --from-key --prefix"),
    always("role grant-permission writer read '' --from-key --prefix"),
    always("role grant-permission writer read"),
    always("role grant-permission none read a"),
    since_3_7("role grant-permission writer read b a"),
    always("role get reader"),
    always("role get writer"),
    always("role get writer -w json"),
    always("role get writer -w fields"),
    always("role get writer -w protobuf"),
    always("role get none"),
    always("role get"),
    always("role list"),
    always("role list -w json"),
    always("role list -w fields"),
    always("role list extra"),
    always("user grant-role bob reader"),
    always("user grant-role bob writer -w json"),
    always("user grant-role bob none"),
    always("user grant-role bob"),
    always("user get bob"),
    always("user get bob -w json"),
    always("user get bob -w fields"),
    always("user get bob --detail"),
    always("user get bob --detail -w json"),
    always("user revoke-role bob writer"),
    always("user revoke-role bob writer"),
    always("user revoke-role bob"),
    always("role revoke-permission reader a b"),
    always("role revoke-permission reader '' --prefix"),
    always("role revoke-permission writer x --from-key"),
    always("role revoke-permission writer none"),
    always("role revoke-permission writer"),
    always("role delete nothing"),
    always("role delete nothing"),
    always("role delete"),
    always("user delete alone"),
    always("user delete alone"),
    always("user delete"),
    Case { input: "other\n", ..always("user passwd eve --interactive=false") },
    always("user passwd"),
    always("auth enable"),
    always("role get root"),
    always("get a"),
    always("watch a"),
    always("--user root:secret put a 1"),
    always("--user root --password secret get a"),
    always("--user root:wrong get a"),
    always("--user none:secret get a"),
    always("--user bob:secret get a"),
    always("--user bob:secret put a 2"),
    always("--user bob:secret put c 2"),
    always("--user bob:secret user list"),
    always("--user bob:secret user get bob"),
    always("--user bob:secret watch a"),
    always("--user eve:other get a"),
    always("--password secret get a"),
    since_3_7("--auth-jwt-token=wrong get a"),
    always("--user root:secret lock name true"),
    always("--user root:secret auth disable"),
    always("--user root:secret get a"),
];

/// Other commands whose output does not depend on timing.
const OTHER_CASES: &[Case] = &[
    always("move-leader"),
    always("move-leader wrong"),
    always("move-leader 77"),
    since_3_7("downgrade validate"),
    since_3_7("downgrade validate ''"),
    since_3_7("downgrade validate 3.6"),
    since_3_7("downgrade validate 3.6 -w json"),
    since_3_7("downgrade validate 3.6 -w fields"),
    since_3_7("downgrade validate 3.5"),
    since_3_7("downgrade validate wrong"),
    since_3_7("downgrade validate 3.6 3.5"),
    since_3_7("downgrade enable"),
    since_3_7("downgrade enable 3.6"),
    since_3_7("downgrade cancel"),
    since_3_7("downgrade cancel -w json"),
    always("lock"),
    always("lock name true"),
    always("lock name false"),
    always("lock name /no/such/program"),
    always("lock name no-such-program"),
    always("elect"),
    always("elect name"),
    always("elect a b c"),
    always("elect -l a b"),
    always("make-mirror"),
    always("make-mirror a b"),
    since_3_7("completion"),
    since_3_7("completion wrong"),
    since_3_7("completion bash zsh"),
];

/// Watch commands, each with the first etcd version that it applies to. `UNTIL_LAST` makes them
/// exit.
const WATCHES: &[(Version, &str)] = &[
    (Version { major: 3, minor: 4 }, "watch w --prefix"),
    (Version { major: 3, minor: 4 }, "watch w --prefix --prev-kv"),
    (Version { major: 3, minor: 4 }, "watch w z --prev-kv -w fields"),
    (Version { major: 3, minor: 7 }, "watch w --prefix --prev-kv -w json"),
    (Version { major: 3, minor: 4 }, "watch w --prefix --prev-kv -w protobuf"),
    (Version { major: 3, minor: 4 }, "watch w --prefix --hex"),
];

/// Arguments that run a command for each event and fail at the key `w/last`, which stops the watch.
const UNTIL_LAST: &[&str] = &["--", "sh", "-c", r#"test "$ETCD_WATCH_KEY" != '"w/last"'"#];

#[test]
fn watch_output_matches_upstream() {
    let (version, dir, reference, subject) = twins("watch");
    let put = |key: &str, value: &str| {
        let [expected, found] =
            [&reference, &subject].map(|side| side.ctl.run(&["put", key, value]));
        assert_eq!(expected, found);
    };
    put("before", "x");
    put("w/1", "one");
    put("w/1", "two");
    put("w/\u{1}", "<&>\u{7f}");
    for side in [&reference, &subject] {
        side.ctl.ok(&["del", "w/1"]);
    }
    put("w/last", "");
    for (since, line) in WATCHES.iter().filter(|(since, _)| version >= *since) {
        let mut args: Vec<&str> = line.split(' ').collect();
        args.push("--rev=2");
        args.extend(UNTIL_LAST);
        let [expected, found] = [&reference, &subject].map(|side| side.run_args(&args, ""));
        assert_eq!(expected, found, "{line}, as since {since:?}");
        assert_eq!(found.code, 1, "{found:?}");
    }
    drop(dir);
}

#[test]
fn snapshot_save_matches_upstream_and_is_complete() {
    let (_, dir, reference, subject) = twins("snapshot");
    let file = |side: &str| dir.join(side).join("saved.db");
    let save = |side: &Side, role: &str| {
        let path = file(role);
        side.ctl.run(&["snapshot", "save", path.to_str().expect("a path in ASCII")])
    };
    let expected = save(&reference, "reference");
    let found = save(&subject, "subject");
    let normal = |outcome: &Outcome, role: &str| {
        let path = file(role).display().to_string();
        (outcome.stdout.replace(&path, "PATH"), outcome.code)
    };
    assert_eq!(normal(&expected, "reference").1, 0, "{expected:?}");
    let lines = normal(&found, "subject").0;
    assert!(normal(&expected, "reference").0.starts_with("Snapshot saved at PATH\n"));
    assert!(lines.starts_with("Snapshot saved at PATH\n"), "{found:?}");
    let saved = std::fs::read(file("subject")).expect("the file that was reported");
    let part = file("subject").with_extension("db.part");
    assert!(!part.exists(), "{part:?} was left behind");
    assert_eq!(saved.len() % 512, 32, "pages and a checksum");
}

/// Starts two upstream servers with identical IDs, one for each `etcdctl`.
fn twins(name: &str) -> (Version, TempDir, Side, Side) {
    let server = programs::reference_etcd();
    let version = programs::etcd_version(&server);
    let dir = TempDir::new(name);
    let twin = Member::single_member(dir.path(), "twin");
    let reference = Side::start(&server, &programs::reference_etcdctl(), &twin, &dir, "reference");
    let subject = Side::start(&server, &programs::subject_etcdctl(), &twin, &dir, "subject");
    (version, dir, reference, subject)
}

#[test]
fn command_output_matches_upstream() {
    compare("ctl", CASES);
}

#[test]
fn auth_command_output_matches_upstream() {
    compare("ctl-auth", AUTH_CASES);
}

#[test]
fn leader_and_lock_command_output_matches_upstream() {
    compare("ctl-others", OTHER_CASES);
}

/// Runs `cases` with both tools, each against its own server, and asserts equal results.
fn compare(name: &str, cases: &[Case]) {
    let (version, _dir, reference, subject) = twins(name);
    let mut differences = Vec::new();
    let mut compared = 0;
    for case in cases.iter().filter(|case| version >= case.since) {
        let expected = reference.run(case.line, case.input);
        let found = subject.run(case.line, case.input);
        compared += 1;
        if expected != found {
            let (line, input) = (case.line, case.input);
            let text = format!("{line} {input:?}\nexpected: {expected:?}\nfound:    {found:?}");
            differences.push(text);
        }
    }
    println!("{compared} commands");
    let count = differences.len();
    assert!(differences.is_empty(), "{count} differ:\n\n{}", differences.join("\n\n"));
}

/// Membership commands. `ID` is replaced with the new member's ID, which depends on the time.
const CHANGES: &[(Version, &str)] = &[
    (Version { major: 3, minor: 7 }, "member add new --learner --peer-urls=http://127.0.0.1:1"),
    (Version { major: 3, minor: 4 }, "member remove ID"),
    (Version { major: 3, minor: 4 }, "member remove ID"),
    (Version { major: 3, minor: 4 }, "member add new --learner --peer-urls=http://[::1]:1 -w json"),
    (Version { major: 3, minor: 4 }, "member update ID --peer-urls=http://a:1,http://b:1"),
    (Version { major: 3, minor: 4 }, "member update ID --peer-urls=http://a:1 -w json"),
    (Version { major: 3, minor: 7 }, "member update ID --peer-urls=http://a:1 -w json --hex"),
    (Version { major: 3, minor: 7 }, "member update ID --peer-urls=http://a:1 -w fields"),
    (Version { major: 3, minor: 7 }, "member update ID --peer-urls=http://a:1 -w table"),
    (Version { major: 3, minor: 4 }, "member promote ID"),
    (Version { major: 3, minor: 4 }, "member remove ID -w json"),
];

#[test]
fn member_command_output_matches_upstream() {
    let (version, _dir, reference, subject) = twins("ctl-members");
    let mut ids = [String::new(), String::new()];
    for (_, line) in CHANGES.iter().filter(|(since, _)| version >= *since) {
        let mut outcomes = Vec::new();
        for (side, id) in [&reference, &subject].into_iter().zip(&mut ids) {
            let line = line.replace("ID", id);
            let mut outcome = side.run_args(&line.split(' ').collect::<Vec<_>>(), "");
            if line.contains(" add ") {
                let list = side.ctl.ok(&["member", "list"]);
                let new = list.lines().find(|line| line.contains(", unstarted, "));
                new.and_then(|line| line.split(',').next()).unwrap_or_default().clone_into(id);
            }
            let number = u64::from_str_radix(id, 16).unwrap_or_default().to_string();
            for text in [&mut outcome.stdout, &mut outcome.stderr] {
                *text = text.replace(&format!("{id:>16}"), "ID").replace(&number, "ID");
                // Sort the output, because members are listed by ID and the IDs differ.
                let mut parts: Vec<&str> = text.split([',', '{', '}', '[', ']', '"']).collect();
                parts.sort_unstable();
                *text = parts.join("|");
            }
            outcomes.push(outcome);
        }
        assert_eq!(outcomes[0], outcomes[1], "{line}");
    }
}

/// Without a quorum, the server times out a request after 7 s. `etcdctl --command-timeout=9s` must
/// still wait the full 9 s and report its own deadline.
#[test]
fn command_waits_for_its_full_timeout_without_a_quorum() {
    const COMMAND_TIMEOUT: Duration = Duration::from_secs(9);
    let mut cluster = Cluster::start(&programs::subject_etcd(), 2, "ctl-quorum");
    let endpoints = cluster.endpoints();
    cluster.kill(1);
    cluster
        .server(0)
        .wait_log("lost leader", COMMAND_TIMEOUT)
        .unwrap_or_else(|error| panic!("{error}"));
    for program in [programs::subject_etcdctl(), programs::reference_etcdctl()] {
        let began = Instant::now();
        let ctl = Etcdctl::new(&program, &endpoints[..1]);
        let outcome = ctl.run(&["put", "a", "1", "--command-timeout=9s"]);
        let program = program.display();
        assert_eq!(outcome.code, 1, "{program}: {outcome:?}");
        let last = outcome.stderr.lines().last();
        assert_eq!(last, Some("Error: context deadline exceeded"), "{program}: {outcome:?}");
        assert!(began.elapsed() >= COMMAND_TIMEOUT, "{program}: {outcome:?}");
    }
}
