//! The macOS implementation. The crate root documents each function.

use std::fs::File;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};

use rustix::fs::{Dev, OFlags};
use rustix::io::{Errno, FdFlags, fcntl_setfd, ioctl_fionbio};
use rustix::net::{AddressFamily, SocketType, sockopt};
use rustix::process::Rlimit;

pub(crate) const UNWIND_UNSAFE_LIBRARIES: &[&str] = &["libsystem_", "libdyld", "libunwind"];

pub(crate) const FIRST_LOGIN_UID: u32 = 501;

/// macOS has no `O_PATH`.
pub(crate) const HANDLE_ACCESS: OFlags = OFlags::RDONLY;

/// The highest soft limit of open files that every version accepts, from `sys/syslimits.h`.
const OPEN_MAX: u64 = 10_240;

/// etcd uses only `flock` on macOS.
pub(crate) fn try_lock(file: &File) -> io::Result<()> {
    Ok(file.try_lock()?)
}

pub(crate) fn unlock(file: &File) {
    file.unlock().ok();
}

pub(crate) fn release_pages(_: &File, _: u64, _: u64) {}

pub(crate) fn flush_volume(_: &Path) {}

pub(crate) fn unnamed_file(_: BorrowedFd<'_>, _: &Path) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

/// macOS has no `statx`, so the caller uses `stat`.
pub(crate) fn file_identity(_: BorrowedFd<'_>, _: &Path) -> Result<(Dev, u64), Errno> {
    Err(Errno::NOSYS)
}

/// macOS has no bind mounts, so the caller's comparison of devices finds every mount point.
pub(crate) fn is_mount_root(_: &Path) -> bool {
    false
}

/// `socket` takes no flags on macOS, so they are set afterward.
pub(crate) fn tcp_socket(family: AddressFamily) -> Result<OwnedFd, Errno> {
    let socket = rustix::net::socket(family, SocketType::STREAM, None)?;
    fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    ioctl_fionbio(&socket, true)?;
    // The standard library relies on this option here, and on `MSG_NOSIGNAL` on Linux.
    sockopt::set_socket_nosigpipe(&socket, true)?;
    Ok(socket)
}

pub(crate) fn abstract_socket_address(_: &[u8]) -> io::Result<SocketAddr> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "abstract sockets exist only on Linux"))
}

pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// The hard limit is usually unlimited, which the kernel does not honor as a soft limit. A soft
/// limit that is already higher than [`OPEN_MAX`] stays.
pub(crate) fn file_limit_max(limit: &Rlimit) -> Option<u64> {
    let allowed = limit.maximum.unwrap_or(OPEN_MAX).min(OPEN_MAX);
    limit.current.map(|current| current.max(allowed))
}

pub(crate) fn set_thread_nice(_: i32) {}

/// macOS has neither SIGPWR nor real-time signals, and ignores SIGINFO by default.
pub(crate) fn extra_ignored_signals() -> Vec<i32> {
    Vec::new()
}

pub(crate) fn own_executable() -> io::Result<PathBuf> {
    std::env::current_exe()
}

/// [`own_executable`] is the original path, so the name does not change.
pub(crate) fn restore_process_name() {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_limit_is_capped_but_never_lowered() {
        let raised = |current, maximum| file_limit_max(&Rlimit { current, maximum });
        assert_eq!(raised(Some(256), None), Some(OPEN_MAX));
        assert_eq!(raised(Some(256), Some(1024)), Some(1024));
        assert_eq!(raised(Some(65_536), None), Some(65_536));
        assert_eq!(raised(None, None), None);
    }
}
