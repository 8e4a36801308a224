//! One machine of an autopilot run: its disk, its process and its Raft node.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quoin_api::replica::is_replica_id;
use quoin_autopilot::{
    Action, MemberState, Newcomer, Pilot, PilotSettings, Probe, Profile, Seat, SeatRole,
};
use quoin_health::HealthEvidence;
use quoin_raft::{
    ConfChange, ConfChangeKind, Config, Entry, EntryKind, HardState, Index, Message, NodeId, Raft,
    Restored, Term,
};

use super::{ELECTION_MS, TICK_MS};
use crate::check::{CheckResult, ensure};

/// The URL that stands for all machines in DNS.
pub(super) const DNS_URL: &str = "dns";

/// A change to the membership or to a member's attributes.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Found(Seat),
    Decided(u64, Action),
    Publish(u64, String),
}

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) name: String,
    pub(super) host: u64,
    /// The machine's side of the current partition.
    pub(super) side: bool,
    pub(super) priority: u32,
    pub(super) size: usize,
    pub(super) grace_ms: u64,
    /// The hosts in its cached DNS response.
    pub(super) dns: Vec<u64>,
    pub(super) id: u64,
    pub(super) may_found: bool,
    /// Whether no write completes until the next start.
    pub(super) is_hung: bool,
    pub(super) disk: Option<Disk>,
    pub(super) process: Option<Process>,
    /// The time of the next step of its round.
    pub(super) due_ms: u64,
    pub(super) round: Option<Round>,
}

/// The results of probes that the policy has not seen yet.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) state: MemberState,
    pub(super) connected: BTreeSet<u64>,
    pub(super) probes: Vec<Probe>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub(super) cluster: u64,
    hard_state: HardState,
    pub(super) entries: Vec<Entry>,
}

#[derive(Debug)]
pub(super) enum Process {
    Blank(Box<Newcomer>),
    Member(Box<Member>),
}

#[derive(Debug)]
pub(super) struct Member {
    pub(super) raft: Raft,
    pub(super) pilot: Pilot,
    seats: Vec<Seat>,
    pub(super) removed: BTreeSet<u64>,
    applied: u64,
    /// The URL to which messages for each member are sent.
    pub(super) routes: BTreeMap<u64, String>,
}

/// The effects of one turn.
#[derive(Debug, Default)]
pub(super) struct Output {
    /// Each message, with the host to send it to.
    pub(super) messages: Vec<(u64, Message)>,
    pub(super) applied: Vec<Entry>,
    pub(super) is_removed: bool,
}

pub(super) fn url(host: u64) -> String {
    host.to_string()
}

/// Encodes the position of a change as entry data. Client writes are shorter.
pub(super) fn encode(position: usize) -> Bytes {
    Bytes::copy_from_slice(&position.to_le_bytes())
}

impl Disk {
    /// Returns a disk with the entries that add the founders, which are the first changes.
    pub(super) fn new(cluster: u64, founders: usize) -> Self {
        let entry = |at: usize| Entry {
            kind: EntryKind::ConfChange,
            term: Term(1),
            index: Index(at as u64 + 1),
            data: encode(at),
        };
        let (term, commit) = (Term(u64::from(founders > 0)), Index(founders as u64));
        let hard_state = HardState { term, vote: NodeId::NONE, commit };
        Self { cluster, hard_state, entries: (0..founders).map(entry).collect() }
    }
}

impl Machine {
    /// Starts a new process from the disk.
    pub(super) fn start(&mut self, seed: u64) {
        let profile = Profile {
            id: self.id,
            name: self.name.clone(),
            peer_urls: vec![url(self.host)],
            token: String::new(),
            size: self.size,
            priority: self.priority,
            is_replica: is_replica_id(self.id),
            is_retiring: false,
        };
        let peers = vec![DNS_URL.to_owned()];
        let settings = PilotSettings { peers, grace_ms: self.grace_ms, election_ms: ELECTION_MS };

        self.round = None;
        self.is_hung = false;
        let Some(Disk { hard_state, entries, .. }) = self.disk.clone() else {
            self.process =
                Some(Process::Blank(Box::new(Newcomer::new(profile, settings, self.may_found))));
            return;
        };

        let config = Config {
            id: NodeId(self.id),
            election_ticks: u32::try_from(ELECTION_MS / TICK_MS).expect("the value is small"),
            heartbeat_ticks: 1,
            max_size_per_message: 1 << 20,
            max_inflight_messages: 64,
            max_committed_bytes_per_ready: 1 << 20,
            max_uncommitted_bytes: 1 << 20,
            pre_vote: true,
            check_quorum: true,
            seed,
        };
        let raft = Raft::new(config, Restored { hard_state, entries, ..Restored::default() });
        let mut raft = raft.expect("the disk is consistent");
        raft.set_unsynced_bytes_max(1 << 20);

        self.process = Some(Process::Member(Box::new(Member {
            raft,
            pilot: Pilot::new(profile, settings),
            seats: Vec::new(),
            removed: BTreeSet::new(),
            applied: 0,
            routes: BTreeMap::new(),
        })));
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub(super) fn member(&self) -> Option<&Member> {
        match self.process.as_ref()? {
            Process::Member(member) => Some(member),
            Process::Blank(_) => None,
        }
    }

    pub(super) fn member_mut(&mut self) -> Option<&mut Member> {
        match self.process.as_mut()? {
            Process::Member(member) => Some(member),
            Process::Blank(_) => None,
        }
    }

    pub(super) fn raft(&self) -> Option<&Raft> {
        self.member().map(|member| &member.raft)
    }

    pub(super) fn raft_mut(&mut self) -> Option<&mut Raft> {
        self.member_mut().map(|member| &mut member.raft)
    }

    pub(super) fn seats(&self) -> &[Seat] {
        self.member().map_or(&[], |member| &member.seats)
    }

    pub(super) fn state(&self) -> MemberState {
        let Some((member, disk)) = self.member().zip(self.disk.as_ref()) else {
            return MemberState::default();
        };
        MemberState {
            cluster: disk.cluster,
            leader: member.raft.leader().0,
            term: member.raft.term().0,
            applied: member.applied,
            last_entry: (member.raft.durable_entry().term.0, member.raft.durable_entry().index.0),
            is_intact: true,
            lacks_space: false,
            evidence: HealthEvidence {
                lagging: member.raft.follower_lag().lagging.iter().map(|id| id.0).collect(),
                ..HealthEvidence::default()
            },
            seats: member.seats.clone(),
            is_caller_removed: false,
        }
    }

    pub(super) fn describe(&self) -> String {
        let Self { name, id, host, priority, .. } = self;
        format!("{name} ({id:x}) at {host} with priority {priority}: {:x?}", self.state())
    }

    pub(super) fn receive(&mut self, from_host: u64, message: Message) -> CheckResult {
        let is_addressed = message.to.0 == self.id;
        let Some(member) = self.member_mut().filter(|_| is_addressed) else { return Ok(()) };
        if member.removed.contains(&message.from.0) {
            return Ok(());
        }
        member.routes.entry(message.from.0).or_insert_with(|| url(from_host));
        let error = member.raft.step(message).err().filter(quoin_raft::StepError::is_fatal);
        ensure(error.is_none(), || format!("{} has lost entries: {error:?}", self.name))
    }

    /// Ticks the Raft node, proposes `write`, and handles the output.
    pub(super) fn turn(&mut self, write: Option<u64>, changes: &[Change]) -> Output {
        let mut output = Output::default();
        let (Some(Process::Member(member)), Some(disk)) = (&mut self.process, &mut self.disk)
        else {
            return output;
        };

        member.raft.set_replica(is_replica_id(self.id));
        member.raft.tick();
        if let Some(write) = write {
            member.raft.propose(vec![Bytes::copy_from_slice(&write.to_le_bytes()[..4])]).ok();
        }

        while let Some(mut ready) = member.raft.ready() {
            if self.is_hung {
                ready.messages_after_sync.clear();
            } else {
                if let Some(first) = ready.entries.first() {
                    disk.entries.retain(|entry| entry.index < first.index);
                }
                disk.entries.extend(ready.entries);
                disk.hard_state = ready.hard_state.unwrap_or(disk.hard_state);
                member.raft.persisted(ready.number);
            }

            for message in ready.messages.into_iter().chain(ready.messages_after_sync) {
                let host = member.routes.get(&message.to.0).and_then(|url| url.parse().ok());
                output.messages.extend(host.map(|host| (host, message)));
            }
            for entry in ready.committed {
                member.apply(&entry, changes);
                output.applied.push(entry);
            }
        }

        member.raft.take_notices();
        output.is_removed = member.removed.contains(&self.id);
        output
    }
}

impl Member {
    fn apply(&mut self, entry: &Entry, changes: &[Change]) {
        if let Ok(position) = entry.data[..].try_into().map(usize::from_le_bytes) {
            let (kind, id) = self.change(&changes[position]).unwrap_or((ConfChangeKind::Update, 0));
            if entry.kind == EntryKind::ConfChange {
                self.raft.apply_conf_change(ConfChange { kind, node: NodeId(id) });
                // As in the server, every membership change resets the routes.
                self.routes.extend(self.seats.iter().map(|it| (it.id, it.peer_urls[0].clone())));
            }
        }
        self.applied = entry.index.0;
        self.raft.set_applied(entry.index);
    }

    /// Applies a change by the store's rules. Returns its effect on Raft unless it is rejected.
    fn change(&mut self, change: &Change) -> Option<(ConfChangeKind, u64)> {
        let (id, action) = match change {
            Change::Found(seat) => {
                self.seats.push(seat.clone());
                return Some((ConfChangeKind::AddVoter, seat.id));
            }
            Change::Publish(id, name) => {
                let seat = self.seats.iter_mut().find(|seat| seat.id == *id)?;
                seat.name.clone_from(name);
                seat.is_started = true;
                return None;
            }
            Change::Decided(id, action) => (*id, action),
        };

        let at = self.seats.iter().position(|seat| seat.id == id);
        let is_free = |urls: &Vec<String>| self.seats.iter().all(|seat| seat.peer_urls != *urls);
        let kind = match action {
            Action::Add(urls) if at.is_none() && is_free(urls) && !self.removed.contains(&id) => {
                let role = if is_replica_id(id) { SeatRole::Replica } else { SeatRole::Learner };
                let (name, peer_urls) = (String::new(), urls.clone());
                self.seats.push(Seat { id, name, peer_urls, role, is_started: false });
                ConfChangeKind::AddLearner
            }
            Action::Move(urls) if is_free(urls) => {
                self.seats[at?].peer_urls.clone_from(urls);
                ConfChangeKind::Update
            }
            Action::Promote => {
                self.seats[at?].role = SeatRole::Voter;
                ConfChangeKind::AddVoter
            }
            Action::Remove => {
                self.removed.insert(self.seats.remove(at?).id);
                ConfChangeKind::Remove
            }
            Action::Add(_) | Action::Move(_) | Action::TransferLeadership => return None,
        };
        Some((kind, id))
    }
}
