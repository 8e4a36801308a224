//! Follows the guides for an operator with three hosts.
//!
//! `production/hosts.sh` simulates the hosts, and `production/steps.sh` has the waits and accidents
//! that the pages hide. `.ci/fresh-debian` runs the generated files under the real systemd.

use quoin_tests::pages::{self, Programs, Session, Step};
use quoin_tests::programs;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/black_box/shipping/production");

const GENERATE: &str = "production.md#Generate the files";
const DEPLOY: &str = "production.md#Start the members";
const CONNECT: &str = "production.md#Connect";
const PREPARE_HOST: &str = "members.md#Prepare the host";
const RECOVER: &str = "disaster-recovery.md#Recover";
const STOP: &str = "restore.md#Stop the cluster";
const START: &str = "restore.md#Start the cluster";
const VERSION: &str = "{\"etcdserver\":~";
const RENEW: &str = "production.md#Renew the certificates";

/// The hidden step that repeats the block above it, which is written for `m1`, for two more hosts.
const REPEAT: &str = "repeat for m2 and m3\n";

/// The shell on the operator's machine.
struct Workstation(Session);

impl Workstation {
    fn new() -> Self {
        let built = [
            ("etcd", programs::subject_etcd()),
            ("etcdctl", programs::subject_etcdctl()),
            ("etcdutl", programs::subject_etcdutl()),
            ("debian-etcd", programs::reference_v2_etcd()),
        ];
        let built = built.map(|(name, program)| (name.to_owned(), program)).into();
        let programs = Programs { name: "quoin".to_owned(), built, installed: Vec::new() };
        let mut shell = Self(Session::start(&programs).expect("bash is installed"));
        shell.run(&format!(". '{SCRIPTS}/hosts.sh'; . '{SCRIPTS}/steps.sh'"), "");
        shell
    }

    /// Returns a shell whose context is the running cluster of `production.md`.
    fn with_cluster() -> Self {
        let mut shell = Self::new();
        shell.follow(&[GENERATE]);
        shell.run("back_up_often", "");
        shell.follow(&[DEPLOY, CONNECT]);
        shell
    }

    /// Runs `commands` with loopback addresses in place of the pages', and checks the output.
    #[track_caller]
    fn run(&mut self, commands: &str, expected: &str) {
        let [commands, expected] = [commands, expected].map(|it| it.replace("10.0.0.", "127.0.0."));
        let problem = match self.0.run(&pages::on_hosts(&commands)) {
            Ok(printed) if pages::matches(&expected.replace('~', "\u{2026}"), &printed) => return,
            Ok(printed) => format!("should print\n{expected}\nbut printed\n{printed}"),
            Err(error) => panic!("{commands}\n{error}"),
        };

        let logs = self.0.run("show_logs").unwrap_or_default();
        panic!("{logs}\n\n{commands}\n{problem}");
    }

    #[track_caller]
    fn follow(&mut self, parts: &[&str]) {
        let steps = pages::read(parts).expect("the pages are valid");
        for (position, (_, step)) in steps.iter().enumerate() {
            if step.commands == REPEAT {
                self.repeat(&steps[position - 1].1);
            } else {
                self.run(&step.commands, &step.expected);
            }
        }
    }

    /// Runs a step that is written for `m1` for `m2` and `m3`.
    #[track_caller]
    fn repeat(&mut self, step: &Step) {
        for number in [2, 3] {
            let (name, address) = (format!("m{number}"), format!("10.0.0.{number}"));
            let adapt = |text: &str| text.replace("m1", &name).replace("10.0.0.1", &address);
            self.run(&adapt(&step.commands), &adapt(&step.expected));
        }
    }

    /// Writes a key, and waits until every member has backed it up.
    #[track_caller]
    fn back_up(&mut self, key: &str, revision: i64) {
        self.run(&format!("etcdctl put {key} x; await_backup {revision}"), "OK");
    }

    /// Waits until the cluster is healthy, and checks the names of its keys.
    #[track_caller]
    fn expect_keys(&mut self, keys: &str) {
        self.run("await_health; echo $(etcdctl get --prefix '' --keys-only)", keys);
    }
}

#[test]
fn a_restore_on_each_host_gives_one_cluster() {
    let mut shell = Workstation::with_cluster();
    shell.follow(&["backups.md"]);
    shell.back_up("first", 3);

    shell.follow(&[STOP, "restore.md#From a continuous backup", START]);
    shell.expect_keys("/app/limit first");
    shell.back_up("second", 1_000_000_004);

    shell.follow(&[STOP, "restore.md#From a snapshot", START]);
    shell.expect_keys("/app/limit");
    shell.run("etcdctl put third x", "OK");
    shell.back_up("fourth", 4);

    // The last history is restored on two hosts, and the third is rebuilt from them.
    shell.follow(&[STOP, "restore.md#Choose a history"]);
    let restore = "etcdutl restore --config-file /etc/etcd/etcd.yaml";
    shell.run("ssh m1 ls /var/lib/etcd | grep -v old-", "");
    shell.run(&format!("ssh m1 {restore} 2> choice; grep keys choice | cut -c12-13"), "2\n3\n3");
    shell.run(&format!("ssh m1 {restore} --data-dir=/var/lib/etcd/new/data &> /dev/null"), "");
    shell.run(
        "ssh m1 'ls -d /var/lib/etcd/new*; find /var/lib/etcd ! -user etcd'",
        "/var/lib/etcd/new",
    );
    let choice = "$(grep -o -e '--timeline [0-9a-f-]*$' choice | tail -n 1)";
    shell.run(&format!("for m in m1 m2; do ssh $m {restore} {choice} &> /dev/null; done"), "");
    shell.follow(&[START]);
    shell.expect_keys("/app/limit fourth third");

    let recover = "runuser -u etcd -- etcdutl recover --config-file /etc/etcd/etcd.yaml --yes";
    shell.run("for m in m1 m2 m3; do ssh $m systemctl stop etcd; done", "");
    shell.run(&format!("ssh m1 {recover} | grep -c Remove:; ssh m1 systemctl start etcd"), "2");
    shell.expect_keys("/app/limit fourth third");
}

#[test]
fn a_running_cluster_replaces_its_cas() {
    let mut shell = Workstation::new();
    shell.follow(&["production.md"]);
    shell.run("cp -r prod/client old-client", "");
    shell.run("start_writing", "");

    // Until the last step, a client that has only been given the new CA file still connects.
    let old = "curl -sf --cacert prod/client/ca.crt --cert old-client/client.crt \
               --key old-client/client.key https://10.0.0.1:2379/version || echo rejected";
    for step in ["replace-ca.md#Trust both CAs", "replace-ca.md#Issue new certificates"] {
        shell.follow(&[step]);
        shell.run(old, VERSION);
    }
    shell.follow(&["replace-ca.md#Remove the old CAs"]);
    shell.run("stop_writing", "");
    shell.run(old, "rejected");

    shell.follow(&[RENEW]);
    shell.run("ssh m1 systemctl restart etcd; etcdctl del --prefix w/ > /dev/null", "");
    shell.expect_keys("/app/limit");
}

#[test]
fn a_running_cluster_enables_tls() {
    let mut shell = Workstation::new();
    shell.run("start_plain_cluster; etcdctl put key value", "OK");
    shell.run("start_writing", "");

    shell.follow(&["enable-tls.md#Issue the certificates", "enable-tls.md#Accept both protocols"]);
    let without_tls = "curl -sf http://10.0.0.1:2379/version || echo rejected";
    shell.run(without_tls, VERSION);
    shell.follow(&["enable-tls.md#Move the clients", "enable-tls.md#Require TLS"]);
    shell.run("stop_writing; etcdctl del --prefix w/ > /dev/null", "");
    shell.run(without_tls, "rejected");

    shell.follow(&[RENEW, "secure-cluster.md#Enable authentication"]);
    shell.expect_keys("key");
}

#[test]
fn a_cluster_runs_with_certificates_from_openssl() {
    let mut shell = Workstation::new();
    shell.follow(&[GENERATE, "secure-cluster.md#Use your own CA", DEPLOY, CONNECT]);
    shell.expect_keys("/app/limit");
}

#[test]
fn daily_operations_work() {
    let mut shell = Workstation::with_cluster();
    let without_password = "etcdctl --context=none --endpoints=https://10.0.0.1:2379 \
        --cacert=prod/client/ca.crt --cert=prod/client/client.crt --key=prod/client/client.key";
    shell.run(&format!("{without_password} get /app/limit"), "~\n~permission denied");

    shell.follow(&["secure-cluster.md#Issue certificates", "secure-cluster.md#Users"]);
    shell.follow(&["operations.md", "moving-keys.md", "tenants.md"]);
    shell.expect_keys("/app/limit /blue/key /shop/apples~");
}

#[test]
fn members_are_added_replaced_and_removed() {
    let mut shell = Workstation::with_cluster();
    shell.follow(&["members.md"]);
    shell.run("await_voters 3", "");
    shell.expect_keys("/app/limit");
}

#[test]
fn one_survivor_recovers_the_cluster() {
    let mut shell = Workstation::with_cluster();
    shell.run("lose_disk m2 m3", "");
    shell.follow(&["disaster-recovery.md"]);
    shell.expect_keys("/app/limit");
}

#[test]
fn salvaged_keys_are_restored() {
    let mut shell = Workstation::with_cluster();
    shell.follow(&["corruption.md", STOP, "restore.md#Without a configuration file", START]);
    shell.expect_keys("/app/limit");
}

#[test]
fn mistakes_are_undone() {
    let mut shell = Workstation::with_cluster();
    shell.follow(&["undo.md"]);
    shell.expect_keys("/app/limit /config/limit");
}

#[test]
fn autopilot_promotes_a_spare() {
    let mut shell = Workstation::new();
    shell.follow(&["autopilot.md#Start a cluster", DEPLOY, CONNECT, PREPARE_HOST]);
    shell.follow(&["autopilot.md#Add a spare"]);
    shell.expect_keys("/app/limit");
}

#[test]
fn autopilot_adds_the_members_after_a_recovery() {
    let mut shell = Workstation::new();
    shell.follow(&["autopilot.md#Start a cluster", DEPLOY, CONNECT]);
    shell.run("lose_disk m2 m3", "");
    shell.follow(&[RECOVER, "disaster-recovery.md#Start the other members"]);
    shell.run("await_voters 3", "");
    shell.expect_keys("/app/limit");
}

#[test]
fn a_witness_lets_one_of_two_members_continue() {
    let mut shell = Workstation::new();
    shell.follow(&["witness.md#Start two members"]);
    shell.run(
        "deploy m1 m2",
        "\u{2026}\n\u{2026}gave the new files to the owner of their directory\u{2026}",
    );
    shell.follow(&["witness.md#A witness process", "witness.md#Add, replace or remove it"]);
    shell.run("lose_disk m2; retry etcdctl put key value; etcdctl get key", "key\nvalue");
}

#[test]
fn a_cluster_from_a_tarball_migrates_and_returns() {
    let migrate = "moving.md#From etcd";
    let export = "moving.md#Export all members together";
    let mut shell = Workstation::new();
    let etcd = programs::etcd_3_5();
    shell.run(&format!("start_tarball_cluster {}; etcdctl put first x", etcd.display()), "OK");

    shell.follow(&[migrate]);
    shell.run("count_quoin_members; etcdctl put second x", "3\nOK");
    shell.follow(&["moving.md#Swap the binary"]);
    shell.run("count_quoin_members; etcdctl put third x", "0\nOK");

    shell.follow(&[migrate]);
    shell.run("etcdctl put fourth x; kill_members", "OK");
    shell.follow(&[export]);
    shell.expect_keys("first fourth second third");

    shell.follow(&[migrate, "moving.md#The held version", export]);
    shell.run("count_quoin_members", "0");
    shell.expect_keys("first fourth second third");
}

#[test]
fn a_cluster_of_debian_migrates_and_returns() {
    let migrate = "moving.md#Install quoin's packages";
    let mut shell = Workstation::new();
    shell.run("start_debian_cluster; etcdctl put first x", "OK");

    shell.follow(&[migrate]);
    shell.run("count_quoin_members; etcdctl put second x", "3\nOK");
    shell.follow(&["moving.md#Return to Debian's packages"]);
    shell.run("count_quoin_members; etcdctl put third x", "0\nOK");

    shell.follow(&[migrate, "moving.md#The held version"]);
    shell.run("on m1 m2 m3 <<< 'systemctl stop etcd'", "");
    let export = "cd /var/lib/etcd/default
        etcdutl export --data-dir=. --output-dir=exported --target-version=3.4 &> /dev/null &&
        mv member quoin && mv exported/member . && apt install --allow-downgrades etcd-server";
    shell.run(&format!("on m1 m2 m3 <<< '{export}'; count_quoin_members"), "0");
    shell.expect_keys("first second third");
}
