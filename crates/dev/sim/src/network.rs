//! The simulated network: partitions, and message delay, loss and reordering.
//!
//! A message is duplicated as on a real network: its connection breaks after the delivery, and its
//! sender decides to send it again.

use quoin_api::resend::Delivery;

use crate::coverage::{Coverage, Mark};
use crate::plan::NetworkPlan;
use crate::queue::{MS, Time};
use crate::rng::Rng;

/// The links between members, one per direction.
#[derive(Debug)]
pub(crate) struct Network {
    rng: Rng,
    plan: NetworkPlan,
    members: usize,
    links: Vec<SimLink>,
}

#[derive(Clone, Debug, Default)]
struct SimLink {
    /// Number of active faults that cut this link.
    cuts: u32,
    /// The latest arrival time scheduled on this link.
    last_arrival: Time,
}

/// The network's decision about one message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SendOutcome {
    /// Arrival times: none if the message is lost, two if it is duplicated.
    pub(crate) arrivals: Vec<Time>,
    /// Whether the sender is notified that the message may be lost.
    pub(crate) loss_reported: bool,
}

/// A set of directed links that are cut together, as (from, to).
pub(crate) type Cut = Vec<(usize, usize)>;

impl Network {
    pub(crate) fn new(rng: Rng, plan: NetworkPlan, members: usize) -> Self {
        Self { rng, plan, members, links: vec![SimLink::default(); members * members] }
    }

    /// Decides whether and when a message sent at `now` arrives. If its connection breaks,
    /// `may_resend` decides whether the sender uses another.
    pub(crate) fn send(
        &mut self,
        from: usize,
        to: usize,
        now: Time,
        may_resend: impl FnOnce(Delivery) -> bool,
        coverage: &mut Coverage,
    ) -> SendOutcome {
        if self.is_cut(from, to) {
            coverage.hit(Mark::MessageCut);
            return SendOutcome { arrivals: Vec::new(), loss_reported: self.rng.chance(500) };
        }
        if self.rng.chance(self.plan.lost) {
            coverage.hit(Mark::MessageLost);
            return SendOutcome { arrivals: Vec::new(), loss_reported: self.rng.chance(100) };
        }
        let mut arrivals = vec![self.arrival(from, to, now, coverage)];
        if !self.rng.chance(self.plan.broken) {
            return SendOutcome { arrivals, loss_reported: false };
        }

        let delivery = if self.rng.chance(100) { Delivery::NotSent } else { Delivery::Unknown };
        let is_resent = may_resend(delivery);
        match (delivery, is_resent) {
            (Delivery::NotSent, _) => arrivals.clear(),
            (Delivery::Unknown, true) => coverage.hit(Mark::MessageDuplicated),
            (Delivery::Unknown, false) => coverage.hit(Mark::DeliveredWithoutResponse),
        }
        if is_resent {
            arrivals.push(self.arrival(from, to, now, coverage));
        }
        SendOutcome { arrivals, loss_reported: !is_resent }
    }

    fn arrival(&mut self, from: usize, to: usize, now: Time, coverage: &mut Coverage) -> Time {
        let mut at = now + self.rng.around(self.plan.delay);
        if self.rng.chance(self.plan.late) {
            coverage.hit(Mark::MessageLate);
            at += self.rng.around(self.plan.lateness);
        }
        let reorders = self.plan.reorders;
        let link = self.link(from, to);
        if at < link.last_arrival {
            if reorders {
                coverage.hit(Mark::MessageReordered);
            } else {
                at = link.last_arrival;
            }
        }
        link.last_arrival = link.last_arrival.max(at);
        at
    }

    /// Returns when a snapshot transfer that starts at `now` finishes, and whether it is truncated.
    pub(crate) fn transfer(&mut self, now: Time) -> (Time, bool) {
        let at = now + MS + self.rng.around(self.plan.snapshot_delay);
        (at, self.rng.chance(self.plan.snapshot_truncated))
    }

    /// Returns the position of the witness, which is the last party.
    pub(crate) fn witness(&self) -> usize {
        self.members - 1
    }

    pub(crate) fn is_cut(&mut self, from: usize, to: usize) -> bool {
        self.link(from, to).cuts > 0
    }

    pub(crate) fn cut(&mut self, cut: &Cut) {
        for &(from, to) in cut {
            self.link(from, to).cuts += 1;
        }
    }

    pub(crate) fn reconnect(&mut self, cut: &Cut) {
        for &(from, to) in cut {
            let link = self.link(from, to);
            link.cuts = link.cuts.saturating_sub(1);
        }
    }

    /// Permanently stops all network faults. Messages in flight still arrive.
    pub(crate) fn heal(&mut self) {
        self.links.iter_mut().for_each(|link| link.cuts = 0);
        self.plan.lost = 0;
        self.plan.broken = 0;
        self.plan.late = 0;
        self.plan.snapshot_truncated = 0;
    }

    fn link(&mut self, from: usize, to: usize) -> &mut SimLink {
        &mut self.links[from * self.members + to]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(plan: impl FnOnce(&mut NetworkPlan)) -> Network {
        let mut drawn = NetworkPlan {
            delay: 5 * MS,
            lost: 0,
            broken: 0,
            late: 0,
            lateness: 0,
            reorders: false,
            snapshot_delay: MS,
            snapshot_truncated: 0,
        };
        plan(&mut drawn);
        Network::new(Rng::new(1), drawn, 3)
    }

    fn arrivals(network: &mut Network, may_duplicate: bool) -> Vec<Time> {
        let mut coverage = Coverage::default();
        let may_resend = |delivery| may_duplicate || delivery == Delivery::NotSent;
        let send = |now| network.send(0, 1, now, may_resend, &mut coverage).arrivals;
        (0..1000).flat_map(send).collect()
    }

    #[test]
    fn fault_free_link_delivers_in_order() {
        let arrivals = arrivals(&mut network(|_| ()), true);
        assert_eq!(arrivals.len(), 1000);
        assert!(arrivals.is_sorted());
    }

    #[test]
    fn messages_are_reordered_when_enabled() {
        assert!(!arrivals(&mut network(|plan| plan.reorders = true), true).is_sorted());
    }

    #[test]
    fn loss_and_duplication_follow_the_plan() {
        let lost = arrivals(&mut network(|plan| plan.lost = 300), true).len();
        assert!((600..800).contains(&lost), "{lost}");
        let twice = arrivals(&mut network(|plan| plan.broken = 300), true).len();
        assert!((1200..1400).contains(&twice), "{twice}");
        assert_eq!(arrivals(&mut network(|plan| plan.broken = 300), false).len(), 1000);
    }

    #[test]
    fn link_stays_cut_until_all_cuts_are_restored() {
        let mut network = network(|_| ());
        let (one, both) = (vec![(0, 1)], vec![(0, 1), (1, 0)]);
        network.cut(&one);
        network.cut(&both);
        network.reconnect(&one);
        assert!(network.is_cut(0, 1) && network.is_cut(1, 0) && !network.is_cut(0, 2));
        assert!(arrivals(&mut network, true).is_empty());
        network.reconnect(&both);
        assert!(!network.is_cut(0, 1) && !network.is_cut(1, 0));
    }
}
