//! The system calls that differ between Linux and macOS. Production runs on Linux; macOS is
//! supported for development.
//!
//! Invariant: no other shipped code is conditional on the operating system. The process metrics
//! and the thread and memory profiles read `/proc` themselves, and omit what is missing.
//!
//! # Durability
//!
//! On macOS, `fsync` leaves the data in the drive's cache, and only `fcntl(F_FULLFSYNC)` flushes
//! it. [`File::sync_all`] and [`File::sync_data`] both make that call, for files and directories,
//! so this crate has no sync function. Never call `fsync` or `fdatasync` through another library.
//! On a file system without `F_FULLFSYNC`, a sync fails instead of giving a weaker guarantee.
//!
//! Where to look:
//! - `cgroup` reads a container's memory limit.

mod cgroup;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("quoin supports only Linux and macOS");

use std::fs::{self, File};
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dev, Mode, OFlags};
use rustix::io::Errno;
use rustix::net::AddressFamily;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub use self::cgroup::{memory_limit, memory_used};

#[cfg(target_os = "linux")]
use linux as system;
#[cfg(target_os = "macos")]
use macos as system;

/// Parts of the names of the system libraries that may hold a lock that the stack unwinder needs.
pub const UNWIND_UNSAFE_LIBRARIES: &[&str] = system::UNWIND_UNSAFE_LIBRARIES;

/// The lowest ID of a login user. The IDs below it are system accounts.
pub const FIRST_LOGIN_UID: u32 = system::FIRST_LOGIN_UID;

/// Takes every kind of exclusive lock that etcd uses on this system, until `file` is closed. The
/// file must be open for writing.
///
/// The locks belong to the open file, not to the process, so they also exclude a second opener in
/// this process.
///
/// # Errors
/// Fails with [`io::ErrorKind::WouldBlock`] if another opener holds one of the locks.
pub fn try_lock(file: &File) -> io::Result<()> {
    system::try_lock(file)
}

/// Releases the locks on `file`. Closing it is not enough while another thread starts a child
/// process, because the child shares the open file until it executes its program.
pub fn unlock(file: &File) {
    system::unlock(file);
}

/// Starts writing the dirty pages in a range of `file`, and evicts the clean ones from the page
/// cache. This is a hint that makes nothing durable, and macOS ignores it.
pub fn release_pages(file: &File, offset: u64, len: u64) {
    system::release_pages(file, offset, len);
}

/// Writes the dirty pages of all files on the volume of `dir`, and waits for them. This is a hint
/// that reports no errors, and macOS ignores it.
pub fn flush_volume(dir: &Path) {
    system::flush_volume(dir);
}

/// Opens the directory `dir` below `base`, only to resolve other paths from it.
///
/// # Errors
/// Fails if `dir` is not a directory. On macOS, also fails if the process may not list it.
pub fn directory_handle(base: BorrowedFd<'_>, dir: &Path) -> io::Result<OwnedFd> {
    let flags = system::HANDLE_ACCESS | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(base, dir, flags, Mode::empty())?)
}

/// Returns the device and the inode number of the file `path` below `base`, or of `base` itself if
/// `path` is empty.
///
/// This avoids reading the file's times. After such a read, Linux 6.13 and later update them with
/// the next write, which can cost the following sync another write to the device.
///
/// # Errors
/// Fails as `stat` does.
pub fn file_identity(base: BorrowedFd<'_>, path: &Path) -> Result<(Dev, u64), Errno> {
    match system::file_identity(base, path) {
        Err(Errno::NOSYS) => {}
        found => return found,
    }

    let status = if path.as_os_str().is_empty() {
        rustix::fs::fstat(base)?
    } else {
        rustix::fs::statat(base, path, AtFlags::empty())?
    };
    Ok((status.st_dev, status.st_ino))
}

/// Creates a file without a name on the volume of `dir` below `base`. Closing it frees its space.
///
/// # Errors
/// Fails on macOS, and on file systems without such files, such as NFS and SMB.
pub fn unnamed_file(base: BorrowedFd<'_>, dir: &Path) -> io::Result<File> {
    system::unnamed_file(base, dir)
}

/// Returns whether `dir` is a mount point, which cannot be renamed.
pub fn is_mount_point(dir: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    system::is_mount_root(dir) || device(dir) != device(&dir.join(".."))
}

/// Creates a nonblocking TCP socket that child processes do not inherit.
///
/// # Errors
/// Fails if the system does not support `family`, or if file descriptors are exhausted.
pub fn tcp_socket(family: AddressFamily) -> Result<OwnedFd, Errno> {
    system::tcp_socket(family)
}

/// Returns the address of a Unix socket in the abstract namespace.
///
/// # Errors
/// Fails if the name is too long, and on macOS, which has no such namespace.
pub fn abstract_socket_address(name: &[u8]) -> io::Result<SocketAddr> {
    system::abstract_socket_address(name)
}

/// Returns true if the system keeps its DNS settings outside `/etc/resolv.conf`, as macOS does.
#[must_use]
pub fn has_own_resolver() -> bool {
    cfg!(target_os = "macos")
}

/// Returns the name of this machine, or an empty string if it is unknown.
pub fn host_name() -> String {
    system::host_name()
}

/// Raises the soft limit of open files as far as the system allows. Best effort.
pub fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: system::file_limit_max(&limit), maximum: limit.maximum };
    setrlimit(Resource::Nofile, raised).ok();
}

/// Sets the soft limit of core files to 0. Best effort.
pub fn forbid_core_files() {
    let limit = getrlimit(Resource::Core);
    setrlimit(Resource::Core, Rlimit { current: Some(0), ..limit }).ok();
}

/// Sets the nice value of the calling thread only. Best effort.
///
/// Does nothing on macOS, where a nice value applies to the whole process.
pub fn set_thread_nice(nice: i32) {
    system::set_thread_nice(nice);
}

/// Returns the signals outside POSIX's standard set that a Go program ignores, but whose default
/// action terminates a process.
pub fn extra_ignored_signals() -> Vec<i32> {
    system::extra_ignored_signals()
}

/// Returns a path that executes this program again. The new process should call
/// [`restore_process_name`].
///
/// On Linux, the path names the running binary even after an upgrade has replaced its file. On
/// macOS, it names the file that is installed now.
///
/// # Errors
/// Fails if the system cannot report the path.
pub fn own_executable() -> io::Result<PathBuf> {
    system::own_executable()
}

/// Restores the name that `pgrep` and monitors look for, if executing [`own_executable`] changed
/// it.
pub fn restore_process_name() {
    system::restore_process_name();
}

#[cfg(test)]
mod tests;
