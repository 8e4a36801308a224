//! Tests that need a second process.

use std::fs::File;
use std::io::ErrorKind;
use std::process::Command;

use quoin_platform::{host_name, own_executable, try_lock};

/// Set in the child process to the path of the file that its parent has locked.
const LOCKED_FILE: &str = "QUOIN_TEST_LOCKED_FILE";

#[test]
fn lock_excludes_another_process() {
    if let Some(path) = std::env::var_os(LOCKED_FILE) {
        let file = File::options().write(true).open(path).unwrap();
        assert_eq!(try_lock(&file).unwrap_err().kind(), ErrorKind::WouldBlock);
    } else {
        let file = tempfile::NamedTempFile::new().unwrap();
        try_lock(file.as_file()).unwrap();
        let mut child = Command::new(own_executable().unwrap());
        child.args(["--exact", "lock_excludes_another_process"]).env(LOCKED_FILE, file.path());
        let output = child.output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
    }
}

#[test]
fn host_name_matches_uname() {
    let output = Command::new("uname").arg("-n").output().unwrap();
    assert_eq!(host_name(), String::from_utf8_lossy(&output.stdout).trim());
}
