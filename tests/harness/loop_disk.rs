//! A real file system on a loop device, whose power a test can cut.
//!
//! A cut is the file system's shutdown without a log flush. It loses the page cache and the part of
//! the journal that is not committed. Writes that have reached the device survive even without a
//! flush, and are never torn.

use std::fs::File;
use std::path::PathBuf;
use std::process::Command;

use crate::install::succeed;
use crate::links;
use crate::temp_dir::TempDir;

/// The image is sparse.
const IMAGE_BYTES: u64 = 4 << 30;

/// An empty file system, which is unmounted on drop.
#[derive(Debug)]
pub struct LoopDisk {
    dir: TempDir,
}

impl LoopDisk {
    /// Mounts a new file system of a `kind` that has the shutdown ioctl: `ext4` or `xfs`.
    ///
    /// # Panics
    /// Outside [`links::isolated`], without root, or if the tools of `kind` are missing.
    pub fn new(kind: &str) -> Self {
        assert!(links::is_isolated(), "the mount must end with the test's namespace");
        let disk = Self { dir: TempDir::new("loop-disk") };
        std::fs::create_dir(disk.path()).expect("a new directory");
        let image = File::create(disk.image()).expect("a new file");
        image.set_len(IMAGE_BYTES).expect("a sparse file");

        succeed(Command::new(format!("mkfs.{kind}")).arg("-q").arg(disk.image()));
        disk.mount();
        disk
    }

    /// Returns the root of the file system.
    pub fn path(&self) -> PathBuf {
        self.dir.join("root")
    }

    /// Discards what is not synced, and mounts the file system again. No process may be using it.
    ///
    /// # Panics
    /// If a command fails.
    pub fn cut_power(&self) {
        succeed(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(self.path()));
        succeed(Command::new("umount").arg(self.path()));
        self.mount();
    }

    fn mount(&self) {
        succeed(Command::new("mount").args(["-o", "loop"]).arg(self.image()).arg(self.path()));
    }

    fn image(&self) -> PathBuf {
        self.dir.join("image")
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        Command::new("umount").arg("--lazy").arg(self.path()).status().ok();
    }
}
