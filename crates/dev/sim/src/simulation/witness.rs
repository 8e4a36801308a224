//! Simulates the witness: a store of records that members update by compare-and-swap.
//!
//! The witness is one more party of the network, so its requests are lost, delayed and repeated
//! like messages. A write may succeed long after its sender has crashed. Faults cut any set of
//! links, delete records and roll them back, and an operator replaces or removes the witness.

use std::collections::BTreeMap;

use quoin_health::{HealthEvidence, VoterReport, assess};
use quoin_raft::{NodeId, WitnessCall, WitnessRecord, WitnessRequest, WitnessResponse};
use quoin_store::{MemberChange, Membership, Witness, WitnessChange};

use super::{SimEvent, Simulation, TraceEvent};
use crate::coverage::Mark;
use crate::event::{WitnessEvent, WitnessSender};
use crate::member::SimInput;
use crate::network::Cut;
use crate::queue::{MS, SECOND, Time};
use crate::sabotage::Sabotage;
use crate::workload::ClientRequest;

/// Mean interval at which members check whether the witness needs a new record.
const RENEW_EVERY: Time = 700 * MS;

/// The witness's storage.
#[derive(Debug, Default)]
pub(super) struct SimWitness {
    /// Every version of each record, oldest first.
    records: BTreeMap<u64, Vec<WitnessRecord>>,
    last_name: u64,
}

impl Simulation {
    pub(super) fn handle_witness_event(&mut self, event: WitnessEvent) {
        match event {
            WitnessEvent::Read(sender, request) => self.read_record(sender, request),
            WitnessEvent::Swap { sender, response, versions } => {
                self.swap_record(sender, response, versions);
            }
            WitnessEvent::Renew => {
                (0..self.members.len()).for_each(|member| self.renew_witness(member));
                self.schedule_witness(RENEW_EVERY, WitnessEvent::Renew);
            }
        }
    }

    pub(super) fn schedule_witness(&mut self, mean: Time, event: WitnessEvent) {
        let at = self.now + self.rng.around(mean);
        self.queue.push(at, SimEvent::Witness(Box::new(event)));
    }

    pub(super) fn ask_witness(&mut self, member: usize, request: &WitnessRequest) {
        let sender = WitnessSender { member, incarnation: self.members[member].incarnation };
        let arrivals = self.witness_arrivals(member, self.network.witness());
        if arrivals.is_empty() && self.plan.sabotage == Some(Sabotage::WitnessTimeoutIsSuccess) {
            self.respond(sender, &WitnessRecord::default().respond(request.clone()), self.now);
        }
        for at in arrivals {
            let event = WitnessEvent::Read(sender, request.clone());
            self.queue.push(at, SimEvent::Witness(Box::new(event)));
        }
    }

    fn witness_arrivals(&mut self, from: usize, to: usize) -> Vec<Time> {
        self.network.send(from, to, self.now, |_| true, &mut self.coverage).arrivals
    }

    fn read_record(&mut self, sender: WitnessSender, request: WitnessRequest) {
        if self.plan.sabotage == Some(Sabotage::WitnessRecordRecreated) {
            self.witness.records.entry(request.name).or_insert(vec![WitnessRecord::default()]);
        }

        let Some(history) = self.witness.records.get(&request.name) else { return };
        let versions = history.len();
        let mut record = history[versions - 1].clone();
        match (self.plan.sabotage, &request.call) {
            (Some(Sabotage::WitnessIgnoresGrant), _) => record.grant = None,
            (Some(Sabotage::WitnessIgnoresSerial), WitnessCall::Release) => {
                record.position.serial = 0;
            }
            _ => {}
        }

        let response = record.respond(request);
        if response.record == record {
            return self.send_response(sender, &response);
        }

        for at in self.witness_arrivals(sender.member, self.network.witness()) {
            let event = WitnessEvent::Swap { sender, response: response.clone(), versions };
            self.queue.push(at, SimEvent::Witness(Box::new(event)));
        }
    }

    fn swap_record(&mut self, sender: WitnessSender, response: WitnessResponse, versions: usize) {
        let Some(history) = self.witness.records.get_mut(&response.request.name) else { return };
        if history.len() != versions && self.plan.sabotage != Some(Sabotage::WitnessBlindWrite) {
            self.coverage.hit(Mark::WitnessSwapFailed);
            return self.read_record(sender, response.request);
        }
        history.push(response.record.clone());
        let WitnessRecord { position, grant, .. } = &response.record;
        let (member, term, has_grant) = (sender.member, position.term.0, grant.is_some());
        self.note(TraceEvent::WitnessWritten { member, term, serial: position.serial, has_grant });
        if position.serial == 0 {
            self.coverage.hit(Mark::WitnessVoted);
        }
        self.send_response(sender, &response);
    }

    fn send_response(&mut self, sender: WitnessSender, response: &WitnessResponse) {
        for at in self.witness_arrivals(self.network.witness(), sender.member) {
            self.respond(sender, response, at);
        }
    }

    fn respond(&mut self, sender: WitnessSender, response: &WitnessResponse, at: Time) {
        let WitnessSender { member, incarnation } = sender;
        let event = SimInput::Witness(Box::new(response.clone())).into();
        self.queue.push(at, SimEvent::ProcessEvent { member, incarnation, event });
    }

    /// Does what a server with `--witness` does: the leader, and rarely a follower, gives a witness
    /// without a usable record a new one.
    fn renew_witness(&mut self, member: usize) {
        let machine = &self.members[member];
        let Some(process) = machine.process.as_ref().filter(|_| machine.is_active()) else {
            return;
        };
        let (is_leader, membership) = (process.node.status().is_leader, process.view.membership());
        let url = membership.witness().map(|witness| witness.url.clone());
        let is_due = self.needs_record(membership) && (is_leader || url.is_some());
        let is_reachable = !self.network.is_cut(member, self.network.witness());
        if is_due && is_reachable && (is_leader || self.rng.chance(200)) {
            let to = Some(self.new_witness(url.clone().unwrap_or_else(|| "flag".to_owned())));
            self.change_witness(
                member,
                WitnessChange { to, if_url: Some(url.unwrap_or_default()) },
            );
        }
    }

    /// Returns whether a member with this membership will propose a change of the witness.
    pub(super) fn needs_record(&self, membership: &Membership) -> bool {
        let exists = |name| self.witness.records.contains_key(&name);
        self.plan.faults.witness.is_some()
            && membership.can_tie()
            && !membership.witness_record().is_some_and(exists)
    }

    /// Deletes an obsolete record. Most attempts fail, because safety must not depend on them.
    pub(super) fn retire_record(&mut self, witness: &Witness) {
        if self.rng.chance(100) {
            self.witness.records.retain(|name, _| Some(*name) != witness.record);
        }
    }

    fn new_witness(&mut self, url: String) -> Witness {
        self.witness.last_name += 1;
        self.witness.records.insert(self.witness.last_name, vec![WitnessRecord::default()]);
        Witness { url, record: Some(self.witness.last_name) }
    }

    /// Applies the server's condition for a first record to the leader's evidence. Without a
    /// leader, the proposal of `member` is dropped anyway.
    fn admits_witness(&self, member: usize) -> bool {
        let process = self.members[self.leader().unwrap_or(member)].process.as_ref();
        let Some(leader) = process else { return true };
        let raft = leader.node.raft();
        let lagging: Vec<u64> = raft.follower_lag().lagging.iter().map(|id| id.0).collect();
        let report = |id: &NodeId| VoterReport {
            id: id.0,
            is_up: true,
            evidence: HealthEvidence { lagging: lagging.clone(), ..HealthEvidence::default() },
            ..VoterReport::default()
        };

        let reports: Vec<VoterReport> = raft.conf().voters.iter().map(report).collect();
        leader.view.membership().witness_record().is_some() || assess(&reports).admits_witness()
    }

    fn change_witness(&mut self, member: usize, change: WitnessChange) {
        if change.to.is_some() && !self.admits_witness(member) {
            self.coverage.hit(Mark::WitnessAwaitsVoter);
            return;
        }
        let request = ClientRequest::Change(Box::new(MemberChange::Witness(change)));
        self.send_request(member, request, None);
    }

    pub(super) fn inject_witness_fault(&mut self, victim: usize) {
        match self.faults.between(0, 11) {
            0 => {
                self.coverage.hit(Mark::WitnessDeleted);
                self.witness.records.clear();
            }
            1 => {
                let to = self.faults.chance(700).then(|| self.new_witness("operator".to_owned()));
                self.change_witness(victim, WitnessChange { to, if_url: None });
            }
            2 | 3 => self.roll_records_back(),
            _ => self.cut_any_links(),
        }
    }

    /// Restores older versions. The protocol tolerates that only after a release.
    fn roll_records_back(&mut self) {
        let is_blind = self.plan.sabotage == Some(Sabotage::WitnessGrantRolledBack);
        for history in self.witness.records.values_mut() {
            let is_released = |it: &WitnessRecord| it.position.serial > 0 && it.grant.is_none();
            if is_blind || history.last().is_some_and(is_released) {
                self.coverage.hit(Mark::WitnessRolledBack);
                history.push(self.faults.pick(history).clone());
            }
        }
    }

    /// Cuts a random set of the directed links between the members and the witness.
    fn cut_any_links(&mut self) {
        let parties: Vec<usize> = (0..self.members.len()).chain([self.network.witness()]).collect();
        let sides: Vec<bool> = parties.iter().map(|_| self.faults.chance(500)).collect();
        let is_split = self.faults.chance(400);
        let mut cut = Cut::new();
        for (from, from_side) in parties.iter().zip(&sides) {
            for (to, to_side) in parties.iter().zip(&sides).filter(|(to, _)| *to != from) {
                if if is_split { from_side != to_side } else { self.faults.chance(400) } {
                    cut.push((*from, *to));
                }
            }
        }
        self.cut(&cut);
        let at = self.now + self.faults.around(2 * SECOND);
        self.queue.push(at, SimEvent::Reconnect(cut));
    }
}
