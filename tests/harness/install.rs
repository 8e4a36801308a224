//! Installs test dependencies from other ecosystems (conda-forge, Go, npm, PyPI) on first use. They
//! are cached in `QUOIN_CACHE`, or else in the target directory. A test fails if its dependencies
//! cannot be installed.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::programs;

/// Returns the directory `name` in the cache, calling `install` to populate it on
/// first use and whenever one of the manifest files in `wanted` changes.
///
/// # Panics
/// If the directory or the manifests cannot be accessed.
pub fn once(name: &str, wanted: &[&Path], install: impl FnOnce(&Path)) -> PathBuf {
    let cache = std::env::var_os("QUOIN_CACHE").map_or_else(programs::target_dir, PathBuf::from);
    let root = cache.join("test-programs").join(name);
    std::fs::create_dir_all(&root).unwrap_or_else(|error| panic!("{root:?}: {error}"));
    let root = root.canonicalize().expect("the directory was just created");
    // With concurrent tests, one installs while the others wait for the lock.
    let _lock = lock(&root.join("lock"));
    let read = |path: &&Path| {
        std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{path:?}: {error}"))
    };
    let wanted: String = wanted.iter().map(read).collect();
    let record = root.join("installed");
    if std::fs::read_to_string(&record).is_ok_and(|installed| installed == wanted) {
        return root;
    }

    // The marker is removed first and written last, so that an interrupted installation is retried.
    std::fs::write(&record, "").expect("the directory can be written");
    install(&root);
    std::fs::write(&record, wanted).expect("the directory can be written");
    root
}

/// Returns the absolute path of a file or directory in `tests`.
pub fn path_of(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

/// Waits for an exclusive lock on `path`, which lasts until the file is dropped.
fn lock(path: &Path) -> File {
    let file = File::create(path).expect("the directory exists");
    file.lock().expect("the file system supports locks");
    file
}

/// Returns a command that can reach package registries, even if the test has its own network
/// namespace. `tests/isolate` names the namespace that the test was started from.
pub fn online(program: impl AsRef<OsStr>) -> Command {
    let Some(network) = std::env::var_os("QUOIN_OUTER_NETWORK") else {
        return Command::new(program);
    };
    let mut option = OsString::from("--net=");
    option.push(network);
    let mut command = Command::new("nsenter");
    command.arg(option).arg(program);
    command
}

/// Installs the packages listed in `tests/programs/<name>/packages.txt` and returns their `bin`
/// directory.
///
/// # Panics
/// If the installation fails.
pub fn from_conda_forge(name: &str) -> PathBuf {
    let list = path_of("programs").join(name).join("packages.txt");
    let root = once(name, &[&list], |root| {
        // All installations share one cached package index, which each of them may rewrite.
        let _lock = lock(&root.with_file_name("conda-forge.lock"));
        let mut install = online("micromamba");
        install.args(["create", "--yes", "--quiet", "--override-channels", "--channel"]);
        install.args(["conda-forge", "--prefix"]).arg(root.join("programs"));
        succeed(install.arg("--file").arg(&list));
    });
    root.join("programs/bin")
}

/// Builds the etcd release pinned in `tests/programs/<name>/go.mod` and returns the directory of
/// its binaries.
///
/// # Panics
/// If the build fails.
pub fn upstream_etcd(name: &str) -> PathBuf {
    let module = path_of("programs").join(name);
    once(name, &[&module.join("go.mod"), &module.join("go.sum")], |root| {
        let mut go = online("go");
        go.args(["install", "tool"]).env("GOBIN", root).env("CGO_ENABLED", "0");
        succeed(go.current_dir(&module));
        // `go install` names a binary after its module.
        std::fs::rename(root.join("server"), root.join("etcd")).expect("go installed the server");
    })
}

/// Builds `package` of the Go module in `tests/<module>`, and returns the path of the program.
/// The package is an import path, or a directory such as `./once`.
///
/// # Panics
/// If the build fails.
pub fn go_program(module: &str, package: &str) -> PathBuf {
    let dir = path_of(module);
    let mut sources = vec![dir.join("go.mod"), dir.join("go.sum")];
    if package.starts_with('.') {
        let files = std::fs::read_dir(dir.join(package)).expect("the package exists");
        sources.extend(files.flatten().map(|file| file.path()).filter(|path| path.is_file()));
        sources.sort();
    }
    let sources: Vec<&Path> = sources.iter().map(PathBuf::as_path).collect();

    let name = Path::new(package).file_name().unwrap_or(OsStr::new("main"));
    let root = once(&format!("{module}-{}", name.display()), &sources, |root| {
        let mut go = online("go");
        go.env("CGO_ENABLED", "0").current_dir(&dir).args(["build", "-o"]);
        succeed(go.arg(root.join("program")).arg(package));
    });
    root.join("program")
}

/// Builds the tests of `package`, a dependency of the Go module in `tests/<module>`, and returns
/// the path of the test binary.
///
/// # Panics
/// If the build fails.
pub fn go_tests(module: &str, package: &str) -> PathBuf {
    let dir = path_of(module);
    let name = Path::new(package).file_name().expect("an import path ends with a name");
    let name = format!("{module}-{}", name.display());
    let root = once(&name, &[&dir.join("go.mod"), &dir.join("go.sum")], |root| {
        let mut go = online("go");
        go.env("CGO_ENABLED", "0").current_dir(&dir).args(["test", "-c", "-o"]);
        succeed(go.arg(root.join("tests")).arg(package));
    });
    root.join("tests")
}

/// Installs the packages in `tests/<name>/requirements.txt` in a virtualenv, and returns its `bin`
/// directory.
///
/// # Panics
/// If the installation fails.
pub fn from_pypi(name: &str) -> PathBuf {
    let requirements = path_of(name).join("requirements.txt");
    let root = once(&format!("{name}-venv"), &[&requirements], |root| {
        // A version manager's link may be in a home directory, which other users cannot read.
        let script = "import os, sys; print(os.path.realpath(sys.executable))";
        let python = printed(Command::new("python3").args(["-c", script]));
        succeed(
            Command::new(python.trim_end()).args(["-m", "venv", "--clear"]).arg(root.join("venv")),
        );

        let mut pip = online(root.join("venv/bin/pip"));
        succeed(pip.args(["install", "--quiet", "--requirement"]).arg(&requirements));
    });
    root.join("venv/bin")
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
        succeed(online("npm").args(args).current_dir(root));
    });
    root.join("node_modules")
}

/// Runs a command to completion.
///
/// # Panics
/// If the command fails.
pub fn succeed(command: &mut Command) {
    printed(command);
}

/// Like [`succeed`], and returns the standard output.
pub fn printed(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {stdout}{stderr}");
    stdout.into_owned()
}
