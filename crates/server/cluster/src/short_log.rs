//! Runs the rule of `quoin_datadir::short_log` against the other voters.
//!
//! A member with a short log sends `GET /quoin/short-log?<report>` to each of them, and one in the
//! same state responds with its own report. A report is the cluster ID, the member ID, and the term
//! and index of the last entry, in hexadecimal and separated by `-`.
//!
//! Both sides remember a report, because a member that has decided to start responds no more.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use http::Response;
use parking_lot::Mutex;
use quoin_datadir::short_log::{ShortLog, VoterSurvey};
use quoin_peer::{Dialer, StartupHandler};
use quoin_raft::{EntryId, Index, NodeId, Term};
use tokio::time::{Instant, sleep};

use crate::peer_http::PeerPort;
use crate::rebuild::wait_for_peer_quorum;

const PATH: &str = "/quoin/short-log";

const PAUSE: Duration = Duration::from_millis(250);

/// The reason that a member with a short log stops waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShortLogOutcome {
    /// A quorum needs the member, which must start without the lost entries.
    Needed,
    /// The other voters are a healthy majority, so they have every committed entry.
    Spared,
}

/// A member with a short log, and what it has learned about the other voters.
#[derive(Debug)]
pub struct ShortLogMember {
    log: ShortLog,
    survey: Mutex<VoterSurvey>,
}

impl ShortLogMember {
    /// Creates a member that has not asked any voter yet.
    #[must_use]
    pub fn new(log: ShortLog) -> Arc<Self> {
        Arc::new(Self { log, survey: Mutex::default() })
    }

    /// Returns the handler that must serve the peer port during [`Self::wait`].
    #[must_use]
    pub fn handler(self: &Arc<Self>) -> StartupHandler {
        let member = Arc::clone(self);
        Arc::new(move |request| {
            let mut response = None;
            if request.uri().path() == PATH {
                member.record(request.uri().query().unwrap_or_default());
                response = Some(Response::new(member.report()));
            }
            Box::pin(async move { response })
        })
    }

    /// Waits until the member must start, or the other voters have a quorum without it.
    ///
    /// # Errors
    /// Returns a message for the operator if neither happens.
    pub async fn wait(&self, dialer: &Dialer) -> Result<ShortLogOutcome, String> {
        let urls: Vec<String> = self.log.other_voters.values().flatten().cloned().collect();

        // The wait for a quorum has a time limit, which bounds the other wait too.
        let quorum = tokio::select! {
            biased;
            () = self.until_needed(dialer) => return Ok(ShortLogOutcome::Needed),
            quorum = wait_for_peer_quorum(dialer, &urls, &self.log.metadata) => quorum,
        };
        match quorum {
            Ok(()) => Ok(ShortLogOutcome::Spared),
            // With two voters, that wait fails as soon as the other one runs.
            Err(_) if self.start_delay(dialer).await.is_some() => Ok(ShortLogOutcome::Needed),
            Err(reason) => Err(reason),
        }
    }

    /// Waits until enough voters for a quorum have responded for as long as the rule demands.
    async fn until_needed(&self, dialer: &Dialer) {
        let mut possible_since = None;
        loop {
            if let Some(delay) = self.start_delay(dialer).await {
                let since = possible_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= delay {
                    return;
                }
            } else {
                possible_since = None;
            }
            sleep(PAUSE).await;
        }
    }

    /// Asks each other voter once, and applies the rule.
    async fn start_delay(&self, dialer: &Dialer) -> Option<Duration> {
        let voters = &self.log.other_voters;
        let answers = join_all(voters.values().map(|urls| self.ask(dialer, urls))).await;
        let running = voters.keys().zip(answers).filter(|(_, is_running)| *is_running);

        let mut survey = self.survey.lock();
        survey.running = running.map(|(id, _)| *id).collect();
        self.log.start_delay(&survey)
    }

    /// Exchanges reports with the voter at `urls`. Returns whether it is running instead.
    async fn ask(&self, dialer: &Dialer, urls: &[String]) -> bool {
        let path = format!("{PATH}?{}", self.report());
        for port in urls.iter().map(|url| PeerPort::new(dialer, url)) {
            if let Ok(response) = port.get(&path).await {
                self.record(&String::from_utf8_lossy(&response.body));
                return false;
            }
            if port.cluster(self.log.metadata.cluster).await.is_ok() {
                return true;
            }
        }
        false
    }

    fn report(&self) -> String {
        let ShortLog { metadata, last, .. } = &self.log;
        format!("{:x}-{:x}-{:x}-{:x}", metadata.cluster, metadata.node.0, last.term.0, last.index.0)
    }

    /// Remembers `report`, if it is valid and from another voter of this cluster.
    fn record(&self, report: &str) {
        let numbers = report.split('-').map(|digits| u64::from_str_radix(digits, 16).ok());
        let numbers: Option<Vec<u64>> = numbers.collect();
        let Some(&[cluster, id, term, index]) = numbers.as_deref() else { return };

        if cluster == self.log.metadata.cluster && self.log.other_voters.contains_key(&NodeId(id)) {
            let last = EntryId { index: Index(index), term: Term(term) };
            self.survey.lock().short.insert(NodeId(id), last);
        }
    }
}

#[cfg(test)]
mod tests {
    use quoin_wal::WalMetadata;

    use super::*;

    const LAST: EntryId = EntryId { index: Index(30), term: Term(2) };

    fn member(cluster: u64, id: u64) -> Arc<ShortLogMember> {
        let metadata = WalMetadata { node: NodeId(id), cluster };
        let others = [1, 2].into_iter().filter(|other| *other != id);
        let other_voters = others.map(|other| (NodeId(other), Vec::new())).collect();
        ShortLogMember::new(ShortLog { metadata, last: LAST, is_voter: true, other_voters })
    }

    #[test]
    fn only_the_report_of_another_voter_counts() {
        let own = member(7, 1);
        for stranger in [member(8, 2), member(7, 3), member(7, 1)] {
            own.record(&stranger.report());
        }
        for invalid in ["", "7-2", "7-2-x-1", "7-2-1-1-1"] {
            own.record(invalid);
        }
        assert!(own.survey.lock().short.is_empty());

        own.record(&member(7, 2).report());
        assert_eq!(own.survey.lock().short, [(NodeId(2), LAST)].into());
    }
}
