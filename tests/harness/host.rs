//! The machine around one member: its volume, its user and its memory limit.
//!
//! All methods panic if a command fails or a file cannot be written.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cgroup::MemoryCgroup;
use crate::install::succeed;
use crate::temp_dir::TempDir;

/// The system account that runs a member.
const SERVICE_USER: &str = "998";
const MEMORY_LIMIT_BYTES: u64 = 128 << 20;

/// A machine, whose files are removed on drop.
#[derive(Debug)]
pub struct Host {
    is_mounted: bool,
    runs_as_root: bool,
    group: Option<usize>,
    cgroup: Option<MemoryCgroup>,
    dir: TempDir,
}

impl Host {
    /// Creates a host with an empty volume. Its service runs as `nobody` unless `runs_as_root`.
    pub fn new(runs_as_root: bool) -> Self {
        let dir = TempDir::new("host");
        let host = Self { is_mounted: false, runs_as_root, group: None, cgroup: None, dir };
        fs::create_dir(host.volume()).expect("a new directory");
        host.hand_over();
        host
    }

    /// Makes the volume an ext4 file system of 10 GiB, which reserves a share for root.
    pub fn mount_ext4(&mut self, reserved_percent: u32) {
        self.shell("truncate -s 10G ../image");
        self.shell(&format!("mkfs.ext4 -q -m {reserved_percent} -E lazy_journal_init=1 ../image"));
        self.shell("mount -o loop,noinit_itable ../image .");
        self.is_mounted = true;
        self.hand_over();
    }

    /// Returns the path of a file that is not on the volume.
    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Returns the member's data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.volume().join("data")
    }

    fn volume(&self) -> PathBuf {
        self.file("volume")
    }

    /// Runs a command line at the root of the volume, where the data directory is `data`.
    pub fn shell(&self, line: &str) {
        succeed(Command::new("sh").args(["-c", line]).current_dir(self.volume()));
    }

    /// Copies `source` to the host's file `name`, which any user can read.
    pub fn install(&self, source: &str, name: &str) {
        succeed(Command::new("install").args(["-m", "644", source]).arg(self.file(name)));
    }

    /// Gives the volume and its files to the member's user.
    pub fn hand_over(&self) {
        if !self.runs_as_root {
            // A running member may delete a file before `chown` reaches it.
            self.shell(&format!("chown -fR {SERVICE_USER}:{SERVICE_USER} . || true"));
        }
    }

    /// Extends another program's file by all the space that `df` shows as available.
    pub fn fill(&self) {
        assert!(self.is_mounted, "only the host's own file system may be filled");
        let space = rustix::fs::statvfs(self.volume()).expect("the volume is mounted");
        let free = space.f_bavail * space.f_frsize;
        let taken = fs::metadata(self.volume().join("neighbor")).map_or(0, |file| file.len());
        if free > 0 {
            // This fails for the last blocks if the member takes one meanwhile.
            self.shell(&format!("fallocate -o {taken} -l {free} neighbor || true"));
        }
    }

    /// Creates the cgroup that the next [`Self::service`] runs in.
    pub fn limit_memory(&mut self) {
        self.cgroup = Some(MemoryCgroup::new(MEMORY_LIMIT_BYTES));
    }

    /// Gives the next [`Self::service`] a group ID, by which a firewall can tell its packets.
    pub fn set_group(&mut self, group: usize) {
        self.group = Some(group);
    }

    /// Writes a script that runs `program` as this host's service does, and returns its path.
    pub fn service(&self, program: &Path) -> PathBuf {
        let mut script = "#!/bin/sh -e\n".to_owned();
        if let Some(cgroup) = &self.cgroup {
            script += &cgroup.enter_command();
        }
        script += "exec ";
        if let Some(group) = self.group {
            script += &format!("setpriv --regid={group} --clear-groups ");
        }
        if !self.runs_as_root {
            script +=
                &format!("setpriv --reuid={SERVICE_USER} --regid={SERVICE_USER} --clear-groups ");
        }
        script += &format!("'{}' \"$@\"\n", program.display());

        let path = self.file("service");
        fs::write(&path, script).expect("the directory is writable");
        fs::set_permissions(&path, Permissions::from_mode(0o755)).expect("our file");
        path
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if self.is_mounted {
            Command::new("umount").arg("--lazy").arg(self.volume()).status().ok();
        }
    }
}
