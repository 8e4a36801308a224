//! Tests the guides' recovery procedures under real faults, with TLS and passwords.
//!
//! `pages/own-ca.md` has those procedures as an example on one machine. Each test here sets up the
//! cluster with the example's own commands, injects a fault, and then follows the example.

use std::path::Path;

use quoin_tests::pages::{self, Programs, Session, Step, matches};
use quoin_tests::programs;

/// Shell functions that inject faults and wait for their effects.
const HELPERS: &str = r#"
export ETCD_BCRYPT_COST=4
up() { until etcdctl endpoint health > health 2>&1; do sleep 0.1; done; }
on() { ETCDCTL_ENDPOINTS=https://127.0.0.1:${1}2379 "${@:2}"; }
retry() { until "$@" > retried 2>&1; do sleep 0.2; done; }
stop() { kill $(jobs -p); wait; }
restore() {
    etcdutl snapshot restore $2 --name=m$1 --data-dir=m$1 --initial-cluster=$all \
        --initial-advertise-peer-urls=https://127.0.0.1:${1}2380 2>> restore.log
}
corrupt() { LC_ALL=C sed -i "s/$1/${1%?}#/" "${@:2}"; }
add() {
    retry on 1 etcdctl member add m$1 --peer-urls=https://127.0.0.1:${1}2380
    rm -r m$1
    all=$2 member $1 --initial-cluster-state=existing
    on $1 up
}
"#;

/// A shell session that has followed the example up to and including its backup step.
struct Operator {
    session: Session,
    steps: Vec<Step>,
}

impl Operator {
    /// Sets up the cluster. `environment` is shell code that exports extra variables for the
    /// members.
    fn start(environment: &str) -> Self {
        let steps =
            pages::read(crate::shipping::pages::OWN_CA_CLUSTER).expect("the pages are valid");
        let steps = steps.into_iter().map(|(_, step)| step).collect();
        let built = [
            ("etcd", programs::subject_etcd()),
            ("etcdctl", programs::subject_etcdctl()),
            ("etcdutl", programs::subject_etcdutl()),
        ];
        let built = built.map(|(name, program)| (name.to_owned(), program)).into();
        let programs = Programs { name: "quoin".to_owned(), built, installed: Vec::new() };
        let session = Session::start(&programs).expect("bash is installed");
        let mut operator = Self { session, steps };
        operator.run(&format!("{HELPERS}{environment}\n"), "");
        for step in ["openssl", "member()", "auth enable", "save"] {
            operator.follow(step);
        }
        operator
    }

    /// Runs the first block of the example that contains `text`, and expects its output.
    fn follow(&mut self, text: &str) {
        let step = self.steps.iter().find(|step| step.commands.contains(text));
        let step = step.unwrap_or_else(|| panic!("no block has {text:?}")).clone();
        self.run(&step.commands, &step.expected);
    }

    /// Runs `commands` and checks their output. `~` in `expected` is a wildcard.
    fn run(&mut self, commands: &str, expected: &str) {
        let expected = &expected.replace('~', "\u{2026}");
        let printed = self.session.run(commands);
        let printed = printed.unwrap_or_else(|error| panic!("{commands}\n{error}"));
        if !matches(expected, &printed) {
            let logs = self.session.run("tail -n 8 m?.log").unwrap_or_default();
            panic!("{commands}\nprinted\n{printed}\ninstead of\n{expected}\n\n{logs}");
        }
    }

    /// Asserts that the cluster serves its keys, and only to authorized users.
    fn check_serves(&mut self) {
        self.run("retry etcdctl put after recovery; etcdctl get greeting", "greeting\nhello");
        self.run("ETCDCTL_USER=shop:secret etcdctl get greeting", "~\n~permission denied\n~");
    }

    /// Stops the cluster, and restores `m1` so that the only copy of the value of `victim` is a
    /// corrupt record.
    fn corrupt_a_value(&mut self) {
        self.run(
            "etcdctl put victim precious; on 1 etcdctl snapshot save with.db > saved 2>&1; stop
             rm -r m1; restore 1 with.db; corrupt precious m1/member/store/segment-*
             rm -f m1/member/snap/db",
            "OK",
        );
    }
}

/// A transaction that compares a corrupt value must not make a single member exit at every start.
#[test]
fn corrupt_value_loses_only_one_key() {
    let mut operator = Operator::start("");
    operator.corrupt_a_value();
    operator.run("export ETCDCTL_ENDPOINTS=https://127.0.0.1:12379", "");
    operator.run("member 1 --force-new-cluster; up", "");
    let refused = "~\n~etcdserver: corrupt cluster\n~";
    operator.run(
        r#"printf 'value("victim") = "precious"\n\nput victim new\n\n\n' | etcdctl txn"#,
        refused,
    );
    operator.run("etcdctl put victim --ignore-value", refused);
    operator.run("etcdctl snapshot save failed.db > saved 2>&1 || echo failed", "failed");
    operator.run("etcdutl salvage --data-dir=m1", "~is in use by another process~");
    operator.check_serves();
    operator.run("stop", "");
    operator.run("etcdutl export --data-dir=m1 --output-dir=e", "~`etcdutl salvage`~");
    operator.run("etcdutl backup --with-v3 --data-dir=m1 --backup-dir=b", "~`etcdutl salvage`~");
    operator.run("etcdutl salvage --data-dir=m1 | grep key:", "~\nlost key: \"victim\"\n~");
    // Repair in place, without a restore.
    operator.run("member 1; up; etcdctl del victim", "1");
    operator.follow("etcdctl compaction");
    operator.run("etcdctl snapshot save repaired.db > saved 2>&1 && echo saved", "saved");
    operator.check_serves();
}

#[test]
fn salvage_recovers_a_member_that_cannot_start() {
    let mut operator = Operator::start("");
    operator.corrupt_a_value();
    // Finding the corrupt value triggers a checkpoint, which must not cover the following writes.
    operator.run(
        "member 1 --force-new-cluster --scrub-interval=0; on 1 up
         on 1 etcdctl get victim > got 2>&1
         repaired() { sed -n '/a read found corruption/,$p' m1.log | grep 'saved snapshot'; }
         retry repaired",
        "",
    );
    operator.run(
        "for key in first second third; do on 1 etcdctl put $key \"$key value\"; done; stop
         corrupt 'second value' m1/member/wal/*.wal
         files() { find $1 -type f | sort | xargs sha256sum; }; files m1 > before
         etcdutl salvage --data-dir=m1 --output=salvaged.db; echo $?; files m1 | cmp - before",
        "OK\nOK\nOK\nnote: ~segment-~ is corrupt at byte ~\nloss: log entry ~ is lost\n\
         loss: writes after log entry ~ may be missing: ~\nuncertain key: \"second\"\n\
         lost key: \"victim\"\n\
         Recovered 4 keys at revision ~, without history; 1 lost, 1 uncertain\n\
         Snapshot saved at salvaged.db\nNot everything was recovered~\n3",
    );
    operator.run(
        "etcdutl salvage --data-dir=m1 --output=salvaged.db",
        "~\"salvaged.db\" already exists",
    );
    operator.run("member 1; wait $! || grep -q 'etcdutl salvage' m1.log && echo named", "named");
    operator.run(
        "mv m1/member/wal log; files m1 > before; etcdutl salvage --data-dir=m1 | grep -c ^loss
         files m1 | cmp - before",
        "~\n1\n~",
    );
    operator.follow("restore salvaged.db");
    operator.run("etcdctl get victim; etcdctl get third", "third\nthird value");
    operator.check_serves();
}

#[test]
fn every_quorum_loss_procedure_works() {
    let mut operator = Operator::start("");
    let no_quorum = "on 1 etcdctl --command-timeout=1s --dial-timeout=1s put no quorum";
    operator.run("kill $(jobs -p | tail -n 2); wait $(jobs -p | tail -n 2)", "");
    operator.run(&format!("{no_quorum} > refused 2>&1 || echo refused"), "refused");
    operator.run("member 2; member 3; up", "");
    operator.check_serves();
    // Only one data directory survives. Replace the other members.
    operator.run("stop; member 1 --force-new-cluster; on 1 up", "");
    operator.run("add 2 ${all%,*}", "");
    operator.run("add 3 $all; on 3 etcdctl get after", "after\nrecovery");
    // A member loses its disk.
    operator.run(
        "kill $!; wait $!; id=$(on 1 etcdctl member list | grep ', m3,' | cut -d, -f1)
         retry on 1 etcdctl member remove $id; add 3 $all
         etcdctl member list | grep -c ', started'",
        "3",
    );
    // Only the backup survives.
    operator.follow("restore backup.db");
    operator.run("etcdctl get after", "");
    operator.check_serves();
}

#[test]
fn nospace_alarm_clears_after_compaction() {
    let mut operator = Operator::start("export ETCD_QUOTA_BACKEND_BYTES=2000000");
    operator.run(
        "while head -c 500000 /dev/zero | tr '\\0' x | etcdctl put large > put 2>&1; do :; done
         grep -o 'database space exceeded' put | uniq
         until etcdctl alarm list | grep -q NOSPACE; do sleep 0.1; done",
        "database space exceeded",
    );
    operator.run("retry etcdctl del large", "");
    let step = operator.steps.iter().find(|step| step.commands.contains("alarm disarm"));
    let commands = step.expect("the page has the remedy").commands.clone();
    operator.run(&commands, "compacted revision ~\n~alarm:NOSPACE\n~");
    operator.check_serves();
}

/// The state hash covers revisions, not values. Only the periodic hash check sees this difference.
#[test]
fn member_with_a_different_value_raises_corrupt() {
    let mut operator = Operator::start("");
    operator.run(
        "for value in right wrong; do
             stop; rm -r m1 m2 m3; restore 1 backup.db; member 1 --force-new-cluster; on 1 up
             on 1 etcdctl put key $value; on 1 etcdctl snapshot save $value.db > saved 2>&1
             mkdir m2 m3
         done",
        "OK\nOK",
    );
    operator.run(
        "stop; rm -r m1 m2 m3; restore 1 right.db; restore 2 right.db; restore 3 wrong.db",
        "",
    );
    let dir = operator.session.run("pwd").unwrap();
    let dir = Path::new(dir.trim());
    crate::storage::damage::copy_history(&dir.join("m1"), &dir.join("m3"));
    operator.run(
        "export ETCD_CORRUPT_CHECK_TIME=1s; member 1; member 2; on 1 up; member 3
         until on 1 etcdctl alarm list 2>&1 | grep -q CORRUPT; do sleep 0.2; done
         on 1 etcdctl put key other",
        "~\n~etcdserver: corrupt cluster\n~",
    );
    operator.run(
        "id=$(on 1 etcdctl member list | grep ', m3,' | cut -d, -f1); kill $!; wait $!
         retry on 1 etcdctl member remove $id; on 1 etcdctl alarm disarm",
        "~alarm:CORRUPT",
    );
    operator.run("add 3 $all; on 3 etcdctl get key --consistency=s", "key\nright");
    operator.check_serves();
}
