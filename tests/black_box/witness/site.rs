//! Two members and a witness, each with its own address.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs::{subject_etcd, subject_etcdctl};
use quoin_tests::server::{Launch, Server};
use quoin_tests::{links, load, metrics, wait};

/// The witness's position among the parties of the network.
pub(crate) const WITNESS: usize = 2;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const PORT: u16 = 2381;

pub(crate) struct Site {
    witness: Option<Server>,
    /// The S3 server's program, or `None` for `etcd witness`.
    s3: Option<PathBuf>,
    pub(crate) cluster: Cluster,
}

impl Site {
    /// Starts the witness and the members, which get `--witness` if `by_flag` is set.
    pub(crate) fn start(s3: Option<&Path>, by_flag: bool) -> Self {
        let mut cluster = Cluster::prepare(&subject_etcd(), 2, "witness");
        links::connect(&mut cluster.members);
        links::add_address(WITNESS);
        let mut site = Self { witness: None, s3: s3.map(Path::to_owned), cluster };
        site.start_witness();
        let url = site.url();
        for member in &mut site.cluster.members {
            member.settings.extend(by_flag.then(|| ("witness", url.clone())));
            member.env = vec![
                ("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{PORT}")),
                ("AWS_ALLOW_HTTP", "true".to_owned()),
                ("AWS_ACCESS_KEY_ID", "dummy".to_owned()),
                ("AWS_SECRET_ACCESS_KEY", "dummy-secret".to_owned()),
            ];
        }
        site.cluster.start_all().expect("the members start");
        site
    }

    pub(crate) fn url(&self) -> String {
        match self.s3 {
            Some(_) => "s3://bucket/site".to_owned(),
            None => format!("http://{}:{PORT}", links::address(WITNESS)),
        }
    }

    pub(crate) fn witness_dir(&self) -> PathBuf {
        self.cluster.dir().join("witness")
    }

    pub(crate) fn start_witness(&mut self) {
        let (dir, data) = (self.cluster.dir(), self.witness_dir().display().to_string());
        let (launch, ready) = match &self.s3 {
            Some(program) => {
                std::fs::create_dir_all(&data).expect("the directory is writable");
                let launch = Launch::new(program, dir, "s3")
                    .args(&["mini", "-dir", &data, "-ip=127.0.0.1", "-ip.bind=127.0.0.1"])
                    .args(&["-webdav=false", "-admin.ui=false", &format!("-s3.port={PORT}")])
                    .env("AWS_ACCESS_KEY_ID", "dummy")
                    .env("AWS_SECRET_ACCESS_KEY", "dummy-secret");
                (launch, ("127.0.0.1".to_owned(), PORT))
            }
            None => {
                let launch = Launch::new(&subject_etcd(), dir, "witness");
                let args = ["witness", "--listen-url", &self.url(), "--data-dir", &data];
                (launch.args(&args), (links::address(WITNESS), PORT))
            }
        };
        self.witness = Some(Server::spawn(&launch));
        wait::until("the witness listens", || std::net::TcpStream::connect(&ready).is_ok());
        if self.s3.is_some() {
            // The first object takes long, because the server allocates volumes for it.
            wait::until("the bucket exists", || s3_put("bucket"));
            wait::until("the bucket accepts objects", || s3_put("bucket/first"));
        }
    }

    pub(crate) fn kill_witness(&mut self) {
        self.witness.take().expect("the witness runs").kill();
    }

    pub(crate) fn restart(&mut self, member: usize) {
        self.cluster.spawn(member);
        self.cluster.wait_ready(member, START_TIMEOUT).expect("the member starts");
    }

    /// Starts a member alone, checks that it loses three elections, and kills it.
    pub(crate) fn assert_cannot_lead(&mut self, member: usize) {
        let peer = 1 - member;
        links::cut(member, peer);
        links::cut(peer, member);
        self.cluster.spawn(member);
        self.cluster.server(member).wait_log("newRaft", START_TIMEOUT).expect("the member starts");
        wait::until("it has campaigned", || {
            let log = self.cluster.server(member).log_text();
            let since_start = log.rsplit("newRaft").next().expect("the member has started");
            assert!(!since_start.contains("became leader"), "{log}");
            since_start.matches("became pre-candidate").count() > 3
        });
        self.cluster.kill(member);
        links::heal(member, peer);
        links::heal(peer, member);
    }

    pub(crate) fn ctl(&self, member: usize) -> Etcdctl {
        Etcdctl::new(&subject_etcdctl(), &[self.cluster.members[member].client_url.clone()])
    }

    pub(crate) fn metric(&self, member: usize, name: &str) -> f64 {
        metrics::page(&self.cluster.members[member].client_url).value(name, &[])
    }

    /// Waits until `status` promises that a failure is survived.
    pub(crate) fn wait_for_redundancy(&self) {
        wait::until("redundancy is back", || {
            let status = self.ctl(0).run(&["status"]);
            status.code == 0 && status.stdout.contains("tolerates 1 failure")
        });
    }

    /// Returns whether the member acknowledges a write in time. The write is a deletion of a key
    /// that does not exist, so it commits an entry and leaves the history alone.
    pub(crate) fn accepts_write(&self, member: usize, within: Duration) -> bool {
        load::accepts_write(&self.cluster.members[member].client_url, within)
    }
}

impl Drop for Site {
    /// Prints the members' log lines about the witness if the test fails. Failed requests push them
    /// out of the log tails.
    fn drop(&mut self) {
        let files = std::fs::read_dir(self.cluster.dir()).into_iter().flatten().flatten();
        for path in files.map(|file| file.path()).filter(|_| std::thread::panicking()) {
            let log = std::fs::read_to_string(&path).unwrap_or_default();
            for line in log.lines().filter(|line| line.contains(r#""caller":"witness/"#)) {
                eprintln!("{}: {line}", path.display());
            }
        }
    }
}

fn s3_put(path: &str) -> bool {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--fail", "--max-time", "30", "--output", "/dev/null", "-X", "PUT"]);
    curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "dummy:dummy-secret"]);
    curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
    curl.args(path.contains('/').then_some("-dx"));
    curl.arg(format!("http://127.0.0.1:{PORT}/{path}")).status().expect("curl runs").success()
}
