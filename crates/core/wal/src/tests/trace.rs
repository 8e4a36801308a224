//! Runs random histories without crashes, and checks that replay returns what was appended.

use super::model::{ModelMember, RecoveredState};
use super::{METADATA, cases, create, new_fs, open};

/// A replay that differs from the node's in-memory state loses votes and committed entries. etcd
/// issue 22442 is an example: replay skips an entry that overwrites the starting snapshot's index,
/// so the truncated entries after it reappear.
#[test]
fn replay_returns_what_was_appended() {
    for seed in 0..cases(250) {
        check(seed, 60);
    }
    for seed in 0..cases(4) {
        check(seed, 800);
    }
}

fn check(seed: u64, steps: u64) {
    let fs = new_fs();
    let mut wal = create(&fs);
    let mut member = ModelMember::new(seed);
    for step in 0..steps {
        member.step(&mut wal).unwrap_or_else(|error| panic!("seed {seed} step {step}: {error}"));
        if member.random.u64(..15) != 0 {
            continue;
        }
        // Simulate a clean shutdown and restart.
        member.sync(&mut wal).unwrap();
        drop(wal);
        let from = member.any_snapshot();
        let read_only = super::read(&fs, Some(&from)).unwrap();
        let (opened, replay) = open(&fs, Some(&from))
            .unwrap_or_else(|error| panic!("seed {seed} step {step} from {from:?}: {error}"));
        assert_eq!(read_only, replay, "seed {seed} step {step}");
        assert_eq!(
            Some(RecoveredState::from(&replay)),
            member.log.view(&from),
            "seed {seed} step {step}"
        );
        assert_eq!((replay.metadata, &replay.repaired), (METADATA, &None), "seed {seed}");
        assert!(member.restart(&from, &replay), "seed {seed} step {step}");
        wal = opened;
    }
}
