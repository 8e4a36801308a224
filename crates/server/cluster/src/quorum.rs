//! Whether a cluster survives a change of its voters, by etcd's rules.
//!
//! A change needs a majority to be committed, and afterwards there must be one again. A member that
//! has never started, or is not connected, is none on whom a majority could count.
//!
//! Not here: asking for the change (`changes`), and switching the rules off
//! (`--strict-reconfig-check`).

use quoin_api::error::Error;

/// A voter as the member that is asked sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Voter {
    pub(crate) id: u64,
    /// It has published its name.
    pub(crate) is_started: bool,
    /// It has been connected for a while, or is the one that is asked.
    pub(crate) is_connected: bool,
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

fn started<'a>(voters: impl IntoIterator<Item = &'a Voter>) -> usize {
    voters.into_iter().filter(|voter| voter.is_started).count()
}

fn connected(voters: &[Voter]) -> usize {
    voters.iter().filter(|voter| voter.is_connected).count()
}

/// Checks that a member may be added. It counts as one that is down.
pub(crate) fn check_add(voters: &[Voter], is_learner: bool) -> Result<(), Error> {
    let after = quorum(voters.len() + 1);
    // Nothing could grow from one member otherwise.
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

/// Checks that a voter may be removed. `is_down` says that it is not connected at all: it can only
/// be missed by a majority that it was counted for.
pub(crate) fn check_remove(voters: &[Voter], id: u64, is_down: bool) -> Result<(), Error> {
    let others: Vec<&Voter> = voters.iter().filter(|voter| voter.id != id).collect();
    if started(others.iter().copied()) < quorum(others.len()) {
        return Err(Error::MemberNotEnoughStarted);
    }
    let after = quorum(voters.len().saturating_sub(1));
    if !is_down && connected(voters) <= after {
        return Err(Error::Unhealthy);
    }
    Ok(())
}

/// Checks that a learner may become a voter. It has started, or it could not be in sync.
pub(crate) fn check_promote(voters: &[Voter]) -> Result<(), Error> {
    let is_enough = started(voters) + 1 >= quorum(voters.len() + 1);
    if is_enough { Ok(()) } else { Err(Error::MemberNotEnoughStarted) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Voters with IDs from 1 on: `c` is connected, `s` has started and is not, `n` has never
    /// started.
    fn voters(states: &str) -> Vec<Voter> {
        let voter =
            |(id, state)| Voter { id, is_started: state != 'n', is_connected: state == 'c' };
        (1..).zip(states.chars()).map(voter).collect()
    }

    #[test]
    fn a_new_member_counts_as_one_that_is_down() {
        let check = |states: &str, is_learner, expected| {
            assert_eq!(check_add(&voters(states), is_learner).err(), expected, "{states}");
        };
        let (few, ill) = (Some(Error::MemberNotEnoughStarted), Some(Error::Unhealthy));
        check("c", false, None);
        check("cc", false, None);
        check("cn", false, few);
        check("cn", true, ill);
        check("ccc", false, None);
        check("ccs", false, ill);
        check("ccs", true, ill);
        check("ccn", false, few);
        check("ccccs", false, None);
    }

    #[test]
    fn those_who_stay_must_be_a_majority() {
        let check = |states: &str, id: u64, is_down, expected| {
            let found = check_remove(&voters(states), id, is_down);
            assert_eq!(found.err(), expected, "{states} without {id}");
        };
        let (few, ill) = (Some(Error::MemberNotEnoughStarted), Some(Error::Unhealthy));
        check("c", 1, false, few);
        check("cc", 2, false, None);
        check("cs", 2, true, None);
        check("cn", 1, false, few);
        check("ccc", 3, false, None);
        check("ccs", 3, true, None);
        check("ccs", 2, false, ill);
        check("ccn", 2, false, few);
    }

    #[test]
    fn a_learner_that_becomes_a_voter_counts() {
        assert_eq!(check_promote(&voters("c")), Ok(()));
        assert_eq!(check_promote(&voters("cn")), Ok(()));
        assert_eq!(check_promote(&voters("cnn")), Err(Error::MemberNotEnoughStarted));
    }
}
