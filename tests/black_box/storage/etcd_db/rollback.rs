//! Tests the rollback procedures of `docs/guides/moving.md`, with TLS and passwords.

use std::path::Path;
use std::process::Command;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs::{
    etcd_3_6, reference_etcd, reference_etcdutl, reference_v2_etcd, reference_v2_etcdctl,
    subject_etcd,
};
use quoin_tests::wait;

use super::{NO_HASH, key_count, put_keys};

/// A cluster with client and peer TLS and authentication enabled.
struct Secured {
    cluster: Cluster,
    ca: CertificateAuthority,
    keys: usize,
}

impl Secured {
    fn start(program: &Path, size: usize, extra: &[(&'static str, &str)]) -> Self {
        let mut cluster = Cluster::prepare(program, size, "rollback");
        cluster.uses_flags = true;
        let ca = CertificateAuthority::new(&cluster.dir().join("ca"));
        ca.sign("member", "IP:127.0.0.1");
        for member in &mut cluster.members {
            member.secure_clients(&ca, "member");
            member.secure_peers(&ca, "member");
        }
        cluster.set_all(&[&[("bcrypt-cost", "4"), ("snapshot-count", "5")], extra].concat());
        cluster.switch_all(program);

        let mut site = Self { cluster, ca, keys: 0 };
        site.anonymous(0).ok_lines(&["user add root:secret", "auth enable"]);
        site.write_and_check(0);
        site
    }

    /// Stops a member and starts `program` with the same flags.
    fn swap(&mut self, position: usize, program: &Path) {
        self.cluster.switch(position, program);
        self.write_and_check(position);
    }

    fn anonymous(&self, position: usize) -> Etcdctl {
        self.cluster.ctl(position).trusting(&self.ca)
    }

    fn root(&self, position: usize) -> Etcdctl {
        self.anonymous(position).env("ETCDCTL_USER", "root:secret")
    }

    fn v2(&self, position: usize, args: &[&str]) -> String {
        let url = &self.cluster.members[position].client_url;
        let ca = self.ca.path("ca.pem");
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
        wait::until("the cluster has the version", || self.cluster.members.iter().all(shows));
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

#[test]
fn members_roll_back_to_etcd_3_4() {
    let (old, quoin) = (reference_v2_etcd(), subject_etcd());
    let mut site = Secured::start(&old, 3, &[("enable-v2", "true")]);

    // The cluster version is still 3.4: swap the binary, or export one member.
    site.swap(0, &quoin);
    site.v2(0, &["set", "/old", "kept"]);
    site.write_and_check(0);
    site.swap(0, &old);
    assert_eq!(site.v2(0, &["get", "/old"]), "kept\n");
    site.swap(0, &quoin);
    site.cluster.stop(0);
    site.cluster.export(0, &[]);
    site.swap(0, &old);

    // The version is held after the last member too.
    (0..3).for_each(|position| site.swap(position, &quoin));
    site.swap(1, &old);
    site.swap(1, &quoin);

    // Once the operator has canceled the hold, all members must be exported together.
    site.root(0).ok(&["downgrade", "cancel"]);
    site.wait_for_version("3.7");
    (0..3).for_each(|position| site.cluster.stop(position));
    (0..3).for_each(|position| site.cluster.export(position, &["--target-version", "3.4"]));
    site.cluster.switch_all(&old);
    (0..3).for_each(|position| site.write_and_check(position));
    assert_eq!(site.v2(2, &["get", "/old"]), "kept\n");
}

#[test]
fn member_rolls_back_to_etcd_3_7() {
    let (etcd, quoin) = (reference_etcd(), subject_etcd());
    let mut site = Secured::start(&etcd, 1, &[]);
    site.swap(0, &quoin);
    site.swap(0, &etcd);
    site.swap(0, &quoin);

    // After a kill, restarting quoin and stopping it cleanly brings the database up to date.
    site.write_and_check(0);
    site.cluster.kill(0);
    site.swap(0, &quoin);
    site.swap(0, &etcd);

    site.swap(0, &quoin);
    let file = site.cluster.dir().join("backup.db");
    site.root(0).ok(&["snapshot", "save", &file.display().to_string()]);
    site.cluster.members[0].data_dir = site.cluster.dir().join("restored");
    site.cluster.members[0].restore(&reference_etcdutl(), &file, NO_HASH).success();
    site.swap(0, &etcd);
}

#[test]
fn downgraded_cluster_rolls_back_to_etcd_3_6() {
    let (etcd, quoin) = (etcd_3_6(), subject_etcd());
    let mut site = Secured::start(&quoin, 3, &[]);
    site.wait_for_version("3.7");
    site.root(0).ok(&["downgrade", "enable", "3.6"]);
    site.wait_for_version("3.6");
    (0..3).for_each(|position| site.swap(position, &etcd));
}

#[test]
fn etcd_3_7_starts_on_the_exports_of_all_members() {
    let mut site = Secured::start(&subject_etcd(), 3, &[]);
    (0..3).for_each(|position| site.cluster.stop(position));
    (0..3).for_each(|position| site.cluster.export(position, &[]));
    site.cluster.switch_all(&reference_etcd());
    (0..3).for_each(|position| site.write_and_check(position));
}
