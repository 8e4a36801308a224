//! Builds the Debian packages from the binaries under test, and inspects their unpacked contents.
//!
//! When run as root, also installs them in a copy-on-write overlay of this system, which some
//! containers do not allow.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use quoin_tests::install::printed;
use quoin_tests::programs;
use quoin_tests::temp_dir::TempDir;

/// Script that mounts a copy-on-write overlay of `/` under the empty directory `$1`.
const VIEW: &str = r#"
set -e
mount -t tmpfs none "$1"
mkdir "$1/upper" "$1/work" "$1/view"
mount -t overlay -o "lowerdir=/,upperdir=$1/upper,workdir=$1/work" none "$1/view"
"#;

/// Script that upgrades Debian's etcd inside the overlay, purges it and reinstalls it. `$1` is the
/// overlay's directory, and `$2` holds the packages. Every command must succeed.
const UPGRADE: &str = r#"
mount --rbind /dev "$1/view/dev"
mkdir "$1/view/packages"
cp "$2"/*.deb "$1/view/packages"
exec chroot "$1/view" bash -exc '
    export DEBIAN_FRONTEND=noninteractive
    mkdir -p /var/lib/etcd/default
    echo ETCD_NAME=mine >> /etc/default/etcd
    dpkg --install --no-triggers --force-unsafe-io /packages/*.deb < /dev/null
    grep -x ETCD_NAME=mine /etc/default/etcd
    etcd --version | grep "^quoin Version: "
    [[ $(stat -c "%U %a" /var/lib/etcd) == "etcd 700" ]]

    dpkg --purge --no-triggers etcd-server
    [[ ! -e /etc/default/etcd && -d /var/lib/etcd/default ]]

    dpkg --install --no-triggers --force-unsafe-io /packages/etcd-server*.deb < /dev/null
    cmp /usr/share/etcd-server/default /etc/default/etcd
'
"#;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Builds the packages in `dir`, and returns the paths of the client and the server package.
fn build(dir: &Path) -> [PathBuf; 2] {
    let built = dir.join("programs");
    std::fs::create_dir(&built).expect("the directory is new");
    for (name, program) in [
        ("etcd", programs::subject_etcd()),
        ("etcdctl", programs::subject_etcdctl()),
        ("etcdutl", programs::subject_etcdutl()),
    ] {
        symlink(program, built.join(name)).expect("the directory is new");
    }
    let output = dir.join("packages");
    let mut build = Command::new(root().join("contrib/debian/build"));
    // Compression would dominate the test's run time.
    build.args([&built, &output]).env("DPKG_DEB_COMPRESSOR_TYPE", "none");
    printed(&mut build);
    let entries = std::fs::read_dir(output).expect("the output directory exists");
    let mut packages: Vec<PathBuf> =
        entries.map(|entry| entry.expect("the directory is readable").path()).collect();
    packages.sort();
    packages.try_into().expect("there are two packages")
}

/// Installs the packages from `dir` over Debian's, inside an overlay.
fn upgrade(dir: &Path) {
    let view = dir.join("view");
    std::fs::create_dir(&view).expect("the directory is new");
    let run = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "bash", "-c", script, "upgrade"]);
        command.args([&view, &dir.join("packages")]);
        command
    };
    printed(&mut run(&[VIEW, UPGRADE].concat()));
}

fn field(package: &Path, name: &str) -> String {
    printed(Command::new("dpkg-deb").arg("--field").arg(package).arg(name)).trim().to_owned()
}

/// The packages must preserve what Debian's users rely on: data in `/var/lib/etcd`, edited
/// settings, and the package name `etcd-server`.
#[test]
fn packages_are_complete_and_upgrade_debian_etcd() {
    let dir = TempDir::new("packages");
    let [client, server] = build(dir.path());
    assert_eq!(field(&client, "Package"), "etcd-client");
    assert_eq!(field(&server, "Package"), "etcd-server");
    let version = field(&server, "Version");
    for debians in ["3.4.23-4+b4", "3.5.16-4"] {
        let newer = ["--compare-versions", &version, "gt", debians];
        printed(Command::new("dpkg").args(newer));
    }

    let unpacked = dir.join("root");
    for package in [&client, &server] {
        printed(Command::new("dpkg-deb").arg("-x").arg(package).arg(&unpacked));
    }
    for (name, wanted) in [
        ("etcd", "etcd Version: "),
        ("etcdctl", "etcdctl version: "),
        ("etcdutl", "etcdutl version: "),
    ] {
        let argument = if name == "etcd" { "--version" } else { "version" };
        let said = printed(Command::new(unpacked.join("usr/bin").join(name)).arg(argument));
        assert!(said.starts_with(wanted), "{name}: {said}");

        let page = unpacked.join(format!("usr/share/man/man1/{name}.1.gz"));
        let page = printed(Command::new("gzip").arg("-dc").arg(page));
        assert!(page.starts_with(&format!(".TH {} 1 ", name.to_uppercase())), "{page}");
        let completions = unpacked.join("usr/share/bash-completion/completions").join(name);
        printed(Command::new("bash").arg("-n").arg(completions));
    }
    let unit = std::fs::read_to_string(unpacked.join("usr/lib/systemd/system/etcd.service"));
    let unit = unit.expect("the unit file exists");
    assert!(unit.contains("\nEnvironmentFile=-/etc/default/etcd\n"), "{unit}");
    assert!(unit.contains("\nExecStart=/usr/bin/etcd $DAEMON_ARGS\n"), "{unit}");
    assert!(!unpacked.join("etc").exists(), "dpkg would prompt about modified configuration files");

    let scripts = dir.join("scripts");
    printed(Command::new("dpkg-deb").arg("--control").arg(&server).arg(&scripts));
    for script in ["postinst", "prerm", "postrm"] {
        let script = scripts.join(script);
        let mode = std::fs::metadata(&script).expect("the script exists").permissions();
        assert_eq!(mode.mode() & 0o777, 0o755, "{script:?}");
        printed(Command::new("sh").arg("-n").arg(script));
    }

    if rustix::process::geteuid().is_root() {
        upgrade(dir.path());
    }
}
