//! Provides a Python environment with the client libraries that the tests and documentation pages
//! use.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::install::{once, succeed};

/// Path of the file that pins the packages.
const REQUIREMENTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/python/requirements.txt");

/// Returns the `bin` directory of a virtualenv with the packages in
/// `tests/python/requirements.txt`. The first call creates it in the target directory, which
/// requires network access.
///
/// # Panics
/// If the virtualenv cannot be created.
pub fn programs_dir() -> PathBuf {
    let root = once("python", &[Path::new(REQUIREMENTS)], |root| {
        // Prefer the system Python: the first one on `PATH` could be any version.
        let system = Path::new("/usr/bin/python3");
        let python = if system.is_file() { system } else { Path::new("python3") };
        succeed(Command::new(python).args(["-m", "venv", "--clear"]).arg(root.join("venv")));
        let mut pip = Command::new(root.join("venv/bin/pip"));
        succeed(pip.args(["install", "--quiet", "--requirement", REQUIREMENTS]));
    });
    root.join("venv/bin")
}
