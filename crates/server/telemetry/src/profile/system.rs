//! Thread and memory profiles from `/proc`. They have no stacks, so each sample is one frame with a
//! descriptive name.

use std::collections::BTreeMap;
use std::fs;

use crate::profile::format::{Profile, ProfileBuilder, SourceLine};

const THREADS: &str = "/proc/self/task";
const STATUS: &str = "/proc/self/status";
/// The resident memory fields of `/proc/self/status`, with their labels in the profile.
const MEMORY: [(&str, &str); 3] =
    [("RssAnon", "[anonymous memory]"), ("RssFile", "[files]"), ("RssShmem", "[shared memory]")];

/// Returns a profile that counts threads by name.
pub(crate) fn threads(kind: &str) -> Profile {
    let mut threads: BTreeMap<String, i64> = BTreeMap::new();
    for task in fs::read_dir(THREADS).into_iter().flatten().flatten() {
        // Skip threads that have exited in the meantime.
        if let Ok(name) = fs::read_to_string(task.path().join("comm")) {
            *threads.entry(name.trim_end().to_owned()).or_default() += 1;
        }
    }
    let mut profile = ProfileBuilder::new(&[(kind, "count")]);
    for (name, count) in threads {
        profile.add(vec![vec![named(name)]], vec![count], None);
    }
    profile.finish()
}

/// Returns a profile of resident memory. Past allocations are not tracked.
pub(crate) fn memory() -> Profile {
    let kinds = [
        ("alloc_objects", "count"),
        ("alloc_space", "bytes"),
        ("inuse_objects", "count"),
        ("inuse_space", "bytes"),
    ];
    let mut profile = ProfileBuilder::new(&kinds);
    let status = fs::read_to_string(STATUS).unwrap_or_default();
    for (name, shown) in MEMORY {
        let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let kilobytes = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<i64>().ok());
        if let Some(bytes) = kilobytes.and_then(|kilobytes| kilobytes.checked_mul(1024)) {
            profile.add(vec![vec![named(shown.to_owned())]], vec![1, bytes, 1, bytes], None);
        }
    }
    profile.finish()
}

fn named(function: String) -> SourceLine {
    SourceLine { function, ..SourceLine::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_threads_and_memory() {
        let thread = std::thread::Builder::new().name("a-name".to_owned());
        let text = thread.spawn(|| threads("goroutine").text("goroutine")).unwrap().join().unwrap();
        assert!(text.contains("1 @ a-name\n"), "{text}");
        let text = memory().text("heap");
        assert!(text.contains("[anonymous memory]"), "{text}");
    }
}
