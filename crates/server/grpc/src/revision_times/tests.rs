//! Simulates a member that lags, loses its leader and crashes, and checks its bounds against the
//! true commit times.

use std::path::Path;
use std::sync::Arc;

use quoin_vfs::{CrashMode, FileSystem as _, MemFs, OpenMode};

use super::*;

const START_MS: u64 = 1_800_000_000_000;
const DIR: &str = "/store";

fn disk() -> MemFs {
    let fs = MemFs::new();
    fs.create_dir_all(Path::new(DIR)).expect("the disk works");
    fs.sync_dir(Path::new("/")).expect("the disk works");
    fs
}

fn file_on(fs: &MemFs) -> TimesFile {
    TimesFile::new(Arc::new(fs.clone()), Path::new(DIR), 7, 9)
}

/// With `confirms_stale_reads`, a planted bug, the member takes its own state for a linearizable
/// read.
fn simulate(seed: u64, confirms_stale_reads: bool) -> Result<(), String> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let (mut fs, mut now_ms) = (disk(), START_MS);
    let (mut file, mut timeline) = (file_on(&fs), RevisionTimeline::default());
    // The commit time of revision `index + 1`.
    let mut commits = vec![now_ms];
    let mut applied = 1;
    for _ in 0..1000 {
        now_ms += if rng.u32(..200) == 0 { rng.u64(..100_000_000) } else { rng.u64(1..100) };
        let committed = commits.len() as i64;
        match rng.u32(..100) {
            0..30 => commits.push(now_ms),
            30..50 => applied = rng.i64(applied..=committed),
            50..70 => timeline.observe(applied, now_ms),
            70..80 => {
                applied = if confirms_stale_reads { applied } else { committed };
                timeline.confirm(now_ms, applied, now_ms);
            }
            80..96 => {
                if timeline.take_update().is_some_and(|update| file.save(&update).is_err()) {
                    timeline.forget_saved();
                }
            }
            96 => fs.stop_after(rng.u64(..6)),
            97 => {
                fs = fs.crash(CrashMode::Subset { seed: rng.u64(..) });
                file = file_on(&fs);
                timeline = file.load().map_err(|error| error.to_string())?;
                applied = rng.i64(1..=applied);
            }
            _ => check(&timeline, &commits, rng.u64(START_MS..=now_ms))?,
        }
    }
    commits.iter().try_for_each(|at_ms| check(&timeline, &commits, at_ms + 50))
}

fn check(timeline: &RevisionTimeline, commits: &[u64], at_ms: u64) -> Result<(), String> {
    let (revision, complete_ms) = timeline.revision_at(at_ms);
    let (included, later) = commits.split_at(revision as usize);
    if included.last().is_some_and(|ms| *ms > at_ms)
        || later.first().is_some_and(|ms| *ms < complete_ms)
    {
        return Err(format!("revision {revision} at {at_ms}, complete until {complete_ms}"));
    }
    let mark = timeline.mark_of(revision + 1);
    match later.first() {
        Some(ms) if mark.latest_ms > 0 && !(mark.earliest_ms..=mark.latest_ms).contains(ms) => {
            Err(format!("{mark:?} does not contain {ms}"))
        }
        _ => Ok(()),
    }
}

#[test]
fn bounds_hold_under_lag_and_crashes() {
    for seed in 0..100 {
        assert_eq!(simulate(seed, false), Ok(()), "seed {seed}");
    }
}

#[test]
fn checker_finds_a_stale_confirmation() {
    assert!((0..10).any(|seed| simulate(seed, true).is_err()));
}

/// Returns a timeline in which revision `n` is confirmed at second `n`.
fn one_per_second(revisions: i64) -> RevisionTimeline {
    let mut timeline = RevisionTimeline::default();
    for revision in 1..=revisions {
        let now_ms = START_MS + revision as u64 * 1000;
        timeline.confirm(now_ms, revision, now_ms);
    }
    timeline
}

#[test]
fn thinning_keeps_a_thousandth_of_the_age() {
    let timeline = one_per_second(20_000);
    assert!(timeline.marks().len() < 6000, "{}", timeline.marks().len());
    for second in (2..20_000).step_by(7) {
        let at_ms = START_MS + second * 1000 + 500;
        let (revision, complete_ms) = timeline.revision_at(at_ms);
        assert!(revision as u64 <= second);
        assert!(at_ms - complete_ms <= 20_000 - second + 1000, "second {second}");
    }
    assert_eq!(timeline.revision_at(START_MS), (0, 0));
}

#[test]
fn rolled_back_revisions_lose_their_times() {
    let fs = disk();
    let update = one_per_second(10).take_update().unwrap();
    file_on(&fs).save(&update).unwrap();
    let mut timeline = file_on(&fs).load().unwrap();
    // The revision is low while the member replays its log.
    timeline.observe(2, START_MS + 20_000);
    assert_eq!(timeline.revision_at(START_MS + 9500), (9, START_MS + 9000));
    timeline.confirm(START_MS + 21_000, 4, START_MS + 21_000);
    timeline.observe(5, START_MS + 22_000);
    assert_eq!(timeline.revision_at(START_MS + 9500).0, 4);
    assert_eq!(timeline.mark_of(5).earliest_ms, START_MS + 21_000);
}

#[test]
fn clock_that_is_set_back_makes_later_times_unknown() {
    let mut timeline = one_per_second(10);
    timeline.observe(10, 5000);
    assert_eq!(timeline.marks().len(), 10, "an unset clock is ignored");
    timeline.observe(10, START_MS + 6500);
    assert_eq!(timeline.revision_at(START_MS + 6400), (6, 0));
    let expected = RevisionMark { revision: 10, earliest_ms: 0, latest_ms: START_MS + 6500 };
    assert_eq!(timeline.mark_of(8), expected);
}

#[test]
fn version_1_is_read_up_to_the_first_corrupt_record() {
    let fs = disk();
    file_on(&fs).save(&one_per_second(3).take_update().unwrap()).unwrap();
    let file = fs.open(&Path::new(DIR).join("times"), OpenMode::ReadWrite).unwrap();
    let mut bytes = [0; 52];
    file.read_exact_at(&mut bytes, 0).unwrap();
    assert_eq!(bytes[..24], *b"quointm\x01\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0");
    assert_eq!(bytes[28..], *[1, 0, START_MS + 1000].map(u64::to_le_bytes).as_flattened());
    assert_eq!(file_on(&fs).load().unwrap().confirmed_ms(), START_MS + 3000);

    let other_member = TimesFile::new(Arc::new(fs.clone()), Path::new(DIR), 7, 10);
    assert_eq!(other_member.load().unwrap().marks(), []);
    file.write_at(b"x", 2 * 28 + 12).unwrap();
    assert_eq!(file_on(&fs).load().unwrap().marks().len(), 1);
}
