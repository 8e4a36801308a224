//! Logs membership and cluster version changes with etcd's messages and fields.
//!
//! Changes are found by comparing the membership before and after a turn, so they are logged
//! whether they came from an entry or from a snapshot.

use std::collections::BTreeMap;

use quoin_log::{LogRecord, record};
use quoin_store::{ClusterVersion, Member, View};

/// The membership and cluster version as last logged.
#[derive(Debug)]
pub(super) struct KnownMembers {
    cluster: String,
    local: String,
    members: BTreeMap<u64, Member>,
    version: Option<ClusterVersion>,
}

impl KnownMembers {
    /// Initializes from a recovered view, and returns the log records that describe it.
    pub(super) fn recovered(cluster_id: u64, id: u64, view: &View) -> (Self, Vec<LogRecord>) {
        let cluster = format!("{cluster_id:x}");
        let local = format!("{id:x}");
        let mut known = Self { cluster, local, members: BTreeMap::new(), version: None };

        let mut lines = Vec::new();
        for member in view.membership().members() {
            let line = known
                .member_record("recovered/added member from store")
                .with("recovered-remote-peer-id", format!("{:x}", member.id))
                .with("recovered-remote-peer-urls", member.peer_urls.clone())
                .with("recovered-remote-peer-is-learner", member.is_learner);
            lines.push(line);
            known.members.insert(member.id, member.clone());
        }

        known.version = view.membership().version();
        if let Some(version) = known.version {
            let text = minor_text(version);
            lines.push(record!(Info, "set cluster version from store", "cluster-version" => &text));
            lines.push(capabilities(&text));
        }
        (known, lines)
    }

    /// Returns log records for the changes in `view`. Compares the members only if
    /// `members_changed` is set, and the cluster version always.
    pub(super) fn update(&mut self, view: &View, members_changed: bool) -> Vec<LogRecord> {
        let mut lines = Vec::new();
        if members_changed {
            self.update_members(view, &mut lines);
        }

        let version = view.membership().version();
        if let Some(new) = version
            && version != self.version
        {
            let text = minor_text(new);
            lines.push(match self.version {
                None => self
                    .member_record("set initial cluster version")
                    .with("cluster-version", text.clone()),
                Some(old) => self
                    .member_record("updated cluster version")
                    .with("from", minor_text(old))
                    .with("to", text.clone()),
            });
            lines.push(capabilities(&text));
            self.version = version;
        }
        lines
    }

    fn update_members(&mut self, view: &View, lines: &mut Vec<LogRecord>) {
        let members = view.membership().members();
        let now: BTreeMap<u64, Member> =
            members.map(|member| (member.id, member.clone())).collect();

        for removed in self.members.values().filter(|member| !now.contains_key(&member.id)) {
            lines.push(
                self.member_record("removed member")
                    .with("removed-remote-peer-id", format!("{:x}", removed.id))
                    .with("removed-remote-peer-urls", removed.peer_urls.clone())
                    .with("removed-remote-peer-is-learner", removed.is_learner),
            );
        }

        for member in now.values() {
            lines.extend(self.change(self.members.get(&member.id), member));
        }
        self.members = now;
    }

    fn change(&self, before: Option<&Member>, now: &Member) -> Option<LogRecord> {
        let id = format!("{:x}", now.id);
        let Some(before) = before else {
            let added = self
                .member_record("added member")
                .with("added-peer-id", id)
                .with("added-peer-peer-urls", now.peer_urls.clone())
                .with("added-peer-is-learner", now.is_learner);
            return Some(added);
        };

        if before.is_learner && !now.is_learner {
            return Some(self.member_record("promote member").with("promoted-member-id", id));
        }
        if before.peer_urls == now.peer_urls {
            return None;
        }

        let updated = self
            .member_record("updated member")
            .with("updated-remote-peer-id", id)
            .with("updated-remote-peer-urls", now.peer_urls.clone())
            .with("updated-remote-peer-is-learner", now.is_learner);
        Some(updated)
    }

    fn member_record(&self, message: &'static str) -> LogRecord {
        record!(
            Info, message,
            "cluster-id" => &self.cluster,
            "local-member-id" => &self.local,
        )
    }
}

/// Formats a cluster version as `major.minor`; members need not agree on the patch version.
fn minor_text(version: ClusterVersion) -> String {
    format!("{}.{}", version.major, version.minor)
}

fn capabilities(version: &str) -> LogRecord {
    record!(
        Info, "enabled capabilities for version",
        "cluster-version" => version.to_owned(),
    )
}

/// Logs that the member has withdrawn from service, or has returned to it.
pub(crate) fn log_service(service: crate::Service) {
    use crate::Obstacle;

    match service.to_serving {
        None => quoin_log::info!("this member has caught up; it serves client requests again"),
        Some(Obstacle::DiskFull) => {
            quoin_log::error!("this member is short of disk space; it rejects client requests");
        }
        Some(Obstacle::DiskStalled) => {
            quoin_log::error!("this member's disk has stalled; it rejects client requests");
        }
        Some(obstacle @ Obstacle::Outsider) => {
            quoin_log::error!(
                "another side serves this cluster; this member rejects client requests",
                "reason" => obstacle.message());
        }
        Some(
            obstacle @ (Obstacle::Diverged
            | Obstacle::Starting
            | Obstacle::Rebuilding
            | Obstacle::Corrupt),
        ) => {
            quoin_log::error!("this member rejects client requests",
                "reason" => obstacle.message());
        }
    }
}

/// Logs the start or the end of a lack of disk space in the quorum. The IDs name a voter that
/// lacks space, if the quorum does.
pub(crate) fn log_quorum_space(before: quoin_raft::NodeId, full_voter: quoin_raft::NodeId) {
    if full_voter.is_none() {
        quoin_log::info!("a quorum has disk space again; accepting all writes");
    } else if before.is_none() {
        quoin_log::error!("no quorum has disk space; rejecting writes that add data",
            "alarm" => "NOSPACE", "alarm-member-id" => format!("{:x}", full_voter.0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, url: &str, is_learner: bool) -> Member {
        Member { id, peer_urls: vec![url.to_owned()], is_learner, ..Member::default() }
    }

    #[test]
    fn membership_changes_use_etcd_messages() {
        let known = KnownMembers {
            cluster: "c".to_owned(),
            local: "1".to_owned(),
            members: BTreeMap::new(),
            version: None,
        };
        let learner = member(0xab, "http://a:1", true);
        let voter = member(0xab, "http://a:1", false);
        let moved = member(0xab, "http://b:1", false);
        let message = |before, now| known.change(before, now).map(|record| record.message);
        assert_eq!(message(None, &voter).as_deref(), Some("added member"));
        assert_eq!(message(Some(&learner), &voter).as_deref(), Some("promote member"));
        assert_eq!(message(Some(&voter), &moved).as_deref(), Some("updated member"));
        assert_eq!(message(Some(&voter), &voter), None);
    }
}
