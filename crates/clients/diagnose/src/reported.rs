//! Adds the members' responses to an observation.
//!
//! A member's state can arrive from the member itself and through a peer. The later one wins,
//! unless it has fewer fields: etcd gives a peer only its version, and no evidence.

use quoin_api::etcdserverpb::{AlarmMember, Member};
use quoin_api::quoinpb::{AssessResponse, MemberHealth, MemberState};
use quoin_api::replica::is_replica_id;

use crate::{Alarm, Observed, ObservedMember, ObservedStatus};

impl Observed {
    /// Adds the states and alarms that one member relays. Ignores members that are not listed.
    pub fn add_relayed(&mut self, response: &AssessResponse) {
        let Some(states) = &response.states else { return };
        self.alarms.extend(states.alarms.iter().map(Alarm::from));

        for state in &states.members {
            let id = state.member.as_ref().map(|listed| listed.id);
            if let Some(member) = self.members.iter_mut().find(|it| Some(it.id) == id) {
                member.add_state(state, &response.evidence);
            }
        }
    }
}

impl ObservedMember {
    /// Adds a state of this member. `evidence` may also have that of other members.
    pub fn add_state(&mut self, state: &MemberState, evidence: &[MemberHealth]) {
        if !state.error.is_empty() {
            self.peer_failure.clone_from(&state.error);
            return;
        }

        let status = status_of(self.id, state);
        let evidence = evidence.iter().find(|it| it.member_id == self.id);
        let known = self.status.as_ref().map(|it| (it.has_raft_state(), self.evidence.is_some()));
        if Some((status.has_raft_state(), evidence.is_some())) >= known {
            self.status = Some(status);
            self.evidence = evidence.cloned().map(Into::into);
        }
    }
}

fn status_of(member_id: u64, state: &MemberState) -> ObservedStatus {
    // A disabled quota is negative.
    let unsigned = |number: i64| u64::try_from(number).unwrap_or(0);
    ObservedStatus {
        version: state.version.clone(),
        member_id,
        leader: state.leader,
        term: state.raft_term,
        revision: unsigned(state.revision),
        applied_index: state.applied_index,
        db_bytes: unsigned(state.db_size),
        db_used_bytes: unsigned(state.db_size_in_use),
        quota_bytes: unsigned(state.db_size_quota),
        last_log_term: state.last_log_term,
        last_log_index: state.last_log_index,
        commit_index: state.commit_index,
        quoin_version: state.quoin_version.clone(),
        has_backup: state.has_backup,
        backup_unix_ms: state.backup_unix_ms,
    }
}

impl From<&Member> for ObservedMember {
    fn from(listed: &Member) -> Self {
        Self {
            id: listed.id,
            name: listed.name.clone(),
            is_learner: listed.is_learner,
            is_read_replica: listed.is_learner && is_replica_id(listed.id),
            peer_urls: listed.peer_ur_ls.clone(),
            client_urls: listed.client_ur_ls.clone(),
            endpoint: listed.client_ur_ls.first().cloned().unwrap_or_default(),
            ..Self::default()
        }
    }
}

impl From<&AlarmMember> for Alarm {
    fn from(alarm: &AlarmMember) -> Self {
        Self { member_id: alarm.member_id, name: alarm.alarm().as_str_name().to_owned() }
    }
}
