//! A real file system of a given size, and a neighbor that fills it.
//!
//! The file system is a tmpfs or an image, in the mount namespace of a process that does nothing
//! else. Members and tests reach it through `/proc`, so it outlives a member, and disappears with
//! the test.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::temp_dir::TempDir;

/// The bytes in a mebibyte.
pub const MIB: u64 = 1 << 20;

/// Far more files than a member has.
const INODES: usize = 4096;

/// Root needs no user namespace, and some machines do not allow one.
const NAMESPACES: [&[&str]; 2] = [&["--mount"], &["--user", "--map-root-user", "--mount"]];

/// An empty file system, which is unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk {
    holder: Child,
    path: PathBuf,
    _mount_point: TempDir,
}

impl SmallDisk {
    /// Mounts a file system of `bytes` bytes.
    ///
    /// # Panics
    /// If the machine allows no mount namespace.
    pub fn new(bytes: u64) -> Self {
        Self::mounted_by(&format!(r#"mount -t tmpfs -o size={bytes},nr_inodes={INODES} none "$0""#))
    }

    /// Formats an image of `bytes` bytes with the command `mkfs`, and mounts it. Then runs the
    /// command line `setup` in its root.
    ///
    /// # Panics
    /// If a command is missing, or the test does not run as root.
    pub fn formatted(mkfs: &str, bytes: u64, setup: &str) -> Self {
        let image = r#""$0/image""#;
        let create = format!("truncate -s {bytes} {image} && {mkfs} {image}");
        let mount = format!(r#"mount -o loop {image} "$0" && cd "$0""#);
        Self::mounted_by(&format!("({create} && {mount} && {setup}) >&2"))
    }

    /// Runs `script`, which mounts a file system on the directory `$0`.
    fn mounted_by(script: &str) -> Self {
        let mount_point = TempDir::new("small-disk");
        let holder = NAMESPACES.iter().find_map(|flags| mount(flags, mount_point.path(), script));
        let holder = holder.unwrap_or_else(|| panic!("`{script}` fails in a mount namespace"));
        let path = format!("/proc/{}/root{}", holder.id(), mount_point.path().display());
        Self { holder, path: path.into(), _mount_point: mount_point }
    }

    /// Returns the root of the file system.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the used space, as `df` counts it.
    ///
    /// # Panics
    /// If the file system cannot be measured.
    pub fn used_bytes(&self) -> u64 {
        let space = rustix::fs::statvfs(&self.path).expect("the file system is mounted");
        (space.f_blocks - space.f_bfree) * space.f_frsize
    }

    /// Extends the neighbor's file until no byte is free.
    ///
    /// # Panics
    /// If a write fails for another reason.
    pub fn fill(&self) {
        let copied = io::copy(&mut io::repeat(0), &mut self.neighbor());
        let error = copied.expect_err("the file system is finite");
        assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
    }

    /// Shortens the neighbor's file by `bytes`, or to nothing if it has fewer.
    ///
    /// # Panics
    /// If the file cannot be truncated.
    pub fn free(&self, bytes: u64) {
        let file = self.neighbor();
        let length = file.metadata().expect("the file is open").len();
        file.set_len(length.saturating_sub(bytes)).expect("the file can be truncated");
    }

    /// Frees all space that the neighbor has taken.
    pub fn free_all(&self) {
        self.free(u64::MAX);
    }

    /// Creates empty files until no inode is free, and returns their directory.
    ///
    /// # Panics
    /// If a file cannot be created for another reason.
    pub fn take_inodes(&self) -> PathBuf {
        // `fill` needs this file.
        drop(self.neighbor());
        let dir = self.path.join("inodes");
        std::fs::create_dir(&dir).expect("a new directory");

        let error = (0..INODES).find_map(|name| File::create(dir.join(name.to_string())).err());
        let error = error.expect("the inodes are finite");
        assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
        dir
    }

    fn neighbor(&self) -> File {
        let file = File::options().create(true).append(true).open(self.path.join("neighbor"));
        file.expect("an empty file takes no block")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(self.holder.kill());
        drop(self.holder.wait());
    }
}

/// Returns the process that holds the new mount, or `None` if `unshare` refuses `flags`.
fn mount(flags: &[&str], mount_point: &Path, script: &str) -> Option<Child> {
    let mut command = Command::new("unshare");
    // `cat` keeps the namespace until the test closes its input.
    let script = format!("{script} && echo mounted && exec cat");
    command.args(flags).args(["sh", "-c", &script]).arg(mount_point);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut holder = command.spawn().expect("unshare is installed");

    let output = holder.stdout.take().expect("the output is a pipe");
    if BufReader::new(output).lines().next().is_some() {
        return Some(holder);
    }
    holder.wait().expect("waiting for a child process succeeds");
    None
}
