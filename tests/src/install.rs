//! Installs test dependencies from other ecosystems (conda-forge, Go, npm) on first use and caches
//! them in the target directory. A test fails if its dependencies cannot be installed.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::programs;

/// Returns the directory `name` under the target directory, calling `install` to populate it on
/// first use and whenever one of the manifest files in `wanted` changes.
///
/// # Panics
/// If the directory or the manifests cannot be accessed.
pub fn once(name: &str, wanted: &[&Path], install: impl FnOnce(&Path)) -> PathBuf {
    let root = programs::target_dir().join(name);
    std::fs::create_dir_all(&root).unwrap_or_else(|error| panic!("{root:?}: {error}"));
    let root = root.canonicalize().expect("the directory was just created");
    // With concurrent tests, one installs while the others wait for the lock.
    let lock = File::create(root.join("lock")).expect("the directory exists");
    lock.lock().expect("the file system supports locks");
    let read = |path: &&Path| {
        std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{path:?}: {error}"))
    };
    let wanted: String = wanted.iter().map(read).collect();
    let record = root.join("installed");
    if std::fs::read_to_string(&record).is_ok_and(|installed| installed == wanted) {
        return root;
    }
    install(&root);
    // Write the marker last, so that an interrupted installation is retried.
    std::fs::write(&record, wanted).expect("the directory can be written");
    root
}

/// Installs the packages listed in `tests/<name>/packages.txt` and returns their `bin` directory.
///
/// # Panics
/// If the installation fails.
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

/// Builds the etcd release pinned in `tests/<name>/go.mod` and returns the directory of its
/// binaries.
///
/// # Panics
/// If the build fails.
pub fn upstream_etcd(name: &str) -> PathBuf {
    let module = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    once(name, &[&module.join("go.mod"), &module.join("go.sum")], |root| {
        let mut go = Command::new("go");
        go.args(["install", "tool"]).env("GOBIN", root).env("CGO_ENABLED", "0");
        succeed(go.current_dir(&module));
        // `go install` names a binary after its module.
        std::fs::rename(root.join("server"), root.join("etcd")).expect("go installed the server");
    })
}

/// Installs the packages in the lock file of `project` and returns their `NODE_PATH`.
///
/// # Panics
/// If the installation fails.
pub fn npm(name: &str, project: &Path) -> PathBuf {
    let (package, versions) = (project.join("package.json"), project.join("package-lock.json"));
    let root = once(name, &[&package, &versions], |root| {
        std::fs::copy(&package, root.join("package.json")).expect("the directory is writable");
        std::fs::copy(&versions, root.join("package-lock.json"))
            .expect("the directory is writable");
        let args = ["ci", "--ignore-scripts", "--no-audit", "--no-fund"];
        succeed(Command::new("npm").args(args).current_dir(root));
    });
    root.join("node_modules")
}

/// Runs a command to completion.
///
/// # Panics
/// If the command fails.
pub fn succeed(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {stdout}{stderr}");
}
