//! The Linux implementation. The crate root documents each function.

use std::fs::{self, File};
use std::io;
use std::ops::RangeInclusive;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};

use nix::fcntl::{FcntlArg, PosixFadviseAdvice, fcntl, posix_fadvise};
use nix::libc;
use rustix::fs::{AtFlags, CWD, Dev, Mode, OFlags, StatxAttributes, StatxFlags, makedev, statx};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use rustix::process::Rlimit;

pub(crate) const UNWIND_UNSAFE_LIBRARIES: &[&str] = &["libc", "libgcc", "pthread", "vdso"];

pub(crate) const FIRST_LOGIN_UID: u32 = 1000;

pub(crate) const HANDLE_ACCESS: OFlags = OFlags::PATH;

/// The real-time signals that Go ignores. Signal 34 terminates Go programs, and the lower ones
/// belong to the C library.
const IGNORED_REAL_TIME: RangeInclusive<i32> = 35..=64;

/// etcd locks its database with `flock`, and its WAL segments with open file description (OFD)
/// locks. On a local file system the two kinds do not conflict, so this takes both.
pub(crate) fn try_lock(file: &File) -> io::Result<()> {
    file.try_lock()?;
    match lock_description(file) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
        other => return other,
    }

    // On SMB they are one kind, so the conflict may be with the first lock. One is enough there.
    file.unlock()?;
    lock_description(file)?;
    file.try_lock().ok();
    Ok(())
}

pub(crate) fn unlock(file: &File) {
    fcntl(file, FcntlArg::F_OFD_SETLK(&whole_file(libc::F_UNLCK))).ok();
    file.unlock().ok();
}

fn whole_file(kind: libc::c_int) -> libc::flock {
    libc::flock {
        l_type: kind as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    }
}

/// Takes an OFD write lock on the whole file.
fn lock_description(file: &File) -> io::Result<()> {
    match fcntl(file, FcntlArg::F_OFD_SETLK(&whole_file(libc::F_WRLCK))) {
        // EINVAL means that the kernel has no OFD locks, in which case etcd uses `flock`.
        Ok(_) | Err(nix::Error::EINVAL) => Ok(()),
        Err(nix::Error::EAGAIN | nix::Error::EACCES) => Err(io::ErrorKind::WouldBlock.into()),
        Err(errno) => Err(errno.into()),
    }
}

pub(crate) fn release_pages(file: &File, offset: u64, len: u64) {
    if let (Ok(offset), Ok(len)) = (offset.try_into(), len.try_into()) {
        posix_fadvise(file, offset, len, PosixFadviseAdvice::POSIX_FADV_DONTNEED).ok();
    }
}

pub(crate) fn flush_volume(dir: &Path) {
    if let Ok(dir) = File::open(dir) {
        rustix::fs::syncfs(dir).ok();
    }
}

pub(crate) fn unnamed_file(base: BorrowedFd<'_>, dir: &Path) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(base, dir, flags, Mode::RUSR | Mode::WUSR)?.into())
}

/// Fails with `NOSYS` if the kernel or a seccomp filter does not offer `statx`.
pub(crate) fn file_identity(base: BorrowedFd<'_>, path: &Path) -> Result<(Dev, u64), Errno> {
    // Asking for the link count makes NFS revalidate the file, as `stat` does.
    let fields = StatxFlags::INO | StatxFlags::NLINK;
    let found = statx(base, path, AtFlags::EMPTY_PATH | AtFlags::NO_AUTOMOUNT, fields)?;
    Ok((makedev(found.stx_dev_major, found.stx_dev_minor), found.stx_ino))
}

/// Detects a bind mount too, which may be on the same device as its parent.
pub(crate) fn is_mount_root(dir: &Path) -> bool {
    let found = statx(CWD, dir, AtFlags::empty(), StatxFlags::empty());
    found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

pub(crate) fn tcp_socket(family: AddressFamily) -> Result<OwnedFd, Errno> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    rustix::net::socket_with(family, SocketType::STREAM, flags, None)
}

pub(crate) fn abstract_socket_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

pub(crate) fn host_name() -> String {
    fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

pub(crate) fn file_limit_max(limit: &Rlimit) -> Option<u64> {
    limit.maximum
}

/// Linux deviates from POSIX here: the nice value belongs to the thread.
pub(crate) fn set_thread_nice(nice: i32) {
    rustix::process::setpriority_process(None, nice).ok();
}

pub(crate) fn extra_ignored_signals() -> Vec<i32> {
    [libc::SIGPWR].into_iter().chain(IGNORED_REAL_TIME).collect()
}

pub(crate) fn own_executable() -> io::Result<PathBuf> {
    Ok("/proc/self/exe".into())
}

/// Linux names a process after the path that it executed, which is `exe` for [`own_executable`].
pub(crate) fn restore_process_name() {
    const NAME: &str = "/proc/self/comm";
    if fs::read(NAME).is_ok_and(|name| name == b"exe\n") {
        let program = std::env::args_os().next().unwrap_or_default();
        let name = Path::new(&program).file_name().unwrap_or_default();
        fs::write(NAME, name.as_encoded_bytes()).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_conflicts_with_flock_and_ofd_locks() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let open = || File::options().write(true).open(file.path()).unwrap();
        let flock = |file: &File| file.try_lock().map_err(io::Error::from);
        for take in [flock, lock_description] {
            let (ours, other) = (open(), open());
            try_lock(&ours).unwrap();
            assert_eq!(take(&other).unwrap_err().kind(), io::ErrorKind::WouldBlock);
            drop(ours);
            take(&other).unwrap();
            assert_eq!(try_lock(&open()).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        }
    }
}
