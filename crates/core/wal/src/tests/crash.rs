//! Crash tests: all synced records survive, and the log always reopens.

mod deleted;
mod killed;

use std::sync::Arc;

use fastrand::Rng;
use quoin_vfs::{CrashMode, Fault, FaultFs, FileSystem, MemFs};

use super::model::ModelMember;
use super::{METADATA, cases, dir, handle, new_fs, open, options};
use crate::{Wal, WalError};

/// Reopens the log after a crash from the member's latest snapshot, and checks it against the
/// model.
fn reopen(member: &mut ModelMember, fs: &MemFs, what: &str) -> Option<Wal> {
    if !Wal::exists(&*handle(fs), dir()).unwrap() {
        assert_eq!(member.synced, 0, "{what}: the log is gone");
        return None;
    }
    let from = member.start(fs);
    let (wal, replay) = open(fs, Some(&from)).unwrap_or_else(|error| panic!("{what}: {error}"));
    assert_eq!(replay.metadata, METADATA, "{what}");
    assert!(member.restart(&from, &replay), "{what}: found {replay:?}");
    Some(wal)
}

/// Runs `steps` random operations and a final sync, creating the log if needed. Stops at the first
/// error.
fn run(
    member: &mut ModelMember,
    fs: Arc<dyn FileSystem>,
    wal: Option<Wal>,
    steps: u64,
) -> Result<(), WalError> {
    let mut wal = match wal {
        Some(wal) => wal,
        None => Wal::create(fs, dir(), &METADATA, &options())?,
    };
    for _ in 0..steps {
        member.step(&mut wal)?;
    }
    member.sync(&mut wal)
}

#[test]
fn log_survives_a_crash_at_every_operation() {
    let script = |fs: &MemFs| {
        let mut member = ModelMember::new(4);
        let result = run(&mut member, handle(fs), None, 320);
        (member, result)
    };
    let fs = new_fs();
    let before = fs.ops();
    script(&fs).1.unwrap();
    let total = fs.ops();
    assert!(total - before > 300, "the script is long enough: {}", total - before);
    for stop in before..total {
        let fs = new_fs();
        fs.stop_after(stop);
        let (stopped, result) = script(&fs);
        result.expect_err("the injected crash occurs");
        let subset = |seed| CrashMode::Subset { seed: stop * 100 + seed };
        let modes = [CrashMode::KeepSynced, CrashMode::KeepAll].into_iter();
        let modes = modes.chain((0..cases(1)).map(subset));
        for mode in modes {
            let mut member = stopped.clone();
            let after = fs.crash(mode);
            let what = format!("stop {stop} {mode:?}");
            let wal = reopen(&mut member, &after, &what);
            // Torn records from the crash must not reappear after further appends.
            member.random = Rng::with_seed(stop);
            run(&mut member, handle(&after), wal, 6)
                .unwrap_or_else(|error| panic!("{what}: {error}"));
            reopen(&mut member, &after, &format!("{what}, second start")).expect("there is a log");
        }
    }
}

#[test]
fn log_survives_repeated_crashes() {
    for seed in 0..cases(120) {
        let mut fs = new_fs();
        let mut member = ModelMember::new(seed);
        let mut random = Rng::with_seed(!seed);
        let mut wal = None;
        for crash in 0..5 {
            let what = format!("seed {seed} crash {crash}");
            fs.stop_after(fs.ops() + random.u64(..150));
            match run(&mut member, handle(&fs), wal.take(), 60) {
                Ok(()) => {}
                Err(error) => assert!(fs.stopped(), "{what}: {error}"),
            }
            let mode = match random.u64(..6) {
                0 => CrashMode::KeepSynced,
                1 => CrashMode::KeepAll,
                _ => CrashMode::Subset { seed: random.u64(..) },
            };
            fs = fs.crash(mode);
            wal = reopen(&mut member, &fs, &what);
        }
    }
}

/// A process can crash while its last writes are only in the page cache. The next process reads
/// them, and Raft assumes that they are durable and acknowledges them. Opening the log must
/// therefore sync them, or a power loss would drop acknowledged entries. The same applies to the
/// directory entry of a new segment.
#[test]
fn open_makes_unsynced_records_durable() {
    for seed in 0..cases(120) {
        let what = format!("seed {seed}");
        let fs = new_fs();
        let mut member = ModelMember::new(seed);
        let faulty = FaultFs::new(handle(&fs));
        faulty.fail_after(100 + seed % 200, Fault::Device);
        run(&mut member, Arc::new(faulty), None, 500).expect_err("the injected fault occurs");
        let wal = reopen(&mut member, &fs, &what);
        let mode = if seed % 2 == 0 { CrashMode::KeepSynced } else { CrashMode::Subset { seed } };
        drop(reopen(&mut member.clone(), &fs.crash(mode), &format!("{what}, power cut")));
        run(&mut member, handle(&fs), wal, 5).unwrap();
        reopen(&mut member, &fs.crash(mode), &format!("{what}, later power cut"));
    }
}

/// After a failed sync, Linux marks the unwritten pages clean. The next process still reads them
/// from the page cache, and a successful sync does not write them. CockroachDB lost acknowledged
/// writes this way (its issue 37216).
#[test]
fn open_rewrites_records_after_a_failed_sync() {
    for seed in 0..cases(100) {
        let fs = new_fs();
        let mut member = ModelMember::new(seed);
        fs.fail_sync(10 + seed % 30);
        run(&mut member, handle(&fs), None, 1_000).expect_err("a sync has failed");
        let wal = reopen(&mut member, &fs, &format!("seed {seed}"));
        let after = fs.crash(CrashMode::KeepSynced);
        drop(wal);
        reopen(&mut member, &after, &format!("seed {seed}, after the power cut"));
    }
}

/// A crash during recovery must leave a log that can still be recovered.
#[test]
fn recovery_survives_a_crash_at_every_operation() {
    for seed in 0..100 {
        let fs = new_fs();
        fs.stop_after(40 + seed);
        let mut member = ModelMember::new(seed);
        run(&mut member, handle(&fs), None, 400).expect_err("the injected crash occurs");
        let crashed = fs.crash(CrashMode::Subset { seed });
        for stop in 0.. {
            let again = crashed.crash(CrashMode::KeepAll);
            again.stop_after(stop);
            let from = member.start(&again);
            let interrupted = open(&again, Some(&from));
            let after = again.crash(CrashMode::Subset { seed: stop });
            if interrupted.is_ok() {
                reopen(&mut member, &after, &format!("seed {seed}"));
                break;
            }
            if !Wal::exists(&*handle(&after), dir()).unwrap() {
                break;
            }
            open(&after, Some(&from)).unwrap_or_else(|error| panic!("{seed} {stop}: {error}"));
        }
    }
}
