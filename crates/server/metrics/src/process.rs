//! Process metrics, read from `/proc` at scrape time. Values that cannot be read are omitted.

use std::fs;

use super::text::{MetricKind, MetricsPage};

/// Writes the process metrics to the page.
pub fn write(page: &mut MetricsPage) {
    write_usage(page);
    write_runtime(page, &fs::read_to_string("/proc/self/status").unwrap_or_default());
    write_limits(page);
    write_descriptors(page);
    write_traffic(page);
}

fn write_limits(page: &mut MetricsPage) {
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    if let Some(limit) = limit(&limits, "Max address space") {
        let help = "Maximum virtual memory size of the process, in bytes.";
        page.gauge("process_virtual_memory_max_bytes", limit, help);
    }
    if let Some(limit) = limit(&limits, "Max open files") {
        page.gauge("process_max_fds", limit, "Maximum number of open file descriptors.");
        page.gauge("os_fd_limit", limit, "Maximum number of open file descriptors.");
    }
}

fn write_descriptors(page: &mut MetricsPage) {
    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        // Exclude the descriptor used to read this directory.
        let open = open.count().saturating_sub(1) as f64;
        page.gauge("process_open_fds", open, "Number of open file descriptors.");
        page.gauge("os_fd_used", open, "Number of open file descriptors.");
    }
}

fn write_traffic(page: &mut MetricsPage) {
    let traffic = fs::read_to_string("/proc/self/net/netstat").unwrap_or_default();
    if let Some((received, sent)) = octets(&traffic) {
        let help = "Total bytes received over IP in the network namespace of the process.";
        page.family(MetricKind::Counter, "process_network_receive_bytes_total", help)
            .sample(&[], received);

        let help = "Total bytes sent over IP in the network namespace of the process.";
        page.family(MetricKind::Counter, "process_network_transmit_bytes_total", help)
            .sample(&[], sent);
    }
}

/// Writes only the CPU time, the memory and the start time.
pub fn write_usage(page: &mut MetricsPage) {
    if let Some(stat) = fs::read_to_string("/proc/self/stat").ok().as_deref().and_then(Stat::parse)
    {
        stat.write(page);
    }
}

/// Writes memory and thread counts under the `go_*` names that existing dashboards use.
fn write_runtime(page: &mut MetricsPage, status: &str) {
    let field = |name: &str| -> Option<f64> {
        let value = status.lines().find_map(|line| line.strip_prefix(name))?;
        value.split_whitespace().next()?.parse().ok()
    };

    // `RssAnon` is in KiB. Like Go's heap statistics, it excludes memory-mapped files.
    if let Some(anonymous) = field("RssAnon:") {
        for name in [
            "go_memstats_alloc_bytes",
            "go_memstats_heap_alloc_bytes",
            "go_memstats_heap_inuse_bytes",
            "go_memstats_heap_sys_bytes",
            "go_memstats_sys_bytes",
        ] {
            page.gauge(name, anonymous * 1024.0, "Anonymous resident memory, in bytes.");
        }
    }

    if let Some(threads) = field("Threads:") {
        page.gauge("go_threads", threads, "Number of OS threads.");
        page.gauge("go_goroutines", threads, "Number of OS threads (quoin has no goroutines).");
    }

    let processors = quoin_gocompat::max_processors() as f64;
    page.gauge(
        "go_sched_gomaxprocs_threads",
        processors,
        "Number of CPUs available to the process.",
    );

    let help = "Go version, which is always none because quoin is written in Rust.";
    page.family(MetricKind::Gauge, "go_info", help).sample(&[("version", "none")], 1.0);
}

/// The exported fields of `/proc/self/stat`.
#[derive(Debug, PartialEq)]
struct Stat {
    cpu_ticks: u64,
    start_ticks: u64,
    virtual_bytes: u64,
    resident_pages: u64,
}

impl Stat {
    /// Parses the fields after the last `)`, because the program name may contain spaces and
    /// parentheses.
    fn parse(text: &str) -> Option<Self> {
        let (_, rest) = text.rsplit_once(')')?;
        let fields: Vec<&str> = rest.split_whitespace().collect();
        // `fields[0]` is field 3 in proc(5).
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        Some(Self {
            cpu_ticks: field(14)?.checked_add(field(15)?)?,
            start_ticks: field(22)?,
            virtual_bytes: field(23)?,
            resident_pages: field(24)?,
        })
    }

    fn write(&self, page: &mut MetricsPage) {
        let help = "Total user and system CPU time, in seconds.";
        let ticks_per_second = rustix::param::clock_ticks_per_second() as f64;
        let seconds = self.cpu_ticks as f64 / ticks_per_second;
        page.family(MetricKind::Counter, "process_cpu_seconds_total", help).sample(&[], seconds);
        let resident = self.resident_pages as f64 * rustix::param::page_size() as f64;
        page.gauge("process_resident_memory_bytes", resident, "Resident memory size, in bytes.");
        let help = "Virtual memory size, in bytes.";
        page.gauge("process_virtual_memory_bytes", self.virtual_bytes as f64, help);
        let system = fs::read_to_string("/proc/stat").unwrap_or_default();
        if let Some(boot) = boot_time(&system) {
            let start = boot + self.start_ticks as f64 / ticks_per_second;
            let help = "Start time of the process, in seconds since the Unix epoch.";
            page.gauge("process_start_time_seconds", start, help);
        }
    }
}

/// Parses the system boot time, in Unix seconds, from the text of `/proc/stat`.
fn boot_time(text: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

/// Parses the soft limit of `resource` from the text of `/proc/self/limits`.
fn limit(text: &str, resource: &str) -> Option<f64> {
    let line = text.lines().find_map(|line| line.strip_prefix(resource))?;
    match line.split_whitespace().next()? {
        // Go's Prometheus client reports the same value.
        "unlimited" => Some(u64::MAX as f64),
        number => number.parse().ok(),
    }
}

/// Parses the IP bytes received and sent from the netstat text, which has a line of names followed
/// by a line of values.
fn octets(text: &str) -> Option<(f64, f64)> {
    let mut lines = text.lines().filter_map(|line| line.strip_prefix("IpExt:"));
    let (names, values) = (lines.next()?, lines.next()?);
    let value = |wanted: &str| -> Option<f64> {
        let at = names.split_whitespace().position(|name| name == wanted)?;
        values.split_whitespace().nth(at)?.parse().ok()
    };
    Some((value("InOctets")?, value("OutOctets")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_parses_program_names_with_parentheses() {
        let text = "7 (a ) b) S 1 7 7 0 -1 4194304 9 0 0 0 11 5 0 0 20 0 4 0 300 4096000 77 18 1";
        let expected =
            Stat { cpu_ticks: 16, start_ticks: 300, virtual_bytes: 4_096_000, resident_pages: 77 };
        assert_eq!(Stat::parse(text), Some(expected));
        assert_eq!(Stat::parse("7 (a) S 1"), None);
        assert_eq!(Stat::parse(""), None);
    }

    #[test]
    fn memory_is_reported_in_bytes() {
        let mut page = MetricsPage::default();
        write_runtime(&mut page, "VmRSS:\t 30 kB\nRssAnon:\t      20 kB\nThreads:\t7\n");
        let page = page.finish();
        for line in ["go_memstats_alloc_bytes 20480\n", "go_threads 7\n"] {
            assert!(page.contains(line), "{page}");
        }
    }

    #[test]
    fn limits_may_be_unlimited_or_missing() {
        let text = "Limit                     Soft Limit           Hard Limit           Units\n\
                    Max open files            1024                 4096                 files\n\
                    Max address space         unlimited            unlimited            bytes\n";
        assert_eq!(limit(text, "Max open files"), Some(1024.0));
        assert_eq!(limit(text, "Max address space"), Some(18_446_744_073_709_551_615.0));
        assert_eq!(limit(text, "Max processes"), None);
    }

    #[test]
    fn traffic_is_found_by_name() {
        let text = "TcpExt: A B\nTcpExt: 1 2\nIpExt: X InOctets OutOctets\nIpExt: 1 20 30\n";
        assert_eq!(octets(text), Some((20.0, 30.0)));
        assert_eq!(octets("IpExt: X\n"), None);
    }
}
