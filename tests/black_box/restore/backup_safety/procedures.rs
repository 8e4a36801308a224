//! The guides' backup and restore procedures, with TLS for clients and peers, passwords and
//! encryption.

use std::fs;
use std::path::Path;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Member;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs::{reference_etcd, subject_etcd, subject_etcdutl};
use quoin_tests::restores::{Backup, TIMEOUT, word_after};
use quoin_tests::server::{Launch, Server};
use quoin_tests::wait;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

struct Site {
    backup: Backup,
    ca: CertificateAuthority,
}

impl Site {
    fn new(label: &str) -> Self {
        let mut backup = Backup::new(label);
        backup.key_file = backup.dir.join("backup.key").display().to_string();
        fs::write(&backup.key_file, "5e".repeat(32)).unwrap();
        let ca = CertificateAuthority::new(&backup.dir.join("tls"));
        ca.sign("host", "IP:127.0.0.1");
        Self { backup, ca }
    }

    /// Configures TLS members whose data directories are `<folder>/<name>.etcd`.
    fn members(&self, folder: &str, size: usize) -> Vec<Member> {
        let dir = self.backup.dir.join(folder);
        let mut members: Vec<Member> =
            (1..=size).map(|number| Member::single_member(&dir, &format!("m{number}"))).collect();
        let all: Vec<&str> = members.iter().map(|it| it.initial_cluster.as_str()).collect();
        let all = all.join(",");
        for member in &mut members {
            member.initial_cluster.clone_from(&all);
            member.secure_clients(&self.ca, "host");
            member.secure_peers(&self.ca, "host");
            member.set("trusted-ca-file", &self.ca.path("ca.pem"));
            member.set_all(&[("client-cert-auth", "true"), ("bcrypt-cost", "4")]);
        }
        members
    }

    fn start(&self, program: &Path, members: &[Member], flags: &[&str]) -> Vec<Server> {
        let launch = |it: &Member| it.launch_by_flags(program, self.backup.dir.path()).args(flags);
        let mut servers: Vec<Server> =
            members.iter().map(|it| Server::spawn(&launch(it))).collect();
        servers.iter_mut().for_each(|server| server.wait_ready(TIMEOUT).unwrap());
        servers
    }

    fn start_backed_up(&self, members: &[Member]) -> Vec<Server> {
        let Backup { url, key_file, .. } = &self.backup;
        let flags =
            ["--backup-to", url, "--backup-key-file", key_file, "--backup-log-interval=50ms"];
        self.start(&subject_etcd(), members, &flags)
    }

    fn anonymous(&self, member: &Member) -> Etcdctl {
        member
            .ctl()
            .presenting(&self.ca, "host")
            .env("ETCDCTL_DIAL_TIMEOUT", "30s")
            .env("ETCDCTL_COMMAND_TIMEOUT", "30s")
    }

    fn root(&self, member: &Member) -> Etcdctl {
        self.anonymous(member).env("ETCDCTL_USER", "root:secret")
    }

    /// Restores one member and returns the report.
    fn restore(&self, member: &Member, flags: &[&str]) -> String {
        let data_dir = format!("--data-dir={}", member.data_dir.display());
        let cluster = format!("--initial-cluster={}", member.initial_cluster);
        self.backup.ok(&[&["restore", &data_dir, &cluster, "--name", &member.name], flags].concat())
    }

    /// Asserts that key `k` has `value`, and that reading it requires the password.
    #[track_caller]
    fn assert_serves(&self, member: &Member, value: &str) {
        assert_eq!(self.root(member).ok(&["get", "k"]), format!("k\n{value}\n"));
        assert!(self.anonymous(member).run(&["get", "k"]).stderr.contains("permission denied"));
    }

    /// Backs up a cluster in which revision 2 has the value `good` and revision 3 `mistake`.
    /// Returns a time between the two.
    fn make_mistake(&self, members: &[Member]) -> String {
        let _servers = self.start_backed_up(members);
        self.backup.wait_for(1, members.len());
        self.anonymous(&members[0]).enable_auth("secret");
        self.root(&members[0]).ok(&["put", "k", "good"]);
        self.backup.wait_for(2, members.len());
        let between = OffsetDateTime::now_utc().format(&Rfc3339).unwrap();
        self.root(&members[0]).ok(&["put", "k", "mistake"]);
        self.backup.wait_for(3, members.len());
        between
    }
}

#[test]
fn a_cluster_is_restored_at_once_and_machine_by_machine() {
    let site = Site::new("secure-cluster");
    let between = site.make_mistake(&site.members("lost", 3));
    assert!(site.backup.ok(&["backup", "list"]).contains("to   revision 3 "));
    site.backup.ok(&["backup", "verify"]);

    let members = site.members("all", 3);
    let data_dir = format!("--data-dir={}", site.backup.dir.join("all").display());
    let cluster = format!("--initial-cluster={}", members[0].initial_cluster);
    site.backup.ok(&["restore", "--all-members", &data_dir, &cluster]);
    let servers = site.start(&subject_etcd(), &members, &[]);
    members.iter().for_each(|member| site.assert_serves(member, "mistake"));
    drop(servers);

    let mut members = site.members("each", 3);
    let report = site.restore(&members[0], &["--at", &between]);
    assert!(report.contains("Not restored: revisions 3 to 3 of timeline"), "{report}");
    let flags = report.split_once("other members with: ").unwrap().1;
    for member in &members[1..] {
        site.restore(member, &flags.split_whitespace().collect::<Vec<_>>());
    }
    let wal_dir = site.backup.dir.join("separate-wal");
    fs::rename(members[2].data_dir.join("member/wal"), &wal_dir).unwrap();
    members[2].settings.push(("wal-dir", wal_dir.display().to_string()));
    let _servers = site.start(&subject_etcd(), &members, &[]);
    members.iter().for_each(|member| site.assert_serves(member, "good"));
}

#[test]
fn restore_avoids_corrupt_object_via_other_timeline_or_earlier_point() {
    let site = Site::new("secure-corrupt");
    site.make_mistake(&site.members("lost", 2));
    let report = site.restore(&site.members("probe", 1)[0], &[]);
    let best = word_after(&report, "from timeline ");
    for object in site.backup.objects() {
        let name = object.to_str().unwrap();
        if name.contains(&format!("{best}/log/")) && name.ends_with("-3") {
            fs::write(&object, "cut").unwrap();
        }
    }
    let data_dir = format!("--data-dir={}", site.backup.dir.join("refused").display());
    let refused = site.backup.run(&["restore", &data_dir]);
    assert!(refused.code != 0 && refused.stderr.contains(&format!("{best}/log/")), "{refused:?}");

    let timelines = site.backup.timelines();
    let mut names = timelines.iter().map(|it| it["timeline"].as_str().unwrap());
    let other = names.find(|name| *name != best).unwrap();
    let members = site.members("other", 1);
    site.restore(&members[0], &["--timeline", other]);
    let server = site.start(&subject_etcd(), &members, &[]);
    site.assert_serves(&members[0], "mistake");
    drop(server);

    let members = site.members("earlier", 1);
    site.restore(&members[0], &["--timeline", best, "--at=2", "--bump-revision=0"]);
    let _server = site.start(&subject_etcd(), &members, &[]);
    site.assert_serves(&members[0], "good");
    assert_eq!(site.root(&members[0]).ok(&["get", "k", "--rev=2"]), "k\ngood\n");
}

#[test]
fn restored_cluster_backs_up_to_same_url_and_rotates_key() {
    let site = Site::new("secure-key");
    site.make_mistake(&site.members("lost", 1));
    let members = site.members("restored", 1);
    let report = site.restore(&members[0], &["--at=2"]);
    let revision: i64 = word_after(&report, "starts at revision ").parse().unwrap();
    let server = site.start_backed_up(&members);
    site.backup.wait_for(revision, 1);
    drop(server);
    fs::write(&site.backup.key_file, format!("{}\n{}", "77".repeat(32), "5e".repeat(32))).unwrap();
    let server = site.start_backed_up(&members);
    site.root(&members[0]).ok(&["put", "k", "new key"]);
    site.backup.wait_for(revision + 1, 1);
    drop(server);
    let members = site.members("again", 1);
    site.restore(&members[0], &[]);
    let _server = site.start(&subject_etcd(), &members, &[]);
    site.assert_serves(&members[0], "new key");
}

#[test]
fn an_etcd_is_backed_up_and_restored_into_etcd() {
    let site = Site::new("secure-etcd");
    let (members, dir) = (site.members("etcd", 1), site.backup.dir.path());
    let (member, data_dir) = (&members[0], members[0].data_dir.to_str().unwrap());
    let server = site.start(&reference_etcd(), &members, &[]);
    site.anonymous(member).enable_auth("secret");
    fs::write(dir.join("password"), "secret\n").unwrap();
    let launch = Launch::new(&subject_etcdutl(), dir, "shipper")
        .args(&["backup", "--to", &site.backup.url, "--key-file", &site.backup.key_file])
        .args(&["--data-dir", data_dir, "--endpoint", &member.client_url])
        .args(&["--cacert=tls/ca.pem", "--cert=tls/host.pem", "--key=tls/host.key"])
        .args(&["--user=root", "--password-file=password"])
        .args(&["--log-interval=50ms", "--scratch-dir=."]);
    let shipper = Server::spawn(&launch);
    wait::until("a test restore", || shipper.log_text().contains("passed a test restore"));
    site.root(member).ok(&["put", "k", "from etcd"]);
    site.backup.wait_for(2, 1);
    drop((shipper, server));

    fs::remove_dir_all(data_dir).unwrap();
    let ours = Member { data_dir: dir.join("ours"), ..member.clone() };
    site.restore(&ours, &[]);
    let from = ours.data_dir.to_str().unwrap();
    site.backup.tool.ok(&["export", "--data-dir", from, "--output-dir", data_dir]);
    let _server = site.start(&reference_etcd(), &members, &[]);
    site.assert_serves(member, "from etcd");
}
