//! The leader's rules. Each round yields at most one change, from the first rule that applies:
//!
//! 1. Record the new address of a member that has moved.
//! 2. Remove a member that has come back without its data.
//! 3. Add a blank node as a learner or replica.
//! 4. Promote a stable spare while there are too few voters, not counting one that retires.
//! 5. Remove a voter that is surplus, or failed and replaceable.
//! 6. Remove a dead spare or a retiring learner. A dead replica may be a standby behind a broken
//!    link, so it stays until its slot is needed.
//! 7. Transfer leadership to a stable voter with a higher priority.
//!
//! A failed voter is removed before its replacement is promoted, so the quorum never grows while a
//! voter is down.
//!
//! A voter has failed if it has not been stable for the grace period. A learner may take longer
//! than that to catch up, so it is dead only if it has been silent. Until then the member may be
//! restarting, and the size that it last reported still counts.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use quoin_health::majority;

use crate::PilotSettings;
use crate::health::{Condition, ObservedSeat};
use crate::report::{Profile, Seat, SeatRole, name_order};

/// Maximum number of members, including learners and replicas.
const MEMBERS_MAX: usize = 32;

/// A change that the leader makes, with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The kind of change.
    pub action: Action,
    /// The ID of the affected member.
    pub member: u64,
    /// Its name.
    pub name: String,
    /// The reason, for the operator.
    pub reason: String,
}

/// A kind of change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Adds a learner with these peer URLs. Its ID shows whether it is a read replica.
    Add(Vec<String>),
    /// Changes the member's peer URLs.
    Move(Vec<String>),
    /// Makes a learner a voter.
    Promote,
    /// Removes the member permanently.
    Remove,
    /// Makes the member the leader.
    TransferLeadership,
}

impl fmt::Display for Decision {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = match self.action {
            Action::Add(_) => "add",
            Action::Move(_) => "change the address of",
            Action::Promote => "promote",
            Action::Remove => "remove",
            Action::TransferLeadership => "transfer leadership to",
        };
        write!(out, "{verb} {} ({:x}): {}", self.name, self.member, self.reason)
    }
}

/// Everything that the leader knows in one round.
pub(crate) struct Situation<'a> {
    pub(crate) own: &'a Profile,
    pub(crate) settings: &'a PilotSettings,
    pub(crate) members: Vec<ObservedSeat<'a>>,
    /// The blank nodes that ask to be added.
    pub(crate) applicants: Vec<&'a Profile>,
    /// The URLs at which the members respond, including the leader.
    pub(crate) routes: &'a BTreeMap<u64, Vec<String>>,
    /// The last reported size of each member that is known to run autopilot.
    pub(crate) sizes: &'a BTreeMap<u64, usize>,
}

impl<'a> Situation<'a> {
    /// Returns the next membership change, if any. The error is the reason why none is made
    /// although the cluster may need one.
    pub(crate) fn membership_change(&self) -> Result<Option<Decision>, String> {
        if self.own.size == 0 {
            return Ok(None);
        }

        // etcd cannot apply the addition of several learners.
        let is_manual = |member: &&ObservedSeat| match member.profile {
            _ if member.seat.role == SeatRole::Replica => false,
            Some(profile) => profile.size == 0,
            None => {
                member.condition != Condition::Silent && !self.sizes.contains_key(&member.seat.id)
            }
        };
        if let Some(member) = self.members.iter().find(is_manual) {
            return Err(format!("{} does not respond as an autopilot", member.seat.title()));
        }
        if self.healthy_voters() < majority(self.voters().count()) {
            return Err("too few voters are healthy to change the membership".to_owned());
        }

        if let Some(decision) = self.moved().or_else(|| self.wiped()) {
            return Ok(Some(decision));
        }

        let mut outcome = Ok(None);
        for rule in [Self::admission, Self::resize, Self::dead_learner] {
            match rule(self) {
                Ok(None) => {}
                Ok(decision) => return Ok(decision),
                Err(reason) => outcome = outcome.and(Err(reason)),
            }
        }
        outcome
    }

    /// Returns a transfer to the stable voter with the highest priority, if that is above this
    /// leader's. Priorities only rise along such transfers, so they cannot cycle.
    ///
    /// A voter that reaches fewer voters is left out, because Raft would move the leadership back.
    pub(crate) fn preferred_leader(&self) -> Option<Decision> {
        let own_missed = self.members.iter().find(|it| it.seat.id == self.own.id)?.missed_voters;
        let stable = self.voters().filter(|voter| self.is_stable(voter) && !voter.is_retiring());
        let stable = stable.filter(|voter| voter.missed_voters <= own_missed);
        let best = stable.max_by_key(|voter| voter.priority())?;
        let (higher, own) = (best.priority(), self.own.priority);
        let reason = format!("its leader priority is {higher}, and that of the leader is {own}");
        (higher > own).then(|| decide(Action::TransferLeadership, best.seat, &reason))
    }

    fn moved(&self) -> Option<Decision> {
        self.members.iter().find_map(|member| {
            let seat = member.seat;
            let urls = self.routes.get(&seat.id).filter(|urls| **urls != seat.peer_urls);
            let urls = urls.filter(|urls| !self.is_served(urls, seat.id))?;
            let reason = format!("it responds at {}", urls.join(","));
            self.vacate(urls, seat.id).or(Some(decide(Action::Move(urls.clone()), seat, &reason)))
        })
    }

    /// Returns the change that frees `urls` for the node `id`, if another member is recorded there.
    /// Two members may have swapped addresses, so that member gets a placeholder that nothing
    /// serves.
    fn vacate(&self, urls: &[String], id: u64) -> Option<Decision> {
        let mut seats = self.members.iter().map(|member| member.seat);
        let seat = seats.find(|seat| seat.id != id && shares_url(seat, urls))?;
        let placeholder = vec![format!("unix://moved-{:x}:0", seat.id)];
        Some(decide(Action::Move(placeholder), seat, "another node responds at its address"))
    }

    fn wiped(&self) -> Option<Decision> {
        let is_wiped = |member: &&ObservedSeat| {
            let seat = member.seat;
            let has_name = |other: &Profile| other.id != seat.id && other.name == seat.name;
            let took_over = |other: &&Profile| {
                other.id != seat.id
                    && shares_url(seat, &other.peer_urls)
                    && (has_name(other) || seat.name.is_empty())
            };
            // At another address, the name is the only evidence, so wait for the member to respond.
            let mut responding = self.members.iter().filter_map(|other| other.profile);
            let has_successor =
                member.for_ms >= self.settings.stable_ms() && responding.any(has_name);
            member.condition == Condition::Silent
                && (has_successor || self.applicants.iter().any(took_over))
        };
        let member = self.members.iter().find(is_wiped)?;
        Some(decide(Action::Remove, member.seat, "it has come back without its data"))
    }

    fn admission(&self) -> Result<Option<Decision>, String> {
        let is_new = |node: &&&Profile| self.members.iter().all(|it| it.seat.id != node.id);
        let applicants = self.applicants.iter().filter(is_new);
        let Some(node) = applicants.min_by_key(|node| self.obstacle(node).is_some()) else {
            return Ok(None);
        };
        if let Some(obstacle) = self.obstacle(node) {
            return Err(format!("{} cannot be added, because {obstacle}", node.name));
        }
        let role = if node.is_replica { "read replica" } else { "learner" };
        Ok(self.vacate(&node.peer_urls, node.id).or(Some(Decision {
            action: Action::Add(node.peer_urls.clone()),
            member: node.id,
            name: node.name.clone(),
            reason: format!("it has no data and asks to join as a {role}"),
        })))
    }

    /// Returns the reason why `node` must not be added now.
    fn obstacle(&self, node: &Profile) -> Option<String> {
        let mut responding = self.members.iter().filter_map(|member| member.profile);
        // etcd crashes on a second learner, and a member that is down may be etcd.
        let may_be_etcd = |member: &&ObservedSeat| {
            self.may_be_restarting(member)
                && member.seat.role != SeatRole::Replica
                && member.seat.is_started
                && !self.sizes.contains_key(&member.seat.id)
        };

        if self.members.len() >= MEMBERS_MAX {
            Some(format!("the cluster has {MEMBERS_MAX} members"))
        } else if node.is_retiring {
            Some("it has --autopilot-retire".to_owned())
        } else if responding.any(|it| it.name == node.name)
            || self.is_served(&node.peer_urls, node.id)
        {
            Some("a running member has its name or one of its peer URLs".to_owned())
        } else {
            let has_learner = self.voters().count() < self.members.len();
            let member = self.members.iter().find(may_be_etcd).filter(|_| has_learner)?;
            Some(format!("{} is down and may not run autopilot", member.seat.title()))
        }
    }

    /// Returns true if a member other than `id` responds at one of `urls`.
    fn is_served(&self, urls: &[String], id: u64) -> bool {
        let mut others = self.routes.iter().filter(|(other, _)| **other != id);
        others.any(|(_, served)| served.iter().any(|url| urls.contains(url)))
    }

    fn dead_learner(&self) -> Result<Option<Decision>, String> {
        let mut learners = self.members.iter().filter(|it| it.seat.role != SeatRole::Voter);
        if let Some(learner) = learners.find(|it| it.is_retiring()) {
            return Ok(Some(decide(Action::Remove, learner.seat, "it retires")));
        }

        let is_unwanted = |member: &&ObservedSeat| match member.seat.role {
            SeatRole::Voter => false,
            SeatRole::Learner => true,
            SeatRole::Replica => !member.seat.is_started || self.members.len() >= MEMBERS_MAX,
        };
        let mut unwanted = self.members.iter().filter(is_unwanted);
        let dead = unwanted.find(|it| self.is_dead(it));
        Ok(dead.map(|it| decide(Action::Remove, it.seat, "it has been down for the grace period")))
    }

    /// Returns the next step toward the expected number of live voters.
    fn resize(&self) -> Result<Option<Decision>, String> {
        let (voters, size) = (self.voters().count(), self.own.size);
        self.check_sizes()?;
        if voters > size {
            return self.shrink().map(Some);
        }
        let is_spare = |it: &&ObservedSeat| {
            it.seat.role == SeatRole::Learner && self.is_stable(it) && !it.is_retiring()
        };
        let spares: Vec<&ObservedSeat> = self.members.iter().filter(is_spare).collect();
        let best = spares.iter().max_by_key(|it| rank(it));
        let unhealthy = self.voters().filter(|voter| voter.condition.is_failing());
        let worst = unhealthy.max_by_key(|voter| voter.unstable_ms);
        if let Some(failed) = worst.filter(|voter| self.is_dead(voter) && best.is_some()) {
            let state = describe(failed);
            let reason =
                format!("it has been {state} for the grace period, and a spare can replace it");
            return Ok(self.remove_voter(failed, &reason));
        }

        // Two voters fail more often than one, so pass through that size only on the way to three.
        let is_useful = voters > 1 || size == 2 || spares.len() > 1;
        match (best, worst) {
            (Some(spare), _) if voters < size && is_useful => {
                let reason = format!("the cluster has {voters} of {size} voters");
                Ok(Some(decide(Action::Promote, spare.seat, &reason)))
            }
            _ if voters < size => {
                Err(format!("the cluster has {voters} of {size} voters and too few stable spares"))
            }
            (Some(_), Some(voter)) => Err(format!(
                "{} is {}; it is replaced after the grace period",
                voter.seat.title(),
                describe(voter)
            )),
            (None, Some(voter)) => Err(format!(
                "{} is {}, and no spare is stable",
                voter.seat.title(),
                describe(voter)
            )),
            (_, None) => self.succession(best.copied()),
        }
    }

    /// Promotes `spare` if a voter retires, which makes that voter surplus.
    fn succession(&self, spare: Option<&ObservedSeat>) -> Result<Option<Decision>, String> {
        let Some(voter) = self.voters().find(|voter| voter.is_retiring()) else { return Ok(None) };
        let reason = format!("{} retires", voter.seat.title());
        let spare = spare.ok_or_else(|| format!("{reason}, and no spare is stable"))?;
        Ok(Some(decide(Action::Promote, spare.seat, &reason)))
    }

    /// Checks that the voters agree on the size. A dead voter has no say, and one that may be
    /// restarting delays only a change toward a size that it has not reported.
    fn check_sizes(&self) -> Result<(), String> {
        let size = self.own.size;
        let disagrees = |voter: &&ObservedSeat| voter.profile.is_some_and(|it| it.size != size);
        if let Some(voter) = self.voters().find(disagrees) {
            return Err(format!("{} has another --autopilot-size", voter.seat.title()));
        }
        let may_disagree = |voter: &&ObservedSeat| {
            self.may_be_restarting(voter) && self.sizes.get(&voter.seat.id) != Some(&size)
        };
        match self.voters().find(may_disagree) {
            Some(voter) if self.voters().count() != size => Err(format!(
                "{} is down and may have another --autopilot-size; it counts until the grace \
                 period ends",
                voter.seat.title()
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Removes a dead voter, or else the least preferred one. The latter needs all to be stable,
    /// because a silent voter's priority is unknown, and the remaining ones must form a quorum.
    fn shrink(&self) -> Result<Decision, String> {
        let (voters, size) = (self.voters().count(), self.own.size);
        let reason = format!("the cluster has {voters} voters and needs {size}");
        let all_stable = self.voters().all(|voter| self.is_stable(voter));
        let least = self.voters().min_by_key(|voter| rank(voter)).filter(|_| all_stable);
        let surplus = self.voters().find(|voter| self.is_dead(voter)).or(least);
        let decision = surplus.and_then(|voter| self.remove_voter(voter, &reason));
        decision.ok_or_else(|| format!("{reason}, but not all of them are stable"))
    }

    /// Removes `voter`. The leader instead transfers leadership to the most preferred other voter.
    fn remove_voter(&self, voter: &ObservedSeat, reason: &str) -> Option<Decision> {
        if voter.seat.id != self.own.id {
            return Some(decide(Action::Remove, voter.seat, reason));
        }
        let others = self.voters().filter(|it| it.seat.id != self.own.id && self.is_stable(it));
        let best = others.max_by_key(|voter| rank(voter))?;
        Some(decide(Action::TransferLeadership, best.seat, reason))
    }

    fn voters(&self) -> impl Iterator<Item = &ObservedSeat<'a>> {
        self.members.iter().filter(|member| member.seat.role == SeatRole::Voter)
    }

    fn healthy_voters(&self) -> usize {
        self.voters().filter(|voter| voter.condition == Condition::Healthy).count()
    }

    fn is_stable(&self, member: &ObservedSeat) -> bool {
        member.has_been(Condition::Healthy, self.settings.stable_ms())
    }

    fn is_dead(&self, member: &ObservedSeat) -> bool {
        let grace_ms = self.settings.grace_ms;
        match member.seat.role {
            SeatRole::Voter => member.condition.is_failing() && member.unstable_ms >= grace_ms,
            SeatRole::Learner | SeatRole::Replica => member.has_been(Condition::Silent, grace_ms),
        }
    }

    fn may_be_restarting(&self, member: &ObservedSeat) -> bool {
        member.condition == Condition::Silent && !self.is_dead(member)
    }
}

/// Orders members by how much they are wanted as voters. Low names come last in line for removal,
/// because a StatefulSet deletes its highest ordinals first.
fn rank<'a>(member: &ObservedSeat<'a>) -> impl Ord + use<'a> {
    let name = member.profile.map_or(&member.seat.name, |profile| &profile.name);
    (!member.is_retiring(), member.priority(), Reverse(name_order(name)), member.seat.id)
}

fn describe(member: &ObservedSeat) -> &'static str {
    match member.condition {
        Condition::Healthy | Condition::Unprobed => "healthy",
        Condition::Unhealthy => "unhealthy",
        Condition::Silent => "down",
    }
}

fn shares_url(seat: &Seat, urls: &[String]) -> bool {
    seat.peer_urls.iter().any(|url| urls.contains(url))
}

fn decide(action: Action, seat: &Seat, reason: &str) -> Decision {
    Decision { action, member: seat.id, name: seat.title(), reason: reason.to_owned() }
}
