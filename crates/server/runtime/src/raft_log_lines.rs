//! Formats Raft events (`quoin_raft::Notice`) as log records of the `raft` logger.
//!
//! The messages match etcd's exactly, because operators and tools search for them. The exceptions
//! are events that etcd does not have, such as a stalled disk.

use quoin_log::{LogRecord, record};
use quoin_raft::{EntryId, NodeId, Notice, Role, Term, VoteDecision, VoteKind};

/// The logger name, as in etcd.
const LOGGER: &str = "raft";
const STALE: &str = "its data directory is empty or out of date";

/// Returns the log record for a Raft event on the node `id`.
pub(super) fn notice_record(id: NodeId, notice: &Notice) -> LogRecord {
    let text = text(id, notice);
    let record = match notice {
        Notice::QuorumLost
        | Notice::DiskStalled { .. }
        | Notice::Outreached { .. }
        | Notice::VoteDiscounted { .. } => {
            record!(Warn, text)
        }
        Notice::Started { .. }
        | Notice::LeaderDown { .. }
        | Notice::ElectionStarted { .. }
        | Notice::Became { .. }
        | Notice::VoteRequested { .. }
        | Notice::VoteReceived { .. }
        | Notice::VotesCounted { .. }
        | Notice::VoteDecided { .. }
        | Notice::LaterTerm { .. }
        | Notice::EarlierTerm { .. }
        | Notice::Configured { .. }
        | Notice::TransferStarted { .. }
        | Notice::TimeoutNowSent { .. }
        | Notice::TimeoutNowReceived { .. }
        | Notice::Refilled { .. }
        | Notice::SnapshotReceived { .. } => record!(Info, text),
    };
    record.named(LOGGER)
}

/// Returns the log record for an elected, changed or lost leader.
pub(super) fn leader_record(id: NodeId, before: NodeId, now: NodeId, term: Term) -> LogRecord {
    let text = if now.is_none() {
        format!("raft.node: {id} lost leader {before} at term {term}")
    } else if before.is_none() {
        format!("raft.node: {id} elected leader {now} at term {term}")
    } else {
        format!("raft.node: {id} changed leader from {before} to {now} at term {term}")
    };
    record!(Info, text).named(LOGGER)
}

/// Formats a Raft event on node `id`. Events that etcd has use its exact wording, because operators
/// and tools search for it.
fn text(id: NodeId, notice: &Notice) -> String {
    match notice {
        Notice::Started { peers, term, commit, applied, last } => format!(
            "newRaft {id} [peers: [{}], term: {term}, commit: {commit}, applied: {applied}, \
             lastindex: {}, lastterm: {}]",
            Vec::from_iter(peers.iter().map(NodeId::to_string)).join(","),
            last.index,
            last.term,
        ),
        Notice::LeaderDown { leader, term } => {
            format!("{id} found that leader {leader} refuses connections at term {term}")
        }
        Notice::ElectionStarted { term } => {
            format!("{id} is starting a new election at term {term}")
        }
        Notice::Became { role, term } => format!("{id} became {} at term {term}", role_name(*role)),
        Notice::VoteRequested { poll, to, last, term } => format!(
            "{id} [logterm: {}, index: {}] sent {} request to {to} at term {term}",
            last.term,
            last.index,
            request(*poll),
        ),
        Notice::VoteReceived { poll, from, granted, term } => {
            let rejection = if *granted { "" } else { " rejection" };
            format!("{id} received {}Resp{rejection} from {from} at term {term}", request(*poll))
        }
        Notice::VotesCounted { poll, granted, rejected } => format!(
            "{id} has received {granted} {}Resp votes and {rejected} vote rejections",
            request(*poll),
        ),
        Notice::VoteDecided { .. } => vote_response_text(id, notice).unwrap_or_default(),
        Notice::LaterTerm { kind, from, message_term, term } => format!(
            "{id} [term: {term}] received a {kind} message with higher term from {from} \
             [term: {message_term}]"
        ),
        Notice::EarlierTerm { kind, from, message_term, term } => format!(
            "{id} [term: {term}] ignored a {kind} message with lower term from {from} \
             [term: {message_term}]"
        ),
        Notice::QuorumLost => format!("{id} stepped down to follower since quorum is not active"),
        Notice::Configured { voters, learners } => configured(id, voters, learners),
        Notice::TransferStarted { to, term } => {
            format!("{id} [term {term}] starts to transfer leadership to {to}")
        }
        Notice::DiskStalled { to, term } => format!(
            "{id} [term {term}] rejects proposals and transfers leadership to {to} \
             because its log write did not complete within an election timeout"
        ),
        Notice::Outreached { to, term } => {
            format!("{id} [term {term}] transfers leadership to {to}, which reaches more voters")
        }
        Notice::TimeoutNowSent { to, was_caught_up: true } => {
            format!(
                "{id} sends MsgTimeoutNow to {to} immediately as {to} already has up-to-date log"
            )
        }
        Notice::TimeoutNowSent { to, was_caught_up: false } => {
            format!("{id} sent MsgTimeoutNow to {to} after received MsgAppResp")
        }
        Notice::TimeoutNowReceived { from, term } => format!(
            "{id} [term {term}] received MsgTimeoutNow from {from} and starts an election to get \
             leadership."
        ),
        Notice::VoteDiscounted { voter } => format!("{id} ignored the vote of {voter}: {STALE}"),
        Notice::Refilled { last } => refilled(id, last),
        Notice::SnapshotReceived { accepted, id: last, commit } => {
            let what = if *accepted { "restored" } else { "ignored" };
            let EntryId { index, term } = last;
            format!("{id} [commit: {commit}] {what} snapshot [index: {index}, term: {term}]")
        }
    }
}

/// Formats the event that a member that lost its log has recovered it from the leader.
fn refilled(id: NodeId, last: &EntryId) -> String {
    let EntryId { index, term } = last;
    format!("{id} [logterm: {term}, index: {index}] has a complete log again and resumes voting")
}

/// Formats this node's response to a vote request. Returns `None` for any other notice.
fn vote_response_text(id: NodeId, notice: &Notice) -> Option<String> {
    let Notice::VoteDecided { poll, decision, candidate, candidate_last, last, vote, term } =
        notice
    else {
        return None;
    };

    let (what, preposition, reason) = match decision {
        VoteDecision::Cast => ("cast", "for", String::new()),
        VoteDecision::Rejected => ("rejected", "from", String::new()),
        VoteDecision::InLease { remaining_ticks } => {
            let reason = format!(": lease is not expired (remaining ticks: {remaining_ticks})");
            ("ignored", "from", reason)
        }
    };

    Some(format!(
        "{id} [logterm: {}, index: {}, vote: {vote}] {what} {} {preposition} {candidate} \
         [logterm: {}, index: {}] at term {term}{reason}",
        last.term,
        last.index,
        request(*poll),
        candidate_last.term,
        candidate_last.index,
    ))
}

/// Formats a configuration change. This is the only message in which etcd prints IDs in decimal.
fn configured(id: NodeId, voters: &[NodeId], learners: &[NodeId]) -> String {
    let decimal = |nodes: &[NodeId]| {
        let ids: Vec<String> = nodes.iter().map(|node| node.0.to_string()).collect();
        ids.join(" ")
    };
    let voters = decimal(voters);
    let learners = match learners {
        [] => String::new(),
        some => format!(" learners=({})", decimal(some)),
    };
    format!("{id} switched to configuration voters=({voters}){learners}")
}

fn role_name(role: Role) -> &'static str {
    match role {
        Role::Follower => "follower",
        Role::PreCandidate => "pre-candidate",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
    }
}

/// Returns etcd's name for the vote request, for log lines.
fn request(poll: VoteKind) -> &'static str {
    match poll {
        VoteKind::Pre => "MsgPreVote",
        VoteKind::Real => "MsgVote",
    }
}

#[cfg(test)]
mod tests {
    use quoin_raft::EntryId;

    use quoin_raft::Index;

    use super::*;
    use quoin_log::Level;

    const ID: NodeId = NodeId(0x68628aa0eea41998);
    const OTHER: NodeId = NodeId(0x286e74436b83a06a);

    fn entry(term: u64, index: u64) -> EntryId {
        EntryId { index: Index(index), term: Term(term) }
    }

    #[track_caller]
    fn check(notice: Notice, text: &str) {
        let record = notice_record(ID, &notice);
        assert_eq!((record.message.as_ref(), record.logger), (text, "raft"));
    }

    /// The expected messages were printed by etcd 3.4.23 and 3.7.1.
    #[test]
    fn election_messages_match_etcd() {
        let (term, poll) = (Term(2), VoteKind::Real);
        check(
            Notice::ElectionStarted { term },
            "68628aa0eea41998 is starting a new election at term 2",
        );
        for (role, name) in [
            (Role::Follower, "follower"),
            (Role::PreCandidate, "pre-candidate"),
            (Role::Candidate, "candidate"),
            (Role::Leader, "leader"),
        ] {
            let text = format!("68628aa0eea41998 became {name} at term 2");
            check(Notice::Became { role, term }, &text);
        }
        check(
            Notice::VoteRequested { poll, to: OTHER, last: entry(1, 2), term },
            "68628aa0eea41998 [logterm: 1, index: 2] sent MsgVote request to 286e74436b83a06a at \
             term 2",
        );
        check(
            Notice::VoteReceived { poll: VoteKind::Pre, from: OTHER, granted: true, term },
            "68628aa0eea41998 received MsgPreVoteResp from 286e74436b83a06a at term 2",
        );
        check(
            Notice::VoteReceived { poll, from: OTHER, granted: false, term },
            "68628aa0eea41998 received MsgVoteResp rejection from 286e74436b83a06a at term 2",
        );
        check(
            Notice::VotesCounted { poll, granted: 2, rejected: 0 },
            "68628aa0eea41998 has received 2 MsgVoteResp votes and 0 vote rejections",
        );
    }

    #[test]
    fn vote_messages_match_etcd() {
        let vote_notice = |poll, answer, vote| Notice::VoteDecided {
            poll,
            decision: answer,
            candidate: OTHER,
            candidate_last: entry(2, 5),
            last: entry(2, 4),
            vote,
            term: Term(3),
        };
        check(
            vote_notice(VoteKind::Real, VoteDecision::Cast, NodeId::NONE),
            "68628aa0eea41998 [logterm: 2, index: 4, vote: 0] cast MsgVote for 286e74436b83a06a \
             [logterm: 2, index: 5] at term 3",
        );
        check(
            vote_notice(VoteKind::Pre, VoteDecision::Rejected, ID),
            "68628aa0eea41998 [logterm: 2, index: 4, vote: 68628aa0eea41998] rejected MsgPreVote \
             from 286e74436b83a06a [logterm: 2, index: 5] at term 3",
        );
        check(
            vote_notice(VoteKind::Real, VoteDecision::InLease { remaining_ticks: 7 }, ID),
            "68628aa0eea41998 [logterm: 2, index: 4, vote: 68628aa0eea41998] ignored MsgVote from \
             286e74436b83a06a [logterm: 2, index: 5] at term 3: lease is not expired (remaining \
             ticks: 7)",
        );
    }

    #[test]
    fn other_messages_match_etcd() {
        let (from, to) = (OTHER, OTHER);
        check(
            Notice::LaterTerm { kind: "MsgAppResp", from, message_term: Term(2), term: Term(1) },
            "68628aa0eea41998 [term: 1] received a MsgAppResp message with higher term from \
             286e74436b83a06a [term: 2]",
        );
        check(
            Notice::EarlierTerm { kind: "MsgVote", from, message_term: Term(8), term: Term(11) },
            "68628aa0eea41998 [term: 11] ignored a MsgVote message with lower term from \
             286e74436b83a06a [term: 8]",
        );
        check(
            Notice::Started {
                peers: vec![OTHER, ID],
                term: Term(6),
                commit: Index(9),
                applied: Index(0),
                last: entry(2, 9),
            },
            "newRaft 68628aa0eea41998 [peers: [286e74436b83a06a,68628aa0eea41998], term: 6, \
             commit: 9, applied: 0, lastindex: 9, lastterm: 2]",
        );
        check(
            Notice::Configured { voters: vec![OTHER, ID], learners: vec![NodeId(3)] },
            "68628aa0eea41998 switched to configuration \
             voters=(2913393841870708842 7521726751465281944) learners=(3)",
        );
        check(
            Notice::TransferStarted { to, term: Term(12) },
            "68628aa0eea41998 [term 12] starts to transfer leadership to 286e74436b83a06a",
        );
        check(
            Notice::DiskStalled { to, term: Term(12) },
            "68628aa0eea41998 [term 12] rejects proposals and transfers leadership to \
             286e74436b83a06a because its log write did not complete within an election \
             timeout",
        );
        check(
            Notice::TimeoutNowSent { to, was_caught_up: true },
            "68628aa0eea41998 sends MsgTimeoutNow to 286e74436b83a06a immediately as \
             286e74436b83a06a already has up-to-date log",
        );
        check(
            Notice::SnapshotReceived { accepted: true, id: entry(2, 7), commit: Index(7) },
            "68628aa0eea41998 [commit: 7] restored snapshot [index: 7, term: 2]",
        );
    }

    #[test]
    fn leader_change_messages_match_etcd() {
        let line = |before, now| leader_record(ID, before, now, Term(7)).message.into_owned();
        let (none, id) = (NodeId::NONE, "68628aa0eea41998");
        assert_eq!(line(none, OTHER), format!("raft.node: {id} elected leader {OTHER} at term 7"));
        assert_eq!(line(ID, none), format!("raft.node: {id} lost leader {id} at term 7"));
        let changed = format!("raft.node: {id} changed leader from {id} to {OTHER} at term 7");
        assert_eq!(line(ID, OTHER), changed);
    }

    #[test]
    fn lost_quorum_is_a_warning() {
        let record = notice_record(ID, &Notice::QuorumLost);
        assert_eq!(record.level, Level::Warn);
        let text = "68628aa0eea41998 stepped down to follower since quorum is not active";
        assert_eq!(record.message, text);
    }
}
