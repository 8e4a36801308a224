//! The behavior that both systems share. No test forks, because a child process would briefly
//! share the locked files of other tests; `tests/processes.rs` has those tests.

use std::os::fd::AsFd as _;

use rustix::fs::{CWD, OFlags, fcntl_getfl, fstat};
use rustix::io::{FdFlags, fcntl_getfd};
use rustix::process::getpriority_process;

use super::*;

#[test]
fn lock_excludes_a_second_opener_in_this_process() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let open = || File::options().write(true).open(file.path()).unwrap();
    let holder = open();
    try_lock(&holder).unwrap();
    // With POSIX record locks, closing the first rejected file would release the holder's lock.
    for _ in 0..2 {
        assert_eq!(try_lock(&open()).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }
    drop(holder);
    try_lock(&open()).unwrap();
}

#[test]
fn released_pages_keep_their_data() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let data = vec![7; 1 << 16];
    fs::write(file.path(), &data).unwrap();
    release_pages(file.as_file(), 0, 1 << 16);
    release_pages(file.as_file(), u64::MAX, u64::MAX);
    assert_eq!(fs::read(file.path()).unwrap(), data);
}

#[test]
fn mount_points_are_detected() {
    assert!(is_mount_point(Path::new("/dev")));
    assert!(!is_mount_point(tempfile::tempdir().unwrap().path()));
}

#[test]
fn tcp_socket_is_nonblocking_and_not_inherited() {
    let socket = tcp_socket(AddressFamily::INET).unwrap();
    assert!(fcntl_getfl(&socket).unwrap().contains(OFlags::NONBLOCK));
    assert!(fcntl_getfd(&socket).unwrap().contains(FdFlags::CLOEXEC));
}

#[test]
fn file_limit_is_raised() {
    const LOW: Option<u64> = Some(200);
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: LOW, maximum }).unwrap();
    raise_file_limit();
    assert!(getrlimit(Resource::Nofile).current > LOW);
}

#[test]
fn nice_value_does_not_affect_other_threads() {
    let before = getpriority_process(None).unwrap();
    std::thread::spawn(|| set_thread_nice(19)).join().unwrap();
    assert_eq!(getpriority_process(None).unwrap(), before);
}

#[test]
fn file_identity_matches_stat_by_name_and_by_handle() {
    let (file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
    let status = fstat(&file).unwrap();
    let expected = Ok((status.st_dev, status.st_ino));
    assert_eq!(file_identity(CWD, &path), expected);

    fs::remove_file(&path).unwrap();
    assert_eq!(file_identity(CWD, &path), Err(Errno::NOENT));
    assert_eq!(file_identity(file.as_fd(), Path::new("")), expected);
}
