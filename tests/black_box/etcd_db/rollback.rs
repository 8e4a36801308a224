//! Tests the rollback procedures of `docs/guides/moving.md`, with TLS and passwords.

use std::path::Path;
use std::process::Command;
use std::slice::from_ref;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Member;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs::{
    previous_etcd, reference_etcd, reference_v2_etcd, reference_v2_etcdctl, subject_etcd,
    subject_etcdctl, subject_etcdutl,
};
use quoin_tests::server::{START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;

use super::{key_count, put_keys, restore, restore_tools, spawn, stop};

/// A cluster with client and peer TLS and authentication enabled.
struct Secured {
    members: Vec<Member>,
    servers: Vec<Server>,
    ca: CertificateAuthority,
    keys: usize,
    dir: TempDir,
}

impl Secured {
    fn start(program: &Path, size: usize, extra: &[(&'static str, &str)]) -> Self {
        let dir = TempDir::new("rollback");
        let ca = CertificateAuthority::new(&dir.join("ca"));
        ca.sign("member", "IP:127.0.0.1");
        let mut members: Vec<Member> = (1..=size)
            .map(|number| Member::single_member(dir.path(), &format!("m{number}")))
            .collect();
        let secure = |url: &str| url.replace("http:", "https:");
        let everyone: Vec<String> = members.iter().map(|it| secure(&it.initial_cluster)).collect();
        for member in &mut members {
            member.client_url = secure(&member.client_url);
            member.peer_url = secure(&member.peer_url);
            member.advertised_peer_url = member.peer_url.clone();
            member.initial_cluster = everyone.join(",");
            let files = [
                ("cert-file", "member.pem"),
                ("key-file", "member.key"),
                ("peer-cert-file", "member.pem"),
                ("peer-key-file", "member.key"),
                ("peer-trusted-ca-file", "ca.pem"),
            ];
            member.settings.extend(files.map(|(flag, file)| (flag, ca.path(file))));
            let settings = [("bcrypt-cost", "4"), ("snapshot-count", "5")];
            let settings = settings.iter().chain(extra);
            member.settings.extend(settings.map(|(flag, value)| (*flag, (*value).to_owned())));
        }
        let mut cluster = Self { members, servers: Vec::new(), ca, keys: 0, dir };
        cluster.start_all(program);
        let anonymous = cluster.anonymous(0);
        anonymous.ok(&["user", "add", "root:secret"]);
        anonymous.ok(&["auth", "enable"]);
        cluster.write_and_check(0);
        cluster
    }

    fn start_all(&mut self, program: &Path) {
        let dir = self.dir.path();
        self.servers = self.members.iter().map(|member| spawn(program, member, dir)).collect();
        self.servers.iter_mut().for_each(ready);
    }

    /// Stops a member and starts `program` with the same flags.
    fn swap(&mut self, position: usize, program: &Path) {
        stop(&mut self.servers[position]);
        self.servers[position] = spawn(program, &self.members[position], self.dir.path());
        ready(&mut self.servers[position]);
        self.write_and_check(position);
    }

    /// Exports a stopped member's data, and points the member at the exported directory.
    fn export(&mut self, position: usize, extra: &[&str]) {
        let member = &mut self.members[position];
        let source = member.data_dir.display().to_string();
        let target = format!("{source}.exported");
        let args = ["export", "--data-dir", &source, "--output-dir", &target];
        Etcdctl::bare(&subject_etcdutl()).ok(&[&args, extra].concat());
        member.data_dir = target.into();
    }

    fn anonymous(&self, position: usize) -> Etcdctl {
        Etcdctl::new(&subject_etcdctl(), from_ref(&self.members[position].client_url))
            .env("ETCDCTL_CACERT", &self.ca.path("ca.pem"))
    }

    fn root(&self, position: usize) -> Etcdctl {
        self.anonymous(position).env("ETCDCTL_USER", "root:secret")
    }

    fn v2(&self, position: usize, args: &[&str]) -> String {
        let (url, ca) = (&self.members[position].client_url, self.ca.path("ca.pem"));
        let ctl = Etcdctl::bare(&reference_v2_etcdctl()).env("ETCDCTL_API", "2");
        ctl.ok(&[&["--no-sync", "--endpoints", url, "--ca-file", &ca], args].concat())
    }

    /// Waits until `/version` of every member shows the cluster version.
    fn wait_for_version(&self, version: &str) {
        let shows = |member: &Member| {
            let mut curl = Command::new("curl");
            curl.args(["--silent", "--cacert", &self.ca.path("ca.pem")]);
            let output = curl.arg(format!("{}/version", member.client_url)).output().expect("curl");
            String::from_utf8_lossy(&output.stdout)
                .contains(&format!(r#""etcdcluster":"{version}"#))
        };
        wait::until("the cluster has the version", || self.members.iter().all(shows));
    }

    /// Writes enough to trigger a checkpoint, then checks that all keys exist and that reads
    /// require the password.
    fn write_and_check(&mut self, position: usize) {
        let root = self.root(position);
        wait::until("a write succeeds", || root.run(&["put", "probe", "1"]).code == 0);
        put_keys(&root, &format!("{}/", self.keys), 3);
        self.keys += 3;
        assert_eq!(key_count(&root), self.keys);
        let refused = self.anonymous(position).run(&["get", "probe"]);
        assert!(refused.stderr.contains("user name is empty"), "{refused:?}");
    }
}

fn ready(server: &mut Server) {
    server.wait_ready(START_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn members_roll_back_to_etcd_3_4() {
    let (old, quoin) = (reference_v2_etcd(), subject_etcd());
    let mut cluster = Secured::start(&old, 3, &[("enable-v2", "true")]);

    // The cluster version is still 3.4: swap the binary, or export one member.
    cluster.swap(0, &quoin);
    cluster.v2(0, &["set", "/old", "kept"]);
    cluster.write_and_check(0);
    cluster.swap(0, &old);
    assert_eq!(cluster.v2(0, &["get", "/old"]), "kept\n");
    cluster.swap(0, &quoin);
    stop(&mut cluster.servers[0]);
    cluster.export(0, &[]);
    cluster.swap(0, &old);

    // Once the cluster version is upgraded, all members must be exported together.
    (0..3).for_each(|position| cluster.swap(position, &quoin));
    cluster.wait_for_version("3.7");
    cluster.servers.iter_mut().for_each(stop);
    (0..3).for_each(|position| cluster.export(position, &["--target-version", "3.4"]));
    cluster.start_all(&old);
    (0..3).for_each(|position| cluster.write_and_check(position));
    assert_eq!(cluster.v2(2, &["get", "/old"]), "kept\n");
}

#[test]
fn member_rolls_back_to_etcd_3_7() {
    let (etcd, quoin) = (reference_etcd(), subject_etcd());
    let mut cluster = Secured::start(&etcd, 1, &[]);
    cluster.swap(0, &quoin);
    cluster.swap(0, &etcd);
    cluster.swap(0, &quoin);

    // After a kill, restarting quoin and stopping it cleanly brings the database up to date.
    cluster.write_and_check(0);
    cluster.servers[0].kill();
    cluster.swap(0, &quoin);
    cluster.swap(0, &etcd);

    cluster.swap(0, &quoin);
    let file = cluster.dir.join("backup.db");
    cluster.root(0).ok(&["snapshot", "save", &file.display().to_string()]);
    cluster.members[0].data_dir = cluster.dir.join("restored");
    let [_, upstream] = restore_tools();
    restore(&upstream, &file, &cluster.members[0]).expect("etcd restores the snapshot");
    cluster.swap(0, &etcd);
}

#[test]
fn downgraded_cluster_rolls_back_to_etcd_3_6() {
    let (etcd, quoin) = (previous_etcd(), subject_etcd());
    let mut cluster = Secured::start(&quoin, 3, &[]);
    cluster.wait_for_version("3.7");
    cluster.root(0).ok(&["downgrade", "enable", "3.6"]);
    cluster.wait_for_version("3.6");
    (0..3).for_each(|position| cluster.swap(position, &etcd));
}

#[test]
fn etcd_3_7_starts_on_the_exports_of_all_members() {
    let mut cluster = Secured::start(&subject_etcd(), 3, &[]);
    cluster.servers.iter_mut().for_each(stop);
    (0..3).for_each(|position| cluster.export(position, &[]));
    cluster.start_all(&reference_etcd());
    (0..3).for_each(|position| cluster.write_and_check(position));
}
