//! A disk for one member, whose syncs can be delayed and whose writes can be stalled. Needs root.
//!
//! The disk is ext4 on a loop device. A stall freezes it, and `strace` adds the delays. The member
//! has both even when it is healthy, so that their overhead is the same in every case.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::Error;
use crate::compare::BenchDir;

/// The image is sparse.
const IMAGE_BYTES: u64 = 8 << 30;
const SYNCS: &str = "fsync,fdatasync";

/// A mounted file system, which is unmounted on drop.
#[derive(Debug)]
pub(super) struct SlowDevice {
    root: PathBuf,
    /// Holds the image and the mount point.
    _directory: BenchDir,
}

impl SlowDevice {
    /// Mounts an empty file system whose image is under `parent`.
    pub(super) fn mount(parent: &Path) -> Result<Self, Error> {
        let directory = BenchDir::create(parent)?;
        let image = directory.path.join("image");
        let root = directory.path.join("root");
        let failed = |cause| Error::io(directory.path.display().to_string(), cause);
        File::create(&image).and_then(|file| file.set_len(IMAGE_BYTES)).map_err(failed)?;
        std::fs::create_dir(&root).map_err(failed)?;

        // A journal multiplies the cost of a sync, and lazy initialization writes during the run.
        let format = ["-q", "-O", "^has_journal", "-E", "lazy_itable_init=0"];
        succeed(Command::new("mkfs.ext4").args(format).arg(&image))?;
        succeed(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&root))?;
        Ok(Self { root, _directory: directory })
    }

    /// Returns a command that runs `member` with its data on this disk, and `delay` per sync.
    pub(super) fn host(&self, member: &Command, delay: Duration) -> Command {
        // With `-D`, the member itself is our child, and strace exits when it is killed.
        let mut command = Command::new("strace");
        command.args(["-D", "-f", "--seccomp-bpf", "-qq", "-o", "/dev/null"]);

        // Despite the filter, strace stops a thread at every system call until its first traced
        // one. Most threads never sync, but those of Go and Rust start with a `sigaltstack`.
        command.arg(format!("--trace={SYNCS},sigaltstack"));
        if !delay.is_zero() {
            command.arg(format!("--inject={SYNCS}:delay_enter={}", delay.as_micros()));
        }

        // The later flag overrides the member's own.
        command.arg(member.get_program()).args(member.get_args());
        command.arg("--data-dir").arg(self.root.join("data"));
        command
    }

    /// Blocks all writes for `duration`, and returns when they continue.
    pub(super) fn stall(&self, duration: Duration) -> Result<(), Error> {
        // A separate process group thaws the disk even if the benchmark is interrupted.
        let script = r#"fsfreeze --freeze "$0" && { sleep "$1"; fsfreeze --unfreeze "$0"; }"#;
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(&self.root).arg(duration.as_secs_f64().to_string());
        succeed(command.process_group(0))
    }
}

impl Drop for SlowDevice {
    fn drop(&mut self) {
        if let Err(error) = succeed(Command::new("umount").arg(&self.root)) {
            eprintln!("{error}");
        }
    }
}

fn succeed(command: &mut Command) -> Result<(), Error> {
    let output = command.output().and_then(|output| {
        let message = String::from_utf8_lossy(&output.stderr);
        if output.status.success() { Ok(()) } else { Err(std::io::Error::other(message.trim())) }
    });
    output.map_err(|cause| Error::io(format!("{command:?}"), cause))
}
