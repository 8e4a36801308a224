//! Checks that a membership change preserves quorum, using etcd's rules.
//!
//! A change needs a majority to commit, and a majority of the new configuration must be available
//! afterward. Members that have never started or are not connected do not count toward it.
//!
//! `changes` runs these checks if `--strict-reconfig-check` is on, and always for the last voter.

use quoin_api::error::Error;
use quoin_raft::majority;

/// The state of a voter, as seen by the local member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Voter {
    pub(crate) id: u64,
    /// Whether the voter has published its name.
    pub(crate) is_started: bool,
    /// Whether the voter is the local member, or has been connected long enough to count as
    /// healthy.
    pub(crate) is_connected: bool,
}

fn started<'a>(voters: impl IntoIterator<Item = &'a Voter>) -> usize {
    voters.into_iter().filter(|voter| voter.is_started).count()
}

fn connected(voters: &[Voter]) -> usize {
    voters.iter().filter(|voter| voter.is_connected).count()
}

/// Checks that adding a member preserves quorum. The new member counts as down.
pub(crate) fn check_add(voters: &[Voter], is_learner: bool) -> Result<(), Error> {
    let after = majority(voters.len() + 1);
    // Exempt single-member clusters, which otherwise could never grow.
    let is_alone = voters.len() == 1;

    let has_started = started(voters) >= after || (is_alone && started(voters) == 1);
    if !is_learner && !has_started {
        return Err(Error::MemberNotEnoughStarted);
    }
    if !is_alone && connected(voters) < after {
        return Err(Error::Unhealthy);
    }
    Ok(())
}

/// Checks that removing voter `id` preserves quorum. `is_down` means that the voter is
/// disconnected; removing it cannot reduce the active quorum, so the connectivity check is skipped.
pub(crate) fn check_remove(voters: &[Voter], id: u64, is_down: bool) -> Result<(), Error> {
    let others: Vec<&Voter> = voters.iter().filter(|voter| voter.id != id).collect();
    // This also rejects removing the last voter.
    if started(others.iter().copied()) < majority(others.len()) {
        return Err(Error::MemberNotEnoughStarted);
    }

    let after = majority(voters.len().saturating_sub(1));
    if !is_down && connected(voters) <= after {
        return Err(Error::Unhealthy);
    }
    Ok(())
}

/// Checks that promoting a learner preserves quorum. The learner counts as started, since it must
/// be in sync.
pub(crate) fn check_promote(voters: &[Voter]) -> Result<(), Error> {
    let is_enough = started(voters) + 1 >= majority(voters.len() + 1);
    if is_enough { Ok(()) } else { Err(Error::MemberNotEnoughStarted) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds voters with IDs from 1: `c` is connected, `s` is started but disconnected, `n` never
    /// started.
    fn voters(states: &str) -> Vec<Voter> {
        let voter =
            |(id, state)| Voter { id, is_started: state != 'n', is_connected: state == 'c' };
        (1..).zip(states.chars()).map(voter).collect()
    }

    #[test]
    fn added_member_counts_as_down() {
        let check = |states: &str, is_learner, expected| {
            assert_eq!(check_add(&voters(states), is_learner).err(), expected, "{states}");
        };
        let (few, unhealthy) = (Some(Error::MemberNotEnoughStarted), Some(Error::Unhealthy));
        check("c", false, None);
        check("cc", false, None);
        check("cn", false, few);
        check("cn", true, unhealthy);
        check("ccc", false, None);
        check("ccs", false, unhealthy);
        check("ccs", true, unhealthy);
        check("ccn", false, few);
        check("ccccs", false, None);
    }

    #[test]
    fn remaining_voters_must_form_quorum() {
        let check = |states: &str, id: u64, is_down, expected| {
            let found = check_remove(&voters(states), id, is_down);
            assert_eq!(found.err(), expected, "{states} without {id}");
        };
        let (few, unhealthy) = (Some(Error::MemberNotEnoughStarted), Some(Error::Unhealthy));
        check("c", 1, false, few);
        check("cc", 2, false, None);
        check("cs", 2, true, None);
        check("cn", 1, false, few);
        check("ccc", 3, false, None);
        check("ccs", 3, true, None);
        check("ccs", 2, false, unhealthy);
        check("ccn", 2, false, few);
    }

    #[test]
    fn promoted_learner_counts_as_started() {
        assert_eq!(check_promote(&voters("c")), Ok(()));
        assert_eq!(check_promote(&voters("cn")), Ok(()));
        assert_eq!(check_promote(&voters("cnn")), Err(Error::MemberNotEnoughStarted));
    }
}
