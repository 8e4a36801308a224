//! What tests need from the registries of other languages, installed on first use and kept beside
//! what is built. A test whose libraries cannot be installed fails.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::programs;

/// Returns the folder `name` beside what is built, after `install` has filled it. That is done
/// again when one of the files `wanted` has changed, which say what belongs there.
///
/// # Panics
/// If the folder or the files cannot be used.
pub fn once(name: &str, wanted: &[&Path], install: impl FnOnce(&Path)) -> PathBuf {
    let root = programs::target_dir().join(name);
    std::fs::create_dir_all(&root).unwrap_or_else(|error| panic!("{root:?}: {error}"));
    let root = root.canonicalize().expect("the folder was just made");
    // Of tests that run beside each other one installs, and the others wait.
    let lock = File::create(root.join("lock")).expect("the directory is there");
    lock.lock().expect("the file system has locks");
    let read = |path: &&Path| {
        std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{path:?}: {error}"))
    };
    let wanted: String = wanted.iter().map(read).collect();
    let record = root.join("installed");
    if std::fs::read_to_string(&record).is_ok_and(|installed| installed == wanted) {
        return root;
    }
    install(&root);
    // Written last: an installation that broke off is made again.
    std::fs::write(&record, wanted).expect("the directory can be written");
    root
}

/// Returns the folder with the programs of the packages that `tests/<name>/packages.txt` lists.
///
/// # Panics
/// If they cannot be installed.
pub fn from_conda_forge(name: &str) -> PathBuf {
    let list = Path::new(env!("CARGO_MANIFEST_DIR")).join(name).join("packages.txt");
    let root = once(name, &[&list], |root| {
        let mut install = Command::new("micromamba");
        install.args(["create", "--yes", "--quiet", "--override-channels", "--channel"]);
        install.args(["conda-forge", "--prefix"]).arg(root.join("programs"));
        succeed(install.arg("--file").arg(&list));
    });
    root.join("programs/bin")
}

/// Returns the folder with the programs of etcd that `tests/<name>/go.mod` pins.
///
/// # Panics
/// If they cannot be built.
pub fn upstream_etcd(name: &str) -> PathBuf {
    let module = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    once(name, &[&module.join("go.mod"), &module.join("go.sum")], |root| {
        let mut go = Command::new("go");
        go.args(["install", "tool"]).env("GOBIN", root).env("CGO_ENABLED", "0");
        succeed(go.current_dir(&module));
        // Go names a program after its module.
        std::fs::rename(root.join("server"), root.join("etcd")).expect("go installed the server");
    })
}

/// Installs the packages that are locked in the folder `project`, and returns their `NODE_PATH`.
///
/// # Panics
/// If they cannot be installed.
pub fn npm(name: &str, project: &Path) -> PathBuf {
    let (package, versions) = (project.join("package.json"), project.join("package-lock.json"));
    let root = once(name, &[&package, &versions], |root| {
        std::fs::copy(&package, root.join("package.json")).expect("the folder can be written");
        std::fs::copy(&versions, root.join("package-lock.json")).expect("as before");
        let args = ["ci", "--ignore-scripts", "--no-audit", "--no-fund"];
        succeed(Command::new("npm").args(args).current_dir(root));
    });
    root.join("node_modules")
}

/// Runs a command.
///
/// # Panics
/// If it fails.
pub fn succeed(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {stdout}{stderr}");
}
