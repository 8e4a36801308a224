//! A memory limit, as a container has. Creating one needs root.

use std::fs;
use std::path::{Path, PathBuf};

use crate::temp_dir::TempDir;

/// A cgroup with a memory limit. Drop it after its processes.
#[derive(Debug)]
pub struct MemoryCgroup {
    path: PathBuf,
    limit_file: PathBuf,
    /// Provides a unique name.
    _dir: TempDir,
}

impl MemoryCgroup {
    /// Creates a cgroup whose processes are killed beyond `limit_bytes`.
    ///
    /// # Panics
    /// If the test does not run as root.
    pub fn new(limit_bytes: u64) -> Self {
        let own = fs::read_to_string("/proc/self/cgroup").expect("this is Linux");
        let version_1 = own.lines().find_map(|line| line.split_once(":memory:"));
        let (parent, limit) = match version_1 {
            Some((_, path)) => (format!("/sys/fs/cgroup/memory{path}"), "memory.limit_in_bytes"),
            None => ("/sys/fs/cgroup".to_owned(), "memory.max"),
        };

        let dir = TempDir::new("cgroup");
        let path = Path::new(&parent).join(dir.path().file_name().expect("a name"));
        fs::create_dir(&path).expect("a memory limit needs root");
        let cgroup = Self { limit_file: path.join(limit), path, _dir: dir };
        cgroup.set_limit(limit_bytes);
        cgroup
    }

    /// Changes the limit, as resizing a container does.
    ///
    /// # Panics
    /// If the kernel rejects the limit.
    pub fn set_limit(&self, limit_bytes: u64) {
        fs::write(&self.limit_file, limit_bytes.to_string()).expect("the controller is enabled");
    }

    /// Returns the line with which a shell script enters the cgroup.
    pub fn enter_command(&self) -> String {
        format!("echo $$ > '{}/cgroup.procs'\n", self.path.display())
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        fs::remove_dir(&self.path).ok();
    }
}
