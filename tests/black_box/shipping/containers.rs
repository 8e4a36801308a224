//! Runs the images of a release under Docker, and under a kubelet with kubeadm. The scenarios are
//! in `tests/scenarios/containers`. They need root, cgroup v1, and the files of `cargo xtask dist`.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use quoin_tests::install::{once, online, succeed};
use quoin_tests::programs::{reference_etcd, reference_etcdctl, target_dir};

use crate::shipping::chart::script;

#[test]
fn docker_loads_the_images_and_runs_the_compose_files() {
    run("docker");
}

#[test]
fn kubeadm_cluster_moves_from_etcd_grows_and_moves_back() {
    run("kubeadm");
}

#[test]
fn no_write_is_lost_by_scaling_upgrades_lost_volumes_or_a_restore() {
    run("lifecycle");
}

#[test]
fn failed_install_founds_on_retry_and_never_again() {
    run("founding");
}

#[test]
fn witness_read_replica_and_snapshot_restore_work() {
    run("witness");
}

fn run(name: &str) {
    let release = target_dir().join("dist-release");
    assert!(release.exists(), "{release:?} is missing; run `.ci/run full containers`");

    let packages = ["helm", "coredns", "kubeadm", "kubernetes"];
    let mut python = script::python(&format!("containers/{name}.py"), &packages);
    python.env("QUOIN_RELEASE", release);
    python.env("QUOIN_DEBIAN_ROOT", unpack_daemons());
    python.env("REFERENCE_ETCD", reference_etcd());
    python.env("REFERENCE_ETCDCTL", reference_etcdctl());
    script::run_in_new_directory(name, python);
}

/// Unpacks Debian's container runtimes, with the dependencies that this machine lacks. Installing
/// them would start their daemons, and change the machine's firewall.
fn unpack_daemons() -> PathBuf {
    let list = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios/containers/debian.txt");
    let cache = once("containers", &[&list], |cache| {
        let downloads = cache.join("apt");
        let root = cache.join("root");
        succeed(Command::new("rm").arg("-rf").arg(&downloads).arg(&root));
        download(&std::fs::read_to_string(&list).unwrap(), &downloads);

        // A host sees only the `usr` and `etc` of this root.
        for name in ["bin", "lib", "sbin"] {
            std::fs::create_dir_all(root.join("usr").join(name)).unwrap();
            symlink(format!("usr/{name}"), root.join(name)).unwrap();
        }
        let unpack = "for package in archives/*.deb; do
            dpkg-deb --fsys-tarfile $package | tar -x --keep-directory-symlink -C \"$0\"
        done";
        let mut bash = Command::new("bash");
        succeed(bash.args(["-euo", "pipefail", "-c", unpack]).arg(&root).current_dir(&downloads));
        std::fs::remove_dir_all(downloads).unwrap();

        // The package's scripts would create these links.
        for program in ["iptables", "ip6tables"] {
            for suffix in ["", "-save", "-restore"] {
                let link = root.join(format!("usr/sbin/{program}{suffix}"));
                symlink("xtables-nft-multi", link).unwrap();
            }
        }
    });
    cache.join("root")
}

/// Downloads packages to `archives` in `dir`, without changing APT's state on this machine.
fn download(packages: &str, dir: &Path) {
    for name in ["lists", "archives"] {
        std::fs::create_dir_all(dir.join(name).join("partial")).unwrap();
    }
    let apt = || {
        let mut apt = online("apt-get");
        apt.args(["--yes", "-oDebug::NoLocking=1"]);
        apt.arg(format!("-oDir::State::Lists={}/lists", dir.display()));
        apt.arg(format!("-oDir::Cache={}", dir.display()));
        apt
    };

    succeed(apt().arg("update"));
    let options = ["--download-only", "--reinstall", "--no-install-recommends"];
    succeed(apt().arg("install").args(options).args(packages.lines()));
}
