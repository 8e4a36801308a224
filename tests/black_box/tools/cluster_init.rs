//! Tests `etcdutl cluster init`, `etcdutl tls`, and recoveries and restores of the generated files.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use quoin_tests::ctl::{Etcdctl, Outcome};
use quoin_tests::member_files::contents;
use quoin_tests::ports::free_port;
use quoin_tests::programs;
use quoin_tests::server::{Launch, START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;

/// The output of `cluster init`, in the directory `prod`.
struct Site {
    dir: TempDir,
    /// The client and peer port of each member.
    ports: Vec<[u16; 2]>,
}

impl Site {
    fn init(hosts: &[&str]) -> Self {
        let ports = hosts.iter().map(|_| [free_port(), free_port()]).collect();
        let site = Self { dir: TempDir::new("cluster-init"), ports };
        let mut line = "cluster init @prod".to_owned();
        for (index, (host, [client, peer])) in hosts.iter().zip(&site.ports).enumerate() {
            line.push_str(&format!(" --member m{index}={host}:{client}:{peer}"));
        }
        assert!(site.ok(&line).contains("etcd --config-file etcd.yaml"));
        site
    }

    /// Splits a command line into arguments, and expands `@` to the site's directory.
    fn expand(&self, line: &str) -> Vec<String> {
        let root = format!("{}/", self.dir.path().display());
        line.split(' ').map(|word| word.replace('@', &root)).collect()
    }

    fn run(&self, program: &Etcdctl, line: &str) -> Outcome {
        program.run(&self.expand(line).iter().map(String::as_str).collect::<Vec<_>>())
    }

    fn utl(&self, line: &str) -> Outcome {
        self.run(&Etcdctl::bare(&programs::subject_etcdutl()), line)
    }

    fn ok(&self, line: &str) -> String {
        let outcome = self.utl(line);
        assert_eq!(outcome.code, 0, "{line}: {outcome:?}");
        outcome.stdout
    }

    fn fails(&self, line: &str, reason: &str) {
        let outcome = self.utl(line);
        assert!(outcome.code != 0 && outcome.stderr.contains(reason), "{line}: {outcome:?}");
    }

    /// Returns an etcdctl that uses the generated context.
    fn root(&self) -> Etcdctl {
        let contexts = self.dir.join("prod/client/contexts.yaml").display().to_string();
        Etcdctl::bare(&programs::subject_etcdctl())
            .env("ETCDCTL_CONTEXT_FILE", &contexts)
            // A login hashes the password, which takes seconds on a busy machine.
            .env("ETCDCTL_DIAL_TIMEOUT", "30s")
            .env("ETCDCTL_COMMAND_TIMEOUT", "30s")
    }

    /// Runs etcdctl against member 0 without a password. `pair` names a certificate and its key.
    fn with_certificate(&self, pair: &str, command: &str) -> Outcome {
        let endpoint = format!("https://127.0.0.1:{}", self.ports[0][0]);
        let tls = format!("--cacert=@prod/ca/ca.crt --cert=@{pair}.crt --key=@{pair}.key");
        let ctl = Etcdctl::new(&programs::subject_etcdctl(), &[endpoint]);
        self.run(&ctl, &format!("{tls} {command}"))
    }

    fn spawn(&self, index: usize) -> Server {
        let name = format!("m{index}");
        let launch =
            Launch::new(&programs::subject_etcd(), &self.dir.join("prod").join(&name), &name);
        Server::spawn(&launch.args(&["--config-file", "etcd.yaml"]))
    }

    fn start(&self, count: usize) -> Vec<Server> {
        let mut members: Vec<Server> = (0..count).map(|index| self.spawn(index)).collect();
        for member in &mut members {
            member.wait_ready(START_TIMEOUT).expect("the member starts");
        }
        members
    }

    /// Requests `/version` with OpenSSL, and returns everything that it prints, including the
    /// server's certificate.
    fn request(&self, port: u16, pair: &str) -> String {
        let request = self.dir.join("request");
        fs::write(&request, "GET /version HTTP/1.0\r\n\r\n").expect("the request is written");
        let line = format!(
            "s_client -ign_eof -connect 127.0.0.1:{port} -cert @{pair}.crt -key @{pair}.key"
        );
        let input = fs::File::open(&request).expect("the request exists");
        let output = Command::new("openssl").args(self.expand(&line)).stdin(input).output();
        String::from_utf8_lossy(&output.expect("openssl is installed").stdout).into_owned()
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.dir.join(path)).expect("the file exists")
    }
}

#[test]
fn a_cluster_starts_secured_and_picks_up_renewed_certificates() {
    let site = Site::init(&["127.0.0.1", "localhost", "127.0.0.2"]);
    let mut members = site.start(3);
    site.root().ok(&["put", "key", "value"]);

    // Neither a client's nor a member's certificate is a user, unless it was issued for one.
    for pair in ["prod/client/client", "prod/m1/server"] {
        let outcome = site.with_certificate(pair, "get key");
        assert!(outcome.stderr.contains("permission denied"), "{pair}: {outcome:?}");
    }
    site.ok("tls issue client ops --ca @prod/ca --user root --output-dir @ops");
    assert_eq!(site.with_certificate("ops/client", "get key").stdout, "key\nvalue\n");

    let [client_port, peer_port] = site.ports[0];
    assert!(site.request(peer_port, "prod/m1/peer").contains("etcdserver"));
    assert!(!site.request(peer_port, "ops/client").contains("etcdserver"));

    let old = site.read("prod/m0/server.crt");
    assert_eq!(site.ok("tls renew --ca @prod/ca @prod --days 700").lines().count(), 7);
    let (server, peer) = (site.read("prod/m0/server.crt"), site.read("prod/m0/peer.crt"));
    assert_ne!(server, old);
    assert!(site.request(client_port, "prod/client/client").contains(&server));
    assert!(site.request(peer_port, "prod/m1/peer").contains(&peer));
    assert!(!members[0].log_text().contains("failed to reload"));

    // A restart makes the peers connect again, with the renewed certificates.
    members[2].kill();
    members[2] = site.spawn(2);
    members[2].wait_ready(START_TIMEOUT).unwrap();
    assert_eq!(site.root().ok(&["get", "key"]), "key\nvalue\n");
}

#[test]
fn the_generated_context_yields_to_an_endpoint_or_a_certificate() {
    let site = Site::init(&["127.0.0.1"; 3]);
    let _members = site.start(3);
    let ctl = |line: &str| site.run(&site.root(), line);
    let one = format!("--endpoints=https://127.0.0.1:{} snapshot save @b.db", site.ports[1][0]);
    for line in ["snapshot save @a.db", &one, "user add billing --no-password"] {
        assert_eq!(ctl(line).code, 0, "{line}");
    }

    site.ok("tls issue client billing --ca @prod/ca --user billing --output-dir @billing");
    let denied = ctl("--cert=@billing/client.crt --key=@billing/client.key put k v");
    assert!(denied.stderr.contains("permission denied"), "{denied:?}");
}

#[test]
fn the_expiry_metric_follows_a_renewal() {
    let site = Site::init(&["127.0.0.1"]);
    let _members = site.start(1);
    let expiry = |flag: &str| -> f64 {
        let tls =
            "--cacert @prod/ca/ca.crt --cert @prod/client/client.crt --key @prod/client/client.key";
        let line = format!("{tls} https://127.0.0.1:{}/metrics", site.ports[0][0]);
        let text = site.run(&Etcdctl::bare(Path::new("curl")), &line).stdout;
        let page = quoin_tests::metrics::parse(&text).expect("a page of metrics");
        page.value("quoin_certificate_expiry_timestamp_seconds", &[("flag", flag)])
    };

    let flags = ["cert-file", "peer-cert-file", "trusted-ca-file"];
    let before = flags.map(expiry);
    site.ok("tls renew --ca @prod/ca @prod --days 465");
    let days = |index: usize| ((expiry(flags[index]) - before[index]) / 86_400.0) as u64;
    assert_eq!([0, 1, 2].map(days), [100, 100, 0]);

    let bundle = site.read("prod/m0/ca.crt") + &site.read("prod/m0/server.crt");
    fs::write(site.dir.join("prod/m0/ca.crt"), bundle).unwrap();
    assert_eq!(expiry("trusted-ca-file") as u64, expiry("cert-file") as u64);
}

#[test]
fn renewal_keeps_any_subject_and_issuer() {
    let site = Site::init(&["127.0.0.1"]);
    let openssl = |line: &str| {
        let outcome = site.run(&Etcdctl::bare(Path::new("openssl")), line);
        assert_eq!(outcome.code, 0, "{line}: {outcome:?}");
        outcome.stdout
    };
    openssl(
        "req -x509 -newkey rsa:2048 -nodes -subj /DC=com/DC=example -keyout @ca.key -out @ca.crt",
    );

    for subject in ["/O=admins/O=operators/CN=alice", "/CN=node+OU=a+OU=b"] {
        openssl(&format!("req -newkey ed25519 -nodes -subj {subject} -keyout @x.key -out @x.csr"));
        openssl("x509 -req -in @x.csr -CA @ca.crt -CAkey @ca.key -days 1 -out @x.crt");
        let show = || openssl("x509 -in @x.crt -noout -subject -issuer -pubkey");
        let before = show();

        site.ok("tls renew --ca @ @x.crt --days 9");
        assert_eq!(show(), before);
        openssl("verify -CAfile @ca.crt @x.crt");
        openssl("x509 -in @x.crt -checkend 700000");
    }
    assert!(site.ok("tls show @x.crt").contains("0.9.2342.19200300.100.1.25=example"));
}

#[test]
fn one_member_recovers_from_a_lost_quorum() {
    let site = Site::init(&["127.0.0.1"; 3]);
    let mut members = site.start(3);
    site.ok("tls issue client ops --ca @prod/ca --user root --output-dir @ops");
    let ctl = |command| site.with_certificate("ops/client", command).stdout;
    assert_eq!(ctl("put key value"), "OK\n");
    members[1..].iter_mut().for_each(Server::kill);
    site.fails("recover --data-dir @prod/m0/data --yes", "stop the member first");
    members[0].kill();

    let data = site.dir.join("prod/m0/data");
    let before = contents(&data);
    let preview = site.ok("recover --data-dir @prod/m0/data --dry-run");
    assert!(preview.contains("Revision:    2\n"), "{preview}");
    assert_eq!(preview.matches("Remove:").count(), 2, "{preview}");
    site.fails("recover --data-dir @prod/m0/data", "pass --yes");
    site.fails("recover --data-dir @prod/m0 --yes", "is not a data directory");
    site.fails("recover --data-dir @prod/m0/data --wal-dir @none --yes", "no WAL");
    let foreign = "recover --data-dir @prod/m0/data --wal-dir @prod/m1/data/member/wal --yes";
    site.fails(foreign, "check --data-dir and --wal-dir");
    assert!(contents(&data) == before, "the directory was modified");

    assert!(site.ok("recover --data-dir @prod/m0/data --yes").contains("Recovered."));
    assert!(site.ok("recover --data-dir @prod/m0/data --yes").contains("Nothing to do"));
    let _recovered = site.start(1);
    assert_eq!(ctl("member list").lines().count(), 1);
    assert_eq!(ctl("put other value"), "OK\n");

    // An old member that reaches the recovered one exits, as in etcd.
    let mut old = site.spawn(1);
    assert_eq!(old.wait_exit(START_TIMEOUT).and_then(|status| status.code()), Some(0));
    assert!(old.log_text().contains("another history has removed this member"));
    assert_eq!(ctl("member list").lines().count(), 1);
    assert_eq!(ctl("get key"), "key\nvalue\n");
}

#[test]
fn files_for_systemd_fit_the_unit() {
    let site = Site::init(&["127.0.0.1"]);
    let printed = site.ok("cluster init @unit --systemd --member a=10.0.0.1,b=10.0.0.2");
    assert!(printed.contains("ETCD_CONFIG_FILE=/etc/etcd/etcd.yaml >> /etc/default/etcd"));
    site.fails("cluster init @two --systemd --member a=10.0.0.1,b=10.0.0.1:1:2", "one member on");

    // The unit sets no working directory, and only its state directory is sure to be writable.
    let unit = include_str!("../../../contrib/systemd/etcd.service");
    assert!(unit.contains("\nStateDirectory=etcd\n"));
    let config = site.read("unit/a/etcd.yaml");
    for line in ["data-dir: /var/lib/etcd/data", "retention: \"1h\"", "enable-v2: false"] {
        assert!(config.contains(&format!("{line}\n")), "{config}");
    }
    assert!(config.contains("listen-metrics-urls: \"https://10.0.0.1:2381\"\n"), "{config}");
    let files = config.lines().filter_map(|line| Some(line.split_once("-file: ")?.1));
    let mut names: Vec<_> = files.map(|path| path.strip_prefix("/etc/etcd/").unwrap()).collect();
    names.push("etcd.yaml");
    names.sort_unstable();
    let dir = site.dir.join("unit/a");
    let paths: Vec<_> = names.iter().map(|name| dir.join(name)).collect();
    assert_eq!(Vec::from_iter(contents(&dir).into_keys()), paths);

    let plain = site.read("prod/m0/etcd.yaml");
    site.fails("backup verify --config-file @prod/m0/etcd.yaml", "has no backup-to");
    assert!(plain.contains("listen-metrics-urls: \"https://127.0.0.1:"), "{plain}");
    assert!(!plain.contains("compaction") && !plain.contains("v2") && !plain.contains(": /"));
}

#[test]
fn restores_and_recovery_follow_the_configuration_file() {
    let site = Site::init(&["127.0.0.1"]);
    let file = site.dir.join("prod/m0/etcd.yaml");
    let generated = site.read("prod/m0/etcd.yaml");
    let write = |path: &Path, text: &str| {
        fs::write(path, text.replace('@', &format!("{}/", site.dir.path().display()))).unwrap();
    };
    write(&site.dir.join("key"), &"a".repeat(64));
    let backup = "backup-to: file://@bucket\nbackup-key-file: @key\nbackup-log-interval: 50ms\n";
    let config = generated.replace("data-dir: data", "data-dir: @data\nwal-dir: @log/wal") + backup;
    write(&file, &config);
    site.ok("cluster found --data-dir @data");
    let members = site.start(1);
    site.root().ok(&["put", "key", "value"]);
    site.run(&site.root(), "snapshot save @a.db").success();
    let list = "backup list --from file://@bucket --key-file @key";
    wait::until("the write is backed up", || site.utl(list).stdout.contains("to   revision 2 "));
    drop(members);
    let verified = site.ok("backup verify --config-file @prod/m0/etcd.yaml --scratch-dir @");
    assert!(verified.contains(" of member m0\n"), "{verified}");
    let listed = site.ok("backup list --config-file @prod/m0/etcd.yaml -w json");
    assert!(listed.contains(r#""member":"m0""#), "{listed}");

    for restore in ["restore", "snapshot restore @a.db"] {
        let line = format!("{restore} --config-file @prod/m0/etcd.yaml");
        fs::remove_dir_all(site.dir.join("data")).unwrap();
        site.fails(&line, "wal-dir");
        fs::remove_dir_all(site.dir.join("log")).unwrap();
        site.ok("cluster found --data-dir @data");
        site.ok(&line);
        assert!(!site.dir.join("data/member/wal").exists());
        let _members = site.start(1);
        assert_eq!(site.root().ok(&["get", "key"]), "key\nvalue\n");
    }
    assert!(site.ok("recover --config-file @prod/m0/etcd.yaml").contains("Nothing to do"));

    let line = "snapshot restore @a.db --config-file @other.yaml";
    let other = "data-dir: @other\nname: a\n";
    for (text, flags, reason) in [
        (generated.as_str(), "", "relative to the member's working directory"),
        (&config, " --data-dir @other", "needs --wal-dir"),
        ("datadir: /var/empty", "", "did you mean \"data-dir\""),
        ("name: [", "", "other.yaml:1: invalid YAML"),
        ("data-dir: @other\ndiscovery-srv: example.invalid", "", "pass --initial-cluster"),
        (&format!("{other}initial-cluster: b=http://h:1"), "", "has no member \"a\""),
        (
            &format!(
                "{other}initial-cluster: a=http://h:1\ninitial-advertise-peer-urls: https://h:1"
            ),
            "",
            "correct the file",
        ),
    ] {
        write(&site.dir.join("other.yaml"), text);
        site.fails(&format!("{line}{flags}"), reason);
    }
    assert!(!site.dir.join("other").exists());

    let overridden = site.utl(&format!("{line} --initial-cluster a=https://h:1,b=https://h:2"));
    let warning = "voters are m0, and the new one's are a, b";
    assert!(overridden.success().stderr.contains(warning), "{overridden:?}");

    // The file of a founder lacks the members that joined later.
    write(
        &site.dir.join("other.yaml"),
        "data-dir: @founder\nname: a\ninitial-cluster: a=http://h:1",
    );
    let grown =
        "snapshot restore @other/member/snap/db --skip-hash-check --config-file @other.yaml";
    site.fails(grown, "voters are a, b, but the file lists only a");
    site.ok(&format!("{grown} --initial-cluster a=http://h:1"));
}

/// After a CA replacement, the directory still has a copy of a member's old files.
#[test]
fn renewal_skips_the_copies_of_a_replaced_ca() {
    let site = Site::init(&["127.0.0.1"]);
    fs::rename(site.dir.join("prod/ca"), site.dir.join("prod/ca.old")).unwrap();
    fs::rename(site.dir.join("prod/m0"), site.dir.join("prod/m0.old")).unwrap();
    site.ok("tls ca @prod/ca");
    site.ok("tls issue member m0 --ca @prod/ca --host 127.0.0.1 --output-dir @prod/m0");
    let old = contents(&site.dir.join("prod/m0.old"));

    let outcome = site.utl("tls renew --ca @prod/ca @prod");
    assert_eq!(outcome.success().stdout.lines().count(), 2, "{outcome:?}");
    assert_eq!(outcome.stderr.matches("Warning: skipped").count(), 3, "{outcome:?}");
    assert!(contents(&site.dir.join("prod/m0.old")) == old, "an old copy was modified");
    site.fails("tls renew --ca @prod/ca @prod/m0.old/peer.crt", "not signed by a CA in");
}

#[test]
fn files_are_private_and_a_rejected_command_changes_none() {
    let site = Site::init(&["[fd00::1]", "etcd.example.com"]);
    site.ok("tls ca @other --days 100");
    site.ok("tls issue member m9 --ca @other --host 10.0.0.9 --days 30 --output-dir @m9");
    let before = contents(site.dir.path());
    for path in before.keys() {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{path:?}");
        let is_ca_key = path.to_string_lossy().ends_with("ca.key");
        assert!(
            !is_ca_key || ["ca", "other"].iter().any(|it| path.parent().unwrap().ends_with(it))
        );
    }
    for (line, reason) in [
        ("cluster init @prod --member a=10.0.0.1", "is not empty"),
        ("cluster init @next --member a=10.0.0.1 --member b=10.0.0.1", "a also uses"),
        ("cluster init @next --member a=10.0.0.1 --ca-days 30", "at least --days"),
        ("tls ca @prod/ca", "ca.crt already exists"),
        ("tls issue client c --ca @other --days 1 --output-dir @prod/m0", "ca.crt already exists"),
        ("tls renew --ca @prod/ca @prod/m0 @m9", "not signed by a CA in"),
        ("tls renew --ca @other @m9 --days 101", "would outlive the CA"),
        ("tls renew --ca @other @m9/peer.key", "no PEM certificate"),
    ] {
        site.fails(line, reason);
    }
    assert!(contents(site.dir.path()) == before, "a file was modified");

    let peer = site.dir.join("m9/peer.crt");
    fs::set_permissions(&peer, fs::Permissions::from_mode(0o640)).unwrap();
    site.ok("tls renew --ca @other @other/peer-ca.crt --days 500");
    site.ok("tls renew --ca @other @m9/peer.crt --days 400");
    assert_eq!(peer.metadata().unwrap().permissions().mode() & 0o777, 0o640);
    let shown = site.ok("tls show @m9/peer.crt");
    assert!(shown.contains("hosts    10.0.0.9\n") && shown.contains("in 399 days"), "{shown}");
}
