//! Checks the rule for short logs on every combination of up to five voters.

use std::time::Duration;

use quoin_datadir::short_log::{ShortLog, VoterSurvey};
use quoin_raft::{EntryId, Index, NodeId, Term};
use quoin_wal::WalMetadata;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Voter {
    Running,
    Down,
    /// The voter has a short log with this last index.
    Short(u64),
}

const STATES: [Voter; 4] = [Voter::Running, Voter::Down, Voter::Short(1), Voter::Short(2)];

fn clusters() -> impl Iterator<Item = Vec<Voter>> {
    let cluster =
        |size, number: usize| (0..size).map(|at| STATES[(number >> (2 * at)) % 4]).collect();
    (1..=5).flat_map(move |size| (0..1 << (2 * size)).map(move |number| cluster(size, number)))
}

/// Returns the last index of each voter that starts on its short log within `seconds`.
fn starting(voters: &[Voter], seconds: u64) -> Vec<u64> {
    let ids = || (1..=voters.len() as u64).map(NodeId);
    let mut survey = VoterSurvey::default();
    for (id, voter) in ids().zip(voters) {
        match *voter {
            Voter::Running => {
                survey.running.insert(id);
            }
            Voter::Down => {}
            Voter::Short(last) => {
                survey.short.insert(id, EntryId { index: Index(last), term: Term(1) });
            }
        }
    }

    let log = |(&node, &last)| ShortLog {
        metadata: WalMetadata { node, cluster: 1 },
        last,
        is_voter: true,
        other_voters: ids().filter(|id| *id != node).map(|id| (id, Vec::new())).collect(),
    };
    let logs = survey.short.iter().map(log);
    let waited = Duration::from_secs(seconds);
    let starts = |log: &ShortLog| log.start_delay(&survey).is_some_and(|delay| delay <= waited);
    logs.filter(starts).map(|log| log.last.index.0).collect()
}

fn count(voters: &[Voter], state: Voter) -> usize {
    voters.iter().filter(|voter| **voter == state).count()
}

#[test]
fn exactly_the_best_logs_that_a_quorum_needs_start() {
    for voters in clusters() {
        let quorum = voters.len() / 2 + 1;
        let running = count(&voters, Voter::Running);
        let down = count(&voters, Voter::Down);
        let is_needed = running < quorum && voters.len() - down >= quorum;

        let started = starting(&voters, 30);
        assert_eq!(started.len(), if is_needed { quorum - running } else { 0 }, "{voters:?}");
        let longer = started.iter().filter(|last| **last == 2).count();
        assert_eq!(longer, started.len().min(count(&voters, Voter::Short(2))), "{voters:?}");
    }
}

#[test]
fn silent_voter_gets_time_to_start() {
    for voters in clusters() {
        let down = count(&voters, Voter::Down);
        let may_be_intact = count(&voters, Voter::Running) + down > voters.len() / 2;

        for (seconds, must_wait) in [(4, down > 0), (29, may_be_intact)] {
            let expected = if must_wait { Vec::new() } else { starting(&voters, 30) };
            assert_eq!(starting(&voters, seconds), expected, "{voters:?}");
        }
    }
}

#[test]
fn longer_log_replaces_a_stuck_voter_first() {
    let voters = [Voter::Running, Voter::Running, Voter::Running, Voter::Short(1), Voter::Short(2)];
    let started = [59, 60, 90].map(|seconds| starting(&voters, seconds));
    assert_eq!(started, [vec![], vec![2], vec![1, 2]]);
}

/// The lost entries may have promoted it.
#[test]
fn learner_starts_only_if_the_voters_stay_without_a_majority() {
    let learner = ShortLog {
        metadata: WalMetadata { node: NodeId(2), cluster: 1 },
        last: EntryId { index: Index(1), term: Term(1) },
        is_voter: false,
        other_voters: [(NodeId(1), Vec::new())].into(),
    };
    let survey = VoterSurvey { running: [NodeId(1)].into(), ..VoterSurvey::default() };
    assert_eq!(learner.start_delay(&survey), Some(Duration::from_secs(60)));
}
