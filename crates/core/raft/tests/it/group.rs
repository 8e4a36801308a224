//! A group whose messages, syncs and witness take a fixed time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quoin_raft::{ConfState, Message, Role, Term, WitnessRecord, WitnessRequest};

use crate::harness::{Member, config, decode_conf_change};

/// The members have the IDs 1, 2 and so on, and are addressed by their position.
pub(crate) struct Group {
    pub(crate) members: Vec<Member>,
    /// The members that neither tick nor receive anything.
    pub(crate) down: BTreeSet<usize>,
    pub(crate) record: WitnessRecord,
    /// The ticks that one read or write of the record takes.
    pub(crate) latency: u64,
    /// Whether the witness loses the requests that would change the record.
    pub(crate) is_witness_read_only: bool,
    /// The ticks that one sync takes.
    pub(crate) sync_ticks: u64,
    /// The ticks that a message from or to each of these members takes. Others take no time.
    pub(crate) distances: BTreeMap<usize, u64>,
    messages: Vec<(u64, Message)>,
    /// When each member's running sync completes, and the number of the last write that it covers.
    syncs: BTreeMap<usize, (u64, u64)>,
    requests: Vec<(u64, WitnessRequest)>,
    now: u64,
}

impl Group {
    /// Starts a group that the first member leads. An even number of voters has a witness.
    pub(crate) fn start(conf: &ConfState, latency: u64) -> Self {
        let new = |id: &quoin_raft::NodeId| {
            let mut member = Member::new(config(id.0), conf.clone());
            member.disk.hard_state.term = Term(1);
            member.restart();
            member
        };
        let mut group = Self {
            members: conf.voters.iter().chain(&conf.learners).map(new).collect(),
            down: BTreeSet::new(),
            record: WitnessRecord::default(),
            latency,
            is_witness_read_only: false,
            sync_ticks: 0,
            distances: BTreeMap::new(),
            messages: Vec::new(),
            syncs: BTreeMap::new(),
            requests: Vec::new(),
            now: 0,
        };
        group.members[0].raft.campaign();
        group.run(1);

        // A witness is set only after every voter has had entries.
        (0..group.members.len()).for_each(|at| group.restart(at));
        group.members[0].raft.campaign();
        group.run(300);
        assert_eq!(group.leader(), Some(0));
        group
    }

    pub(crate) fn restart(&mut self, at: usize) {
        self.members[at].restart();
        self.members[at].raft.set_witness(Some(1), |data| Some(decode_conf_change(data)));
        self.down.remove(&at);
    }

    pub(crate) fn leader(&self) -> Option<usize> {
        self.running().into_iter().find(|at| self.members[*at].raft.role() == Role::Leader)
    }

    /// Returns whether there is a leader that commits a new entry.
    pub(crate) fn commits(&mut self) -> bool {
        let Some(at) = self.leader() else { return false };
        self.members[at].raft.propose(vec![Bytes::from("x")]).unwrap();
        let index = self.members[at].raft.last_entry().index;
        self.run(10 + 3 * (self.latency + self.sync_ticks));
        self.members[at].raft.commit() >= index
    }

    pub(crate) fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.now += 1;
            for at in self.running() {
                self.members[at].raft.tick();
            }
            assert!((0..100).any(|_| !self.deliver()), "the messages do not stop");
        }
    }

    fn running(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|at| !self.down.contains(at)).collect()
    }

    /// Returns true if a sync has completed.
    fn sync(&mut self, at: usize) -> bool {
        let member = &mut self.members[at];
        let Some(last) = member.writes.back() else { return false };
        let started = (self.now + self.sync_ticks, last.number);
        let (due, covered) = *self.syncs.entry(at).or_insert(started);
        if self.now < due {
            return false;
        }

        self.syncs.remove(&at);
        while member.writes.front().is_some_and(|it| it.number <= covered || !it.must_sync) {
            member.persist();
        }
        true
    }

    /// Returns false if nothing was left to do.
    fn deliver(&mut self) -> bool {
        let mut is_busy = false;
        for at in self.running() {
            self.members[at].drive();
            is_busy |= self.sync(at);
            let member = &mut self.members[at];
            while member.apply().is_some() {
                is_busy = true;
            }
            for message in member.outbox.drain(..) {
                let ends = [at, message.to.0 as usize - 1];
                let ticks: u64 = ends.iter().filter_map(|end| self.distances.get(end)).sum();
                self.messages.push((self.now + ticks, message));
            }
            for request in member.witness.drain(..) {
                let operations = if request.call.is_write() { 2 } else { 1 };
                self.requests.push((self.now + operations * self.latency, request));
            }
        }

        for (_, message) in self.messages.extract_if(.., |(due, _)| *due <= self.now) {
            let at = message.to.0 as usize - 1;
            if !self.down.contains(&at) {
                self.members[at].raft.step(message).unwrap();
                is_busy = true;
            }
        }
        for (_, request) in self.requests.extract_if(.., |(due, _)| *due <= self.now) {
            if self.is_witness_read_only && request.call.is_write() {
                continue;
            }

            let at = request.from.0 as usize - 1;
            let response = self.record.respond(request);
            self.members[at].raft.step_witness(&response);
            self.record = response.record;
            is_busy = true;
        }
        is_busy
    }
}
