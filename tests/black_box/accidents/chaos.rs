//! Injects faults into a three-member cluster while clients write, read, watch and renew leases.
//!
//! The faults are kills, pauses, packet loss, one-way and two-way partitions, full disks and file
//! corruption. The test checks that no acknowledged write is lost, no read is stale or wrong, no
//! watcher misses an event, no lease expires early or never, and every member recovers.
//!
//! It injects 14 faults by default and 108 with `SLOW_TESTS=1`; `CHAOS_CYCLES` overrides the
//! number. `combinations` runs the same workloads on other layouts.

mod combinations;
mod procedures;
mod rewrites;
mod round;

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quoin_tests::checker::check;
use quoin_tests::deployment::{ClusterLayout, Deployment, DeploymentFault};
use quoin_tests::load::{Load, read_everywhere, runtime};
use quoin_tests::member_files::files_under;
use quoin_tests::rng::Rng;
use quoin_tests::server::Server;
use quoin_tests::tenants::Tenants;
use quoin_tests::witness::Witnesses;
use quoin_tests::{links, programs, wait};
use rustix::process::{Resource, Rlimit, getrlimit, prlimit};

const MEMBERS: usize = 3;
/// Timeout for a member to serve again, allowing for a busy machine and a rebuild after corruption.
const RETURN_TIMEOUT: Duration = Duration::from_secs(90);
/// Number of entries between checkpoints.
const SNAPSHOT_COUNT: &str = "300";
/// Interval between scrubs of all stored data.
const SCRUB_INTERVAL: &str = "2s";
/// Log messages that show a member is intact: a scrub found no corruption, or the member was
/// rebuilt.
const INTACT_MESSAGES: [&str; 2] =
    ["scrub found no corruption", "rebuilt this member from its peers"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ChaosFault {
    /// One member is killed, or occasionally two or all three.
    Killed,
    /// One byte is corrupted in one member's files.
    Corrupted,
    /// One member's file writes fail until it exits.
    Full,
    /// A fault that lasts for at least this many milliseconds, and for at most three seconds.
    Lasting(DeploymentFault, i64),
}

/// The repeating fault schedule. Every kind occurs early, and common faults dominate: 20 kills, 6
/// partitions, 6 pauses, 2 corruptions, 1 period of packet loss and 1 full disk.
const FAULT_SCHEDULE: [ChaosFault; 36] = {
    use ChaosFault::{Corrupted, Full, Killed, Lasting};
    const PAUSED: ChaosFault = Lasting(DeploymentFault::Frozen, 100);
    const SPLIT: ChaosFault = Lasting(DeploymentFault::Split, 300);
    const MUTE: ChaosFault = Lasting(DeploymentFault::Mute, 300);
    const DEAF: ChaosFault = Lasting(DeploymentFault::Deaf, 300);
    const BRIDGE: ChaosFault = Lasting(DeploymentFault::Bridge, 300);
    const LOSSY: ChaosFault = Lasting(DeploymentFault::Lossy, 1000);
    [
        Killed, SPLIT, Corrupted, PAUSED, MUTE, Killed, BRIDGE, Killed, DEAF, LOSSY, Full, Killed,
        PAUSED, Killed, Killed, SPLIT, Killed, Killed, PAUSED, Killed, Killed, Killed, Corrupted,
        Killed, Killed, PAUSED, Killed, BRIDGE, Killed, Killed, PAUSED, Killed, Killed, Killed,
        PAUSED, Killed,
    ]
};

#[test]
fn guarantees_hold_under_faults() {
    links::isolated(run_faults);
}

fn run_faults() {
    let cycles = programs::repetitions("CHAOS_CYCLES", 14, 108);
    let seed = Rng::seed_of_run("chaos");
    let mut rng = Rng::new(seed);
    let mut cluster = Deployment::prepare(ClusterLayout::plain(MEMBERS));
    cluster.set_all(&[("snapshot-count", SNAPSHOT_COUNT), ("scrub-interval", SCRUB_INTERVAL)]);
    cluster.found();
    let load = Load::start(&cluster.endpoints, &mut rng);
    let witnesses = Witnesses::start(&cluster.endpoints);
    let tenants = Tenants::start(&cluster.endpoints, &mut rng);
    let mut met: BTreeMap<ChaosFault, usize> = BTreeMap::new();
    for cycle in 0..cycles {
        let fault = FAULT_SCHEDULE[cycle % FAULT_SCHEDULE.len()];
        let victim = usize::try_from(rng.below(3)).expect("small");
        inject(&mut cluster, fault, victim, &mut rng)
            .unwrap_or_else(|text| panic!("QUOIN_SEED={seed} cycle {cycle}: {text}"));
        *met.entry(fault).or_default() += 1;
        pause(&mut rng, 0, 600);
        if (cycle + 1) % FAULT_SCHEDULE.len() == 0 {
            println!("{} of {cycles} faults", cycle + 1);
        }
    }
    let operations = load.stop();
    let leases = tenants.judge().unwrap_or_else(|text| panic!("QUOIN_SEED={seed}\n{text}"));
    // A member that detects corruption late may still be rebuilt.
    let history = wait::until_ok("all members have the same history", || {
        runtime().block_on(read_everywhere(&cluster.endpoints))
    });
    let events = witnesses.judge(&history);
    let events = events.unwrap_or_else(|text| panic!("QUOIN_SEED={seed}\n{text}"));
    match check(&operations, &history) {
        Ok(summary) => {
            println!("{met:?}, {summary:?}, {events} events, leases: {leases:?}");
            assert!(summary.answered > cycles * 20, "too few operations for a meaningful check");
        }
        Err(violations) => panic!("QUOIN_SEED={seed}\n{}", violations.join("\n")),
    }
}

fn pause(rng: &mut Rng, low: i64, high: i64) {
    let millis = u64::try_from(rng.between(low, high)).expect("not negative");
    std::thread::sleep(Duration::from_millis(millis));
}

/// Injects one fault at member `victim` and waits until the fault is over.
fn inject(
    cluster: &mut Deployment,
    fault: ChaosFault,
    victim: usize,
    rng: &mut Rng,
) -> Result<(), String> {
    match fault {
        ChaosFault::Killed => {
            let count = *rng.pick(&[1, 1, 1, 1, 1, 1, 1, 2, 2, MEMBERS]);
            let victims: Vec<usize> = (0..count).map(|step| (victim + step) % MEMBERS).collect();
            victims.iter().for_each(|victim| cluster.kill(*victim));
            pause(rng, 0, 600);
            victims.iter().for_each(|victim| cluster.spawn(*victim));
            for victim in victims {
                cluster.wait_ready(victim, RETURN_TIMEOUT)?;
            }
        }
        ChaosFault::Corrupted => {
            cluster.kill(victim);
            let file = corrupt_random_byte(&cluster.members[victim].data_dir, rng);
            cluster.spawn(victim);
            let back = cluster.wait_ready(victim, RETURN_TIMEOUT);
            let back = back.and_then(|()| wait_until_intact(cluster.server(victim)));
            back.map_err(|text| format!("{} was corrupted: {text}", file.display()))?;
        }
        ChaosFault::Full => {
            let server = cluster.server(victim);
            let limit = Rlimit { current: Some(0), ..getrlimit(Resource::Fsize) };
            prlimit(Some(server.pid()), Resource::Fsize, limit).map_err(|it| it.to_string())?;
            server.wait_exit(RETURN_TIMEOUT).ok_or("the member did not exit on a full disk")?;
            cluster.spawn(victim);
            cluster.wait_ready(victim, RETURN_TIMEOUT)?;
        }
        ChaosFault::Lasting(fault, millis_min) => {
            let active = cluster.inject(fault, victim);
            pause(rng, millis_min, 3000);
            cluster.clear(active);
        }
    }
    Ok(())
}

/// Waits until the member is free of corruption. If the next fault corrupted a second member first,
/// data could be lost for good.
fn wait_until_intact(server: &mut Server) -> Result<(), String> {
    wait::try_until_ok("the member logs a clean scrub or a rebuild", || {
        let log = server.log_text();
        let is_intact = INTACT_MESSAGES.iter().any(|text| log.contains(text));
        is_intact.then_some(()).ok_or_else(|| server.log_tail())
    })?;
    // The member may have detected the corruption only now and still be restarting.
    server.wait_ready(RETURN_TIMEOUT)
}

/// Flips one bit in a random WAL or store file of a stopped member. Returns the file's path.
fn corrupt_random_byte(data_dir: &Path, rng: &mut Rng) -> PathBuf {
    let files = ["member/store", "member/wal"].map(|dir| files_under(&data_dir.join(dir))).concat();
    let content = |path: &PathBuf| {
        let bytes = std::fs::read(path).ok()?;
        let end = bytes.iter().rposition(|byte| *byte != 0)?;
        Some((path.clone(), bytes, end))
    };
    let files: Vec<_> = files.iter().filter_map(content).collect();
    let (path, bytes, end) = rng.pick(&files);
    let at = rng.below(*end as u64 + 1);
    let byte = bytes[usize::try_from(at).expect("a file fits in memory")] ^ 0x20;
    let file = std::fs::File::options().write(true).open(path).expect("the file can be opened");
    file.write_all_at(&[byte], at).expect("a byte can be written");
    path.clone()
}
