//! A trial's verdict predicts the migration.
//!
//! Each seed draws an etcd version, settings, certificates and at most one obstacle. It runs a
//! trial of each member, and then migrates. `TRIAL_SEEDS` lists seeds and ranges, such as `0..100`.
//! `TRIAL_JOBS` seeds run at once.

use std::process::Command;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::install::succeed;
use quoin_tests::programs::{self, repetitions, slow_tests};
use quoin_tests::rng::Rng;
use quoin_tests::seeds::{self, IsolatedTest};
use quoin_tests::server::Server;
use quoin_tests::{links, wait};

use super::{RunningTrial, command};

const SEEDS: &str = "TRIAL_SEEDS";

/// Creates a weak CA with a client, a bundle with that CA, and a weak server certificate.
const WEAK_FILES: &str = "\
    new='openssl req -x509 -nodes -days 30 -newkey'
    leaf='-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1'
    $new rsa:1024 -subj /CN=old -keyout old.key -out old.pem
    $new rsa:2048 $leaf -subj /CN=app -CA old.pem -CAkey old.key -keyout app.key -out app.pem
    $new rsa:1024 $leaf -subj /CN=weak -CA ca.pem -CAkey ca.key -keyout weak.key -out weak.pem
    cat ca.pem old.pem > both.pem";

/// A reason not to migrate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Obstacle {
    OtherValue,
    OtherUser,
    OtherAuthRevision,
    RejectedVariable,
    WeakServerKey,
    WeakClientCa,
    LimitedCompactor,
}

impl Obstacle {
    /// Returns a text with which a verdict names the obstacle.
    fn evidence(self) -> &'static str {
        match self {
            Self::OtherValue => r#"has diverged from this member: key \"planted\""#,
            Self::OtherUser => r#"has diverged from this member: user \"carol"#,
            Self::OtherAuthRevision => "has diverged from this member: auth revision",
            Self::RejectedVariable => "ETCD_BACKUP_RETENTION",
            Self::WeakServerKey => "weak.pem",
            Self::WeakClientCa => "both.pem",
            Self::LimitedCompactor => r#"user \"alice\" calls Compact"#,
        }
    }
}

/// The choices of one seed.
#[derive(Debug)]
struct Plan {
    minor: u64,
    size: usize,
    has_client_tls: bool,
    has_peer_tls: bool,
    has_auth: bool,
    uses_flags: bool,
    obstacle: Option<Obstacle>,
    /// The member that has the obstacle.
    odd: usize,
}

impl Plan {
    fn draw(rng: &mut Rng) -> Self {
        use Obstacle::*;
        let differences = [OtherValue, OtherUser, OtherAuthRevision];
        let settings = [RejectedVariable, WeakServerKey, WeakClientCa, LimitedCompactor];
        let obstacle = rng.chance(50).then(|| *rng.pick(&[&differences[..], &settings].concat()));
        let is = |wanted: &[Obstacle]| obstacle.is_some_and(|it| wanted.contains(&it));

        let size = if rng.chance(70) || is(&differences) { 3 } else { 1 };
        let has_client_tls = rng.chance(30) || is(&[WeakServerKey, WeakClientCa]);
        let has_peer_tls = rng.chance(30);
        let minor = if is(&[LimitedCompactor]) { 4 } else { 4 + rng.below(4) };
        Self {
            minor,
            size,
            has_client_tls,
            has_peer_tls,
            // With limited users, a trial rejects this release of etcd 3.4.
            has_auth: (rng.chance(40) && minor > 4) || is(&[LimitedCompactor]),
            uses_flags: rng.chance(30) || has_client_tls || has_peer_tls || is(&[RejectedVariable]),
            obstacle,
            odd: rng.below(size as u64) as usize,
        }
    }
}

#[test]
fn a_verdict_predicts_the_migration() {
    let seeds = seeds::selected(SEEDS, if slow_tests() { "0..100" } else { "0..3" });
    if links::is_isolated() {
        return links::isolated(|| seeds.into_iter().for_each(run));
    }

    let test = IsolatedTest::current();
    let jobs = repetitions("TRIAL_JOBS", 3, 6);
    seeds::run_all(&seeds, jobs, |seed| test.run(SEEDS, &seed.to_string()));
}

fn run(seed: u64) {
    let mut rng = Rng::new(seed);
    let plan = Plan::draw(&mut rng);
    println!("{plan:?}");
    let mut site = EtcdSite::prepare(plan);
    site.add_harmless_mistakes(&mut rng);
    site.start();

    let failures = site.try_each_member();
    let Some(obstacle) = site.plan.obstacle else {
        assert_eq!(failures, [""; 0]);
        return site.migrate();
    };
    assert!(!failures.is_empty(), "every trial has passed");
    for errors in &failures {
        assert!(errors.contains(obstacle.evidence()), "{errors}");
    }
    site.check_really_fails(obstacle);
}

/// An etcd cluster that follows a plan.
struct EtcdSite {
    plan: Plan,
    authority: CertificateAuthority,
    cluster: Cluster,
}

impl EtcdSite {
    fn prepare(plan: Plan) -> Self {
        let etcd = match plan.minor {
            4 => programs::reference_v2_etcd(),
            5 => programs::etcd_3_5(),
            6 => programs::etcd_3_6(),
            _ => programs::reference_etcd(),
        };
        let mut cluster = Cluster::prepare(&etcd, plan.size, "trial-prediction");
        cluster.uses_flags = plan.uses_flags;
        cluster.set_all(&[("bcrypt-cost", "4")]);
        std::fs::write(cluster.dir().join("password"), "\u{feff}secret \n").unwrap();

        let authority = CertificateAuthority::new(&cluster.dir().join("pki"));
        authority.sign("member", "IP:127.0.0.1");
        succeed(Command::new("bash").args(["-ec", WEAK_FILES]).current_dir(authority.path("")));
        for member in &mut cluster.members {
            if plan.has_client_tls {
                member.secure_clients(&authority, "member");
                member.set("trusted-ca-file", &authority.path("ca.pem"));
            }
            if plan.has_peer_tls {
                member.secure_peers(&authority, "member");
            }
        }

        let odd = &mut cluster.members[plan.odd];
        match plan.obstacle {
            Some(Obstacle::RejectedVariable) => odd.env.push(("ETCD_BACKUP_RETENTION", "5".into())),
            Some(Obstacle::WeakServerKey) => odd.secure_clients(&authority, "weak"),
            Some(Obstacle::WeakClientCa) => odd.set("trusted-ca-file", &authority.path("both.pem")),
            _ => {}
        }
        Self { plan, authority, cluster }
    }

    /// Adds settings that `etcd --check-config` rejects or warns about, and with which quoin works.
    fn add_harmless_mistakes(&mut self, rng: &mut Rng) {
        let Self { plan, authority, cluster } = self;
        authority.sign_expired("expired", "DNS:elsewhere");
        let [certificate, key] = authority.files("expired");

        for member in &mut cluster.members {
            if rng.chance(50) {
                member.env.push(("ETCD_UNHEARD_OF", "1".into()));
            }
            if rng.chance(50) && !plan.uses_flags {
                member.set("snapshot-cuont", "5");
            }
            if rng.chance(50) && plan.uses_flags && !plan.has_client_tls {
                member.set_all(&[("cert-file", &certificate), ("key-file", &key)]);
            }
            if rng.chance(50) && plan.uses_flags && !plan.has_peer_tls {
                member.set_all(&[("peer-cert-file", &certificate), ("peer-key-file", &key)]);
            }
            if rng.chance(50) && plan.has_peer_tls {
                member.set("peer-trusted-ca-file", &authority.path("both.pem"));
            }
        }
    }

    /// Starts etcd, writes some data, and plants a difference.
    fn start(&mut self) {
        self.cluster.start_all().unwrap();
        let ctl = self.ctl(0, "");
        ctl.until_ok(&["put", "planted", "the first value"]);
        ctl.ok_lines(&["lease grant 900", "put other 1", "del other"]);
        if self.plan.has_auth || self.plan.obstacle == Some(Obstacle::OtherUser) {
            ctl.ok_lines(&["user add carol1:secret", "user add alice:secret", "role add app"]);
            ctl.ok_lines(&["role grant-permission app readwrite app", "user grant-role alice app"]);
        }
        if self.plan.has_auth {
            ctl.enable_auth("secret");
        }

        // Older releases set the cluster version some seconds after the start.
        let url = format!("{}/version", self.cluster.members[0].client_url);
        let version = format!(r#""etcdcluster":"3.{}"#, self.plan.minor);
        wait::until("the cluster has a version", || self.curl("member", &url).contains(&version));

        match self.plan.obstacle {
            Some(Obstacle::OtherValue) => self.edit_database(b"the first valu"),
            Some(Obstacle::OtherUser) => self.edit_database(b"carol"),
            Some(Obstacle::OtherAuthRevision) => self.edit_database(b"authRevision\0\0\0\0\0\0\0"),
            _ => {}
        }
    }

    /// Increments the byte after each `prefix` in the database of the odd member.
    fn edit_database(&mut self, prefix: &[u8]) {
        let odd = self.plan.odd;
        self.ctl(odd, "root").until_ok(&["put", "applied", "1"]);
        self.cluster.stop(odd);

        let path = self.cluster.members[odd].data_dir.join("member/snap/db");
        let mut bytes = std::fs::read(&path).unwrap();
        let ends = prefix.len()..bytes.len();
        let found: Vec<usize> = ends.filter(|end| bytes[..*end].ends_with(prefix)).collect();
        assert!(!found.is_empty(), "the database lacks {prefix:?}");
        found.into_iter().for_each(|end| bytes[end] += 1);
        std::fs::write(&path, bytes).unwrap();

        self.cluster.restart(odd);
        self.ctl(odd, "root").until_ok(&["put", "restarted", "1"]);
    }

    /// Runs a trial of each member. Returns the errors of each one that fails.
    fn try_each_member(&mut self) -> Vec<String> {
        let trials: Vec<RunningTrial> =
            (0..self.plan.size).map(|at| self.start_trial(at)).collect();
        self.ctl(0, "root").until_ok(&["put", "during", "1"]);
        let is_limited = self.plan.obstacle == Some(Obstacle::LimitedCompactor);
        let compactor = self.ctl(0, if is_limited { "alice" } else { "root" });
        compactor.ok(&["compaction", "3"]);

        let mut failures = Vec::new();
        for trial in trials {
            let (code, verdict) = trial.stop();
            assert!(code < 2 && verdict["differences"].as_array().unwrap().is_empty(), "{verdict}");

            let findings = verdict["preflight"].as_array().unwrap().iter();
            let errors = findings.filter(|it| it["status"] == "error");
            failures.extend((code == 1).then(|| errors.map(ToString::to_string).collect()));
        }
        failures
    }

    /// Starts a trial, and waits until it compares or has exited.
    fn start_trial(&mut self, position: usize) -> RunningTrial {
        let pid = format!("--pid={}", self.cluster.server(position).pid().as_raw_nonzero());
        let mut launch = command(self.cluster.dir(), &[&pid, "--duration=0", "-w", "json"]);
        if self.plan.has_auth {
            launch = launch.args(&["--user=root", "--password-file=password"]);
        }
        launch.name = format!("trial{position}");

        let mut trial = Server::spawn(&launch);
        wait::until("the trial compares or exits", || {
            trial.log_text().contains("comparing after revision") || trial.try_exit().is_some()
        });
        RunningTrial(trial)
    }

    /// Replaces every member, and checks that all agree and serve.
    fn migrate(&mut self) {
        for position in 0..self.plan.size {
            self.cluster.members[position].set("state-check-interval", "1s");
            self.cluster.switch(position, &programs::subject_etcd());
            self.ctl(position, "root").until_ok(&["put", "migrated", "1"]);
        }

        // The members name their history once their state hashes are equal.
        let ctl = self.ctl_with(&programs::subject_etcdctl(), 0, "root");
        let status = || ctl.run(&["status", "-w", "json"]).stdout;
        wait::until_value("the members agree", status, |text| {
            text.contains(r#""healthy":true"#) && text.contains(r#""history":""#)
        });
        for position in 0..self.plan.size {
            let ctl = self.ctl(position, "root");
            assert_eq!(ctl.ok(&["get", "planted", "--print-value-only"]), "the first value\n");
            ctl.ok(&["put", "last", "1"]);
        }
        self.ctl(0, "root").ok(&["compaction", "4"]);
    }

    /// Checks that a setting which etcd accepts makes quoin fail.
    fn check_really_fails(&mut self, obstacle: Obstacle) {
        let odd = self.plan.odd;
        let quoin = programs::subject_etcd();
        match obstacle {
            Obstacle::OtherValue | Obstacle::OtherUser | Obstacle::OtherAuthRevision => {}
            Obstacle::RejectedVariable | Obstacle::WeakServerKey => {
                self.cluster.stop(odd);
                self.cluster.set_program(odd, &quoin);
                Server::spawn(&self.cluster.launch(odd)).expect_failure(&[obstacle.evidence()]);
            }
            Obstacle::WeakClientCa => {
                let url = format!("{}/version", self.cluster.members[odd].client_url);
                assert!(self.curl("app", &url).contains("etcdserver"));
                self.cluster.switch(odd, &quoin);
                assert!(self.curl("member", &url).contains("etcdserver"));
                assert_eq!(self.curl("app", &url), "");
            }
            Obstacle::LimitedCompactor => {
                self.cluster.switch(odd, &quoin);
                self.ctl(odd, "alice").until_ok(&["put", "app", "1"]);
                self.ctl(odd, "alice").run(&["compaction", "4"]).assert_fails("permission denied");
            }
        }
    }

    /// Returns etcd's own `etcdctl`, which accepts weak keys.
    fn ctl(&self, position: usize, user: &str) -> Etcdctl {
        self.ctl_with(&programs::reference_etcdctl(), position, user)
    }

    fn ctl_with(&self, program: &std::path::Path, position: usize, user: &str) -> Etcdctl {
        let mut ctl = Etcdctl::new(program, &[self.cluster.members[position].client_url.clone()]);
        if self.plan.has_client_tls {
            ctl = ctl.presenting(&self.authority, "member");
        }
        if self.plan.has_auth && !user.is_empty() {
            ctl = ctl.env("ETCDCTL_USER", &format!("{user}:secret"));
        }
        ctl
    }

    /// Returns the page at `url` for the client `name`, or nothing.
    fn curl(&self, name: &str, url: &str) -> String {
        let [certificate, key] = self.authority.files(name);
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--max-time", "10", "--noproxy", "*", "--insecure"]);
        curl.args(["--ciphers", "DEFAULT@SECLEVEL=1", "--cert", &certificate, "--key", &key, url]);
        String::from_utf8_lossy(&curl.output().unwrap().stdout).into_owned()
    }
}
