//! Reads the memory limit of this process from its cgroup, of version 1 or 2, and its usage.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

const VERSION_1_FILES: &[&str] = &["memory.limit_in_bytes"];
/// Beyond `memory.high`, the kernel stalls the process instead of killing it.
const VERSION_2_FILES: &[&str] = &["memory.max", "memory.high"];

/// Version 1 shows the absence of a limit as a number near 2^63.
const UNLIMITED_BYTES_MIN: u64 = 1 << 62;

/// Returns the lowest memory limit of this process's cgroup and its visible ancestors, if there is
/// one.
///
/// # Errors
/// Fails if a file exists but cannot be read, as when file descriptors are exhausted.
pub fn memory_limit() -> io::Result<Option<u64>> {
    let cgroups = read_or_empty(Path::new("/proc/self/cgroup"))?;
    let mounts = read_or_empty(Path::new("/proc/self/mountinfo"))?;

    let mut limits = Vec::new();
    for path in limit_files(&cgroups, &mounts) {
        // Version 2 shows the absence of a limit as `max`.
        limits.extend(read_or_empty(&path)?.trim().parse::<u64>().ok());
    }
    Ok(limits.into_iter().filter(|bytes| *bytes < UNLIMITED_BYTES_MIN).min())
}

/// Returns the bytes of this process that the kernel cannot reclaim to stay within the limit.
#[must_use]
pub fn memory_used() -> Option<usize> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let field = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    let kilobytes: usize = field.trim().strip_suffix(" kB")?.parse().ok()?;
    kilobytes.checked_mul(1024)
}

/// Reads a file. One that is missing or hidden from this process counts as empty.
fn read_or_empty(path: &Path) -> io::Result<String> {
    let is_hidden = |error: &io::Error| {
        matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied)
    };
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if is_hidden(&error) => Ok(String::new()),
        Err(error) => Err(error),
    }
}

/// Returns the files that may hold a limit, given `/proc/self/cgroup` and `/proc/self/mountinfo`.
fn limit_files(cgroups: &str, mounts: &str) -> Vec<PathBuf> {
    mounts.lines().filter_map(|mount| files_below(mount, cgroups)).flatten().collect()
}

/// Returns the files of one `mount`, if that has the memory controller.
fn files_below(mount: &str, cgroups: &str) -> Option<Vec<PathBuf>> {
    let (location, source) = mount.split_once(" - ")?;
    let mut location = location.split(' ').skip(3);
    let (root, mount_point) = (location.next()?, location.next()?);

    let has = |list: &str, name| list.split(',').any(|item| item == name);
    let (controller, names) = match source.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => ("", VERSION_2_FILES),
        ["cgroup", _, options] if has(options, "memory") => ("memory", VERSION_1_FILES),
        _ => return None,
    };

    let entries = cgroups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (_, own) = entries.into_iter().find(|(controllers, _)| has(controllers, controller))?;
    // A container may see only its own subtree, at the mount point.
    let below = Path::new(own).strip_prefix(root).ok()?;
    let dirs = below.ancestors().map(|dir| Path::new(mount_point).join(dir));
    Some(dirs.flat_map(|dir| names.iter().map(move |name| dir.join(name))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_found_in_a_container() {
        let cgroups = "5:cpu,cpuacct:/other\n4:memory:/docker/c1\n";
        let mounts = "1 0 0:1 / / rw - overlay overlay rw\n\
            2 1 0:2 /other /cg/cpu ro master:1 - cgroup cgroup rw,cpu,cpuacct\n\
            3 1 0:3 /docker/c1 /cg/memory ro master:2 - cgroup cgroup rw,memory\n";
        assert_eq!(limit_files(cgroups, mounts), [Path::new("/cg/memory/memory.limit_in_bytes")]);
    }

    #[test]
    fn version_2_includes_the_ancestors() {
        let mounts = "2 1 0:2 / /cg rw shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";
        let found = limit_files("0::/a.slice/etcd.service\n", mounts);

        let dirs = ["/cg/a.slice/etcd.service", "/cg/a.slice", "/cg"].map(Path::new);
        let expected = dirs.map(|dir| [dir.join("memory.max"), dir.join("memory.high")]);
        assert_eq!(found, expected.concat());
    }
}
