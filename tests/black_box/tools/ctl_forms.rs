//! Runs every upstream `etcdctl` command in every output format, with all four combinations of tool
//! (upstream, quoin) and server (upstream, quoin). All four must print the same.
//!
//! Intended differences are in `docs/differences.md` and `differences.txt`, and have no case here.

use std::path::Path;

use quoin_tests::cluster::Member;
use quoin_tests::ctl::Outcome;
use quoin_tests::ctl_pair::Side;
use quoin_tests::programs::{self, Version};
use quoin_tests::temp_dir::TempDir;

const FORMS: [&str; 5] = ["simple", "json", "fields", "table", "protobuf"];

/// Stdin of every command. Only `txn`, and `put` without a value, read it.
const INPUT: &str = "mod(\"a\") > \"0\"\n\nput t 1\nget t\ndel t\n\nput t 2\n\n";

/// A sequence of related commands, run in order once per output format. `FORM` is replaced with the
/// format's name, and `LEASE` with the most recently granted lease ID.
struct Story {
    /// The first etcd version whose output matches quoin's. 3.7 is the next version after 3.4 that
    /// was checked.
    since: Version,
    lines: &'static [&'static str],
}

const fn always(lines: &'static [&'static str]) -> Story {
    Story { since: Version { major: 3, minor: 4 }, lines }
}

const fn since_3_7(lines: &'static [&'static str]) -> Story {
    Story { since: Version { major: 3, minor: 7 }, lines }
}

/// Status and lease commands come first. quoin's `lock` revokes its lease immediately, whereas etcd
/// 3.4's lets it expire, so the lease lists and log lengths diverge later.
const STORIES: &[Story] = &[
    since_3_7(&["endpoint status", "endpoint status --hex", "endpoint status --cluster"]),
    // Hash before any key has a lease: lease IDs differ between the servers and are part of the
    // hash.
    since_3_7(&["put hashed FORM", "endpoint hashkv", "endpoint hashkv --rev=2"]),
    always(&[
        "lease grant 1000",
        "put leased x --lease=LEASE",
        "lease list",
        "lease timetolive LEASE",
        "lease timetolive LEASE --keys",
        "lease keep-alive LEASE --once",
        "lease revoke LEASE -w simple",
        "lease revoke LEASE",
        "lease timetolive LEASE",
    ]),
    always(&[
        "put a 1",
        "put a 2 --prev-kv",
        "put a --ignore-value",
        "put from-input",
        "put a",
        "get a",
        "get a --prefix",
        "get a --prefix --keys-only",
        "get a --prefix --limit=1",
        "get a --print-value-only",
        "get none",
        "get",
        "txn",
        "del a --prev-kv",
        "del none",
        "del",
        "compaction 3",
        "compaction",
        "watch",
    ]),
    since_3_7(&["get f --prefix --count-only", "get f --prefix --stream", "get f --prefix --hex"]),
    since_3_7(&["endpoint health", "defrag"]),
    since_3_7(&["alarm list", "alarm disarm", "member list", "member list --hex"]),
    always(&[
        "member add",
        "member add x",
        "member add x --peer-urls=bad",
        "member add x --peer-urls=http://127.0.0.1",
        "member update 1 --peer-urls=127.0.0.1:1",
        "member update 1 --peer-urls=http://127.0.0.1:1",
        "member promote 1",
        "member remove 1",
        "move-leader 1",
        "make-mirror",
        "elect",
        "lock FORM true",
        "check perf --load=x",
        "check datascale --load=x",
        "get a --cert=nothing",
        "get a --cert=nothing --key=nothing",
        "get a --cacert=nothing",
    ]),
    since_3_7(&["downgrade validate 3.6", "downgrade enable 3.0", "downgrade cancel"]),
    always(&[
        "role add r-FORM",
        "role grant-permission r-FORM readwrite k kz",
        "role grant-permission r-FORM read p --prefix",
        "role grant-permission r-FORM write f --from-key",
        "role get r-FORM",
        "role list",
        "role revoke-permission r-FORM p --prefix",
        "user add u-FORM:secret",
        "user add n-FORM --no-password",
        "user grant-role u-FORM r-FORM",
        "user get u-FORM",
        "user get u-FORM --detail",
        "user list",
        "user revoke-role u-FORM r-FORM",
        "user delete n-FORM",
        "role delete r-FORM",
        "auth enable",
        "auth disable",
    ]),
    since_3_7(&["auth status", "role get none --hex", "version", "snapshot save"]),
];

#[test]
fn every_command_matches_upstream_in_every_format() {
    let version = programs::etcd_version(&programs::reference_etcd());
    let dir = TempDir::new("ctl-forms");
    let twin = Member::single_member(dir.path(), "twin");
    let start = |server: &Path, tool: &Path, role| Party {
        role,
        side: Side::start(server, tool, &twin, &dir, role),
        lease: String::new(),
    };
    let (official, ours) = (programs::reference_etcdctl(), programs::subject_etcdctl());
    let (etcd, quoin) = (programs::reference_etcd(), programs::subject_etcd());
    let mut parties = [
        start(&etcd, &official, "etcd-official"),
        start(&etcd, &ours, "etcd-ours"),
        start(&quoin, &official, "quoin-official"),
        start(&quoin, &ours, "quoin-ours"),
    ];
    let mut differences = Vec::new();
    let mut compared = 0;
    for story in STORIES.iter().filter(|story| version >= story.since) {
        for (form, line) in FORMS.iter().flat_map(|form| story.lines.iter().map(move |l| (form, l)))
        {
            let line = format!("-w {form} {}", line.replace("FORM", form));
            // Run the four concurrently, because a command spends most of its time waiting.
            let outcomes: Vec<Outcome> = std::thread::scope(|scope| {
                let runs: Vec<_> =
                    parties.iter_mut().map(|party| scope.spawn(|| party.run(&line))).collect();
                runs.into_iter().map(|run| run.join().expect("a command ran")).collect()
            });
            compared += 1;
            if outcomes.iter().any(|outcome| *outcome != outcomes[0]) {
                let sides = parties.iter().zip(&outcomes);
                let sides = sides.map(|(party, outcome)| format!("{}: {outcome:?}", party.role));
                differences.push(format!("{line}\n{}", sides.collect::<Vec<String>>().join("\n")));
            }
        }
    }
    println!("{compared} commands, each in four combinations");
    let count = differences.len();
    assert!(differences.is_empty(), "{count} differ:\n\n{}", differences.join("\n\n"));
}

/// One combination of `etcdctl` and server.
struct Party {
    role: &'static str,
    side: Side,
    /// ID of the most recently granted lease.
    lease: String,
}

impl Party {
    fn run(&mut self, line: &str) -> Outcome {
        let mut outcome = self.side.run(&line.replace("LEASE", &self.lease), INPUT);
        if line.contains("lease grant") {
            let list = self.side.ctl.ok(&["lease", "list"]);
            list.lines().last().unwrap_or_default().clone_into(&mut self.lease);
        }
        if !self.lease.is_empty() {
            let id = i64::from_str_radix(&self.lease, 16).expect("an ID has hexadecimal digits");
            for text in [&mut outcome.stdout, &mut outcome.stderr] {
                *text = text.replace(&self.lease, "LEASE").replace(&id.to_string(), "LEASE");
            }
        }
        outcome
    }
}
