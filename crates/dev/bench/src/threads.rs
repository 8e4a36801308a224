//! Reads the CPU time and context switches of each thread of a cluster's members.
//!
//! The kernel drops a thread's counters when it exits. Such threads appear together as [`EXITED`],
//! with the CPU time that the others leave unexplained. Their context switches are not counted.

use std::collections::BTreeMap;
use std::path::Path;

use crate::figures::Figures;
use crate::{Error, process};

const EXITED: &str = "(exited)";
/// Threads with less than this share of the CPU time are not reported.
const MIN_SHARE: f64 = 0.002;

/// The counters of all threads at one time, by member.
#[derive(Debug)]
pub(crate) struct ThreadSnapshot(Vec<MemberThreads>);

/// The work of the threads between two snapshots.
#[derive(Debug, Default)]
pub(crate) struct ThreadUsage {
    /// CPU time by thread name, on the member where it is highest. Equal names are summed.
    cpu_us: BTreeMap<String, u64>,
    /// The context switches of all members.
    pub(crate) switches: u64,
}

#[derive(Debug)]
struct MemberThreads {
    cpu_us: u64,
    threads: BTreeMap<u32, ThreadCounters>,
}

#[derive(Debug, Default)]
struct ThreadCounters {
    name: String,
    cpu_us: u64,
    switches: u64,
}

impl ThreadSnapshot {
    pub(crate) fn take(pids: &[u32]) -> Result<Self, Error> {
        let mut members = Vec::new();
        for pid in pids {
            let path = format!("/proc/{pid}/task");
            let tasks = std::fs::read_dir(&path).map_err(|cause| Error::io(path, cause))?;
            let threads = tasks.flatten().filter_map(|task| read_thread(&task.path())).collect();
            members.push(MemberThreads { cpu_us: process::cpu_us(&[*pid])?, threads });
        }
        Ok(Self(members))
    }

    /// Returns the work since an earlier snapshot of the same processes.
    pub(crate) fn since(&self, earlier: &Self) -> ThreadUsage {
        let mut usage = ThreadUsage::default();
        let unborn = ThreadCounters::default();
        for (after, before) in self.0.iter().zip(&earlier.0) {
            let mut by_name = BTreeMap::<&str, u64>::new();
            for (id, thread) in &after.threads {
                let old = before.threads.get(id).unwrap_or(&unborn);
                let cpu_us = thread.cpu_us.saturating_sub(old.cpu_us);
                *by_name.entry(&thread.name).or_default() += cpu_us;
                usage.switches += thread.switches.saturating_sub(old.switches);
            }

            let total_us = after.cpu_us.saturating_sub(before.cpu_us);
            by_name.insert(EXITED, total_us.saturating_sub(by_name.values().sum()));

            for (name, cpu_us) in by_name {
                let highest = usage.cpu_us.entry(name.to_owned()).or_default();
                *highest = cpu_us.max(*highest);
            }
        }
        usage
    }
}

impl ThreadUsage {
    /// Adds each thread's CPU time, divided by `count`, under a name that starts with `label`.
    pub(crate) fn report(&self, label: &str, count: f64, figures: &mut Figures) {
        let total_us: u64 = self.cpu_us.values().sum();
        for (name, cpu_us) in &self.cpu_us {
            if *cpu_us as f64 > MIN_SHARE * total_us as f64 {
                figures.add(&format!("{label}, thread {name}, us"), *cpu_us as f64 / count);
            }
        }
    }
}

/// Returns a thread's ID and counters, or `None` if it has exited.
fn read_thread(task: &Path) -> Option<(u32, ThreadCounters)> {
    let id = task.file_name()?.to_str()?.parse().ok()?;
    let name = std::fs::read_to_string(task.join("comm")).ok()?;
    let schedstat = std::fs::read_to_string(task.join("schedstat")).ok()?;
    Some((id, parse_thread(&name, &schedstat)?))
}

/// Parses `schedstat`: nanoseconds on a CPU, nanoseconds runnable, and the number of time slices.
fn parse_thread(name: &str, schedstat: &str) -> Option<ThreadCounters> {
    let mut fields = schedstat.split_ascii_whitespace();
    let cpu_ns: u64 = fields.next()?.parse().ok()?;
    let switches = fields.nth(1)?.parse().ok()?;
    Some(ThreadCounters { name: name.trim_end().to_owned(), cpu_us: cpu_ns / 1000, switches })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(cpu_us: u64, threads: &[(u32, &str, &str)]) -> MemberThreads {
        let threads = threads.iter().map(|it| (it.0, parse_thread(it.1, it.2).unwrap()));
        MemberThreads { cpu_us, threads: threads.collect() }
    }

    #[test]
    fn usage_covers_new_and_exited_threads_of_the_busiest_member() {
        let before = member(9, &[(1, "log\n", "5000 7 1"), (2, "pool", "4000 7 1")]);
        let threads = [(1, "log\n", "8000 7 3"), (3, "pool", "1000 7 1"), (4, "pool", "1000 7 1")];
        let follower = member(1, &[(9, "log", "1000 7 1")]);
        let after = ThreadSnapshot(vec![member(20, &threads), follower]);

        let usage = after.since(&ThreadSnapshot(vec![before, member(0, &[])]));
        assert_eq!(["log", "pool", EXITED].map(|name| usage.cpu_us[name]), [3, 2, 6]);
        assert_eq!(usage.switches, 5);
    }
}
