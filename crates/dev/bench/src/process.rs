//! Reads process and machine CPU time, memory use and disk writes from the kernel.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use crate::Error;

/// `/proc/stat` reports CPU time in 10 ms ticks on all supported architectures.
const TICK_US: u64 = 10_000;

/// Returns the total user and system CPU time of the processes, including their exited threads.
pub fn cpu_us(pids: &[u32]) -> Result<u64, Error> {
    let mut total = Duration::ZERO;
    for pid in pids {
        let failed = |cause| Error::io(format!("CPU clock of process {pid}"), cause);
        total += cpu_clock(*pid).map_err(failed)?;
    }
    Ok(total.as_micros() as u64)
}

/// Reads a process's CPU clock. The ticks of `/proc/<pid>/stat` are too coarse for an idle server.
#[cfg(target_os = "linux")]
fn cpu_clock(pid: u32) -> io::Result<Duration> {
    let pid = nix::unistd::Pid::from_raw(i32::try_from(pid).map_err(io::Error::other)?);
    Ok(nix::time::clock_getcpuclockid(pid)?.now()?.into())
}

#[cfg(not(target_os = "linux"))]
fn cpu_clock(_pid: u32) -> io::Result<Duration> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Returns the bytes written to the block device that holds `path`, or `None` if there is none. The
/// counter of a process is not used, because it charges a whole large folio for a small write.
pub fn device_bytes(path: &Path) -> Option<u64> {
    const SECTORS_WRITTEN: usize = 6;
    let device = path.metadata().ok()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let stat = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    Some(stat.split_ascii_whitespace().nth(SECTORS_WRITTEN)?.parse::<u64>().ok()? * 512)
}

/// Returns the resident anonymous (not file-backed) memory of a process, in bytes.
pub fn anonymous_bytes(pid: u32) -> Result<u64, Error> {
    let path = format!("/proc/{pid}/statm");
    let statm = std::fs::read_to_string(&path).map_err(|cause| Error::io(&path, cause))?;
    let malformed = || Error::io(&path, io::ErrorKind::InvalidData.into());
    let pages = anonymous_pages(&statm).ok_or_else(malformed)?;
    Ok(pages * rustix::param::page_size() as u64)
}

/// Parses `/proc/<pid>/statm`: resident pages (field 2) minus file-backed pages (field 3).
fn anonymous_pages(statm: &str) -> Option<u64> {
    let mut fields = statm.split_ascii_whitespace().skip(1);
    let resident: u64 = fields.next()?.parse().ok()?;
    resident.checked_sub(fields.next()?.parse().ok()?)
}

/// The machine's CPU time since boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MachineTime {
    /// Non-idle time, summed over all CPUs.
    pub busy_us: u64,
    /// Busy plus idle time, summed over all CPUs.
    pub total_us: u64,
}

/// Returns the machine's CPU time since boot.
pub fn machine_time() -> Result<MachineTime, Error> {
    let path = "/proc/stat";
    let stat = std::fs::read_to_string(path).map_err(|cause| Error::io(path, cause))?;
    let malformed = || Error::io(path, io::ErrorKind::InvalidData.into());
    parse_machine(&stat).ok_or_else(malformed)
}

/// Parses the first line of `/proc/stat`: user, nice, system, idle, iowait, irq, softirq and steal.
/// The two guest fields are skipped because user and nice include them.
fn parse_machine(stat: &str) -> Option<MachineTime> {
    let fields = stat.lines().next()?.strip_prefix("cpu ")?.split_ascii_whitespace();
    let ticks: Option<Vec<u64>> = fields.take(8).map(|field| field.parse().ok()).collect();
    let ticks = ticks?;
    let total: u64 = ticks.iter().sum();
    let idle = ticks.get(3)? + ticks.get(4)?;
    Some(MachineTime { busy_us: (total - idle) * TICK_US, total_us: total * TICK_US })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_memory_excludes_file_pages() {
        assert_eq!(anonymous_pages("900 500 120 1 0 300 0"), Some(380));
        assert_eq!(anonymous_pages("900 1 2"), None);
        assert!(anonymous_bytes(std::process::id()).unwrap() > 0);
    }

    #[test]
    fn idle_and_iowait_are_not_busy_time() {
        let stat = "cpu  10 1 20 300 5 2 3 4 0 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n";
        let expected = MachineTime { busy_us: 40 * TICK_US, total_us: 345 * TICK_US };
        assert_eq!(parse_machine(stat), Some(expected));
        assert_eq!(parse_machine("cpu  1 2 x 4 5"), None);
        assert_eq!(parse_machine("intr 1"), None);
        assert!(machine_time().unwrap().total_us > 0);
    }

    #[test]
    fn cpu_time_of_own_process_is_readable() {
        let own = std::process::id();
        let before = cpu_us(&[own]).unwrap();
        assert!(cpu_us(&[own, own]).unwrap() >= 2 * before);
        assert!(cpu_us(&[u32::MAX]).is_err());
    }
}
