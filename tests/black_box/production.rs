//! Follows the pages for an operator with three hosts. `production/hosts.sh` simulates the hosts,
//! and `.ci/fresh-debian` runs the generated files under the real systemd.

use quoin_tests::pages::{self, Programs, Session};
use quoin_tests::programs;

const STOP: &str = "restore.md#Stop the cluster";
const START: &str = "restore.md#Start the cluster";
const VERSION: &str = "{\"etcdserver\":~";
const RENEW: &str = "production.md#Renew the certificates";

/// Writes a key every 0.1 s until `stop_writing`, which prints the acknowledged ones that are lost.
const WRITER: &str = r#"
(
    for ((n = 0; ; n++)); do
        [[ -e written.stop ]] && break
        etcdctl put w/$n x > /dev/null 2>&1 && echo w/$n >> written
        sleep 0.1
    done
) &
stop_writing() {
    touch written.stop; wait
    etcdctl get --prefix w/ --keys-only | sort | comm -13 - <(sort written)
}
"#;

/// The shell on the operator's machine.
struct Workstation(Session);

impl Workstation {
    fn new() -> Self {
        let built = [
            ("etcd", programs::subject_etcd()),
            ("etcdctl", programs::subject_etcdctl()),
            ("etcdutl", programs::subject_etcdutl()),
        ];
        let built = built.map(|(name, program)| (name.to_owned(), program)).into();
        let programs = Programs { name: "quoin".to_owned(), built, installed: Vec::new() };
        let mut shell = Self(Session::start(&programs).expect("bash is installed"));
        shell.run(include_str!("production/hosts.sh"), "");
        shell
    }

    /// Runs `commands` with loopback addresses in place of the pages', and checks the output.
    #[track_caller]
    fn run(&mut self, commands: &str, expected: &str) {
        let [commands, expected] = [commands, expected].map(|it| it.replace("10.0.0.", "127.0.0."));
        let printed = self.0.run(&commands).unwrap_or_else(|error| panic!("{commands}\n{error}"));
        let is_expected = pages::matches(&expected.replace('~', "\u{2026}"), &printed);
        assert!(is_expected, "{commands}\nshould print\n{expected}\nbut printed\n{printed}");
    }

    #[track_caller]
    fn follow(&mut self, parts: &[&str]) {
        for (_, step) in pages::read(parts).expect("the pages are valid") {
            self.run(&step.commands, &step.expected);
        }
    }

    /// Writes a key, and waits until every member has backed it up.
    #[track_caller]
    fn back_up(&mut self, key: &str, revision: i64) {
        let list = "etcdutl backup list --from=file://$HOSTS/shared/backups/prod 2>&1";
        let shipped = format!("(($({list} | grep -c 'to   revision {revision} ') >= 3))");
        self.run(&format!("etcdctl put {key} x; until {shipped}; do sleep 0.2; done"), "OK");
    }

    #[track_caller]
    fn expect_keys(&mut self, keys: &str) {
        let healthy = "until etcdctl status > /dev/null 2>&1; do sleep 0.2; done";
        self.run(&format!("{healthy}; echo $(etcdctl get --prefix '' --keys-only)"), keys);
    }
}

#[test]
fn a_restore_on_each_host_gives_one_cluster() {
    let mut shell = Workstation::new();
    shell.follow(&["production.md#Generate the files"]);
    shell.run("echo 'backup-log-interval: 100ms' | tee -a prod/m?/etcd.yaml > /dev/null", "");
    shell.follow(&["production.md#Start the members", "production.md#Connect"]);
    shell.run("etcdctl snapshot save backup.db", "~");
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
    let choice = "$(grep -o -e '--timeline [0-9a-f-]*$' choice | tail -n 1)";
    shell.run(&format!("for m in m1 m2; do ssh $m {restore} {choice} &> /dev/null; done"), "");
    shell.follow(&[START]);
    shell.expect_keys("/app/limit fourth third");

    let recover = "sudo -u etcd etcdutl recover --config-file /etc/etcd/etcd.yaml --yes";
    shell.run("for m in m1 m2 m3; do ssh $m systemctl stop etcd; done", "");
    shell.run(&format!("ssh m1 {recover} | grep -c Remove:; ssh m1 systemctl start etcd"), "2");
    shell.expect_keys("/app/limit fourth third");
}

#[test]
fn a_running_cluster_replaces_its_cas() {
    let mut shell = Workstation::new();
    shell.follow(&["production.md"]);
    shell.run("cp -r prod/client old-client", "");
    shell.run(WRITER, "");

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
    let plain = r#"
        all=m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380
        for n in 1 2 3; do
            printf '%s\n' ETCD_INITIAL_CLUSTER=$all \
                ETCD_{LISTEN,INITIAL_ADVERTISE}_PEER_URLS=http://10.0.0.$n:2380 \
                ETCD_{LISTEN,ADVERTISE}_CLIENT_URLS=http://10.0.0.$n:2379 |
                ssh m$n 'cat > /etc/default/etcd && systemctl start etcd' &
        done; wait
        plain=http://10.0.0.1:2379,http://10.0.0.2:2379,http://10.0.0.3:2379
        etcdctl context add plain --use --endpoints=$plain > /dev/null 2>&1
        etcdctl put key value"#;
    shell.run(plain, "OK");
    shell.run(WRITER, "");

    shell.follow(&["enable-tls.md#Issue the certificates", "enable-tls.md#Accept both protocols"]);
    let without_tls = "curl -sf http://10.0.0.1:2379/version || echo rejected";
    shell.run(without_tls, VERSION);
    shell.follow(&["enable-tls.md#Move the clients", "enable-tls.md#Require TLS"]);
    shell.run("stop_writing; etcdctl del --prefix w/ > /dev/null", "");
    shell.run(without_tls, "rejected");

    shell.follow(&[RENEW]);
    shell.expect_keys("key");
}
