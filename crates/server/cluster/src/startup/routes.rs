//! The peer routes of a waiting member. Each case serves one, and requests it from other waiting
//! members. Any other request gets status 503.
//!
//! | case | route | response |
//! |---|---|---|
//! | blank | `/quoin/founding` | the cluster ID, if it has the permission to found that cluster |
//! | forced | `/quoin/forced` | the cluster ID, and the number of its process |
//! | short log | `/quoin/short-log?<report>` | its own report |
//!
//! A report is the cluster ID, the member ID, and the term and index of the last entry, in
//! hexadecimal and separated by `-`.

use std::sync::Arc;

use http::{HeaderMap, Response, Uri};
use quoin_datadir::short_log::ShortLog;
use quoin_node::startup::StartCase;
use quoin_node::survey::PeerAnswer;
use quoin_peer::{StartupHandler, sender_url};
use quoin_raft::{EntryId, Index, NodeId, Term};

use super::WaitingMember;
use crate::transport::peer_http::{PeerPort, identify};

pub(crate) const FOUNDING_PATH: &str = "/quoin/founding";
const FORCED_PATH: &str = "/quoin/forced";
const SHORT_LOG_PATH: &str = "/quoin/short-log";

impl WaitingMember {
    /// Returns the handler that must serve the peer port during [`Self::wait`].
    #[must_use]
    pub fn handler(self: &Arc<Self>) -> StartupHandler {
        let member = Arc::clone(self);
        Arc::new(move |request| {
            member.record_caller(request.headers());
            let response = member.respond(request.uri());
            Box::pin(async move { response })
        })
    }

    fn respond(&self, target: &Uri) -> Option<Response<String>> {
        let empty = Response::new(String::new());
        match (&self.case, target.path()) {
            (StartCase::Blank(node), FOUNDING_PATH) => Some(match node.permitted_cluster() {
                Some(cluster) => identify(empty, cluster, None),
                None => empty,
            }),
            (StartCase::Forced(force), FORCED_PATH) => {
                Some(identify(empty, force.metadata.cluster, Some(self.process)))
            }
            (StartCase::ShortLog(log), SHORT_LOG_PATH) => {
                self.record_report(log, target.query().unwrap_or_default());
                Some(Response::new(report(log)))
            }
            _ => None,
        }
    }

    /// Asks another member that has yet to open its data whether it has the same case.
    pub(super) async fn ask_waiting(&self, port: PeerPort<'_>) -> PeerAnswer {
        match &self.case {
            StartCase::Blank(node) => {
                let Ok(response) = port.get(FOUNDING_PATH).await else {
                    return PeerAnswer::Starting;
                };
                let permitted = node.permitted_cluster();
                let agrees = permitted.is_some_and(|id| response.expect(id, None).is_ok());
                if agrees { PeerAnswer::Founder } else { PeerAnswer::Blank }
            }
            StartCase::Forced(force) => {
                let response = port.get(FORCED_PATH).await;
                match response.and_then(|it| it.expect(force.metadata.cluster, None)) {
                    Ok(_) => PeerAnswer::Forcing,
                    Err(_) => PeerAnswer::Starting,
                }
            }
            StartCase::ShortLog(log) => {
                if let Ok(response) = port.get(&format!("{SHORT_LOG_PATH}?{}", report(log))).await {
                    self.record_report(log, &String::from_utf8_lossy(&response.body));
                }
                PeerAnswer::Starting
            }
            StartCase::Corrupt(_) => PeerAnswer::Starting,
        }
    }

    /// Returns whether this process responds at `port`. Only a forced member can tell.
    pub(super) async fn is_at(&self, port: PeerPort<'_>) -> bool {
        let StartCase::Forced(force) = &self.case else { return false };
        let response = port.get(FORCED_PATH).await;
        response.and_then(|it| it.expect(force.metadata.cluster, Some(self.process))).is_ok()
    }

    /// Remembers the sender of a request. A founder with the permission asks only the others.
    fn record_caller(&self, headers: &HeaderMap) {
        let is_founder =
            matches!(&self.case, StartCase::Blank(it) if it.permitted_cluster().is_some());
        if let Some(url) = sender_url(headers).filter(|_| !is_founder) {
            self.callers.lock().add_node(url, true);
        }
    }

    /// Remembers `report`, if it is valid and from another voter of the cluster of `log`.
    fn record_report(&self, log: &ShortLog, report: &str) {
        self.short_logs.lock().extend(parse_report(log, report));
    }
}

fn report(log: &ShortLog) -> String {
    let ShortLog { metadata, last, .. } = log;
    format!("{:x}-{:x}-{:x}-{:x}", metadata.cluster, metadata.node.0, last.term.0, last.index.0)
}

fn parse_report(own: &ShortLog, report: &str) -> Option<(NodeId, EntryId)> {
    let numbers = report.split('-').map(|digits| u64::from_str_radix(digits, 16).ok());
    let numbers: Vec<u64> = numbers.collect::<Option<_>>()?;
    let &[cluster, id, term, index] = numbers.as_slice() else { return None };

    let is_voter = cluster == own.metadata.cluster && own.other_voters.contains_key(&NodeId(id));
    is_voter.then_some((NodeId(id), EntryId { index: Index(index), term: Term(term) }))
}

#[cfg(test)]
mod tests {
    use quoin_wal::WalMetadata;

    use super::*;

    const LAST: EntryId = EntryId { index: Index(30), term: Term(2) };

    fn log(cluster: u64, id: u64) -> ShortLog {
        let metadata = WalMetadata { node: NodeId(id), cluster };
        let others = [1, 2].into_iter().filter(|other| *other != id);
        let other_voters = others.map(|other| (NodeId(other), Vec::new())).collect();
        ShortLog { metadata, last: LAST, is_voter: true, other_voters }
    }

    #[test]
    fn only_the_report_of_another_voter_counts() {
        let own = log(7, 1);
        for stranger in [log(8, 2), log(7, 3), log(7, 1)] {
            assert_eq!(parse_report(&own, &report(&stranger)), None);
        }
        for invalid in ["", "7-2", "7-2-x-1", "7-2-1-1-1"] {
            assert_eq!(parse_report(&own, invalid), None);
        }
        assert_eq!(parse_report(&own, &report(&log(7, 2))), Some((NodeId(2), LAST)));
    }
}
