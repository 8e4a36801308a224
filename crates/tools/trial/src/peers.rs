//! Compares the other members with the trial's store, and reads the versions and metrics of all.
//!
//! A member that does not respond is left out until the next round, so that it delays the trial
//! once per round at most. It counts as compared after one round and one whole pass over the keys.

use std::collections::BTreeMap;

use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_backup::RemoteMember;
use quoin_client::Error;
use quoin_diagnose::ScrapedMetrics;
use quoin_store::View;

use crate::keys::{ALL_KEYS, KeyPage};
use crate::preflight::{Agreement, Preflight, SurveyedMember};
use crate::setup::Trial;
use crate::tables::{TableReader, UnmatchedRows};

/// The other members of the cluster.
#[derive(Default)]
pub(crate) struct Peers(BTreeMap<u64, Peer>);

struct Peer {
    name: String,
    remote: RemoteMember,
    /// Whether the member is a voter that has responded throughout this round.
    is_serving: bool,
    /// The rows of this round, until it is finished.
    rows: Option<UnmatchedRows>,
    has_finished_round: bool,
    /// Whether the member has served every page of the running pass.
    is_in_pass: bool,
    has_finished_pass: bool,
}

impl Peers {
    /// Starts a round with `members`, of which the trial reads the WAL of `own_id`.
    pub(crate) fn survey(
        &mut self,
        trial: &Trial,
        own_id: u64,
        members: &[pb::Member],
        preflight: &mut Preflight,
    ) -> Vec<SurveyedMember> {
        let mut known = std::mem::take(&mut self.0);
        let mut surveyed = Vec::new();
        // A member that has not started has no client URL.
        for (member, url) in members.iter().filter_map(|it| Some((it, it.client_ur_ls.first()?))) {
            if member.id == own_id {
                surveyed.push(survey(trial, &trial.member, member));
                continue;
            }

            preflight.check_agreement(&member.name, Agreement::NotCompared);
            let peer = known.remove(&member.id).filter(|peer| peer.remote.endpoint == *url);
            let Some(mut peer) = peer.or_else(|| Peer::connect(trial, &member.name, url)) else {
                surveyed.push(SurveyedMember { name: member.name.clone(), ..Default::default() });
                continue;
            };

            let found = survey(trial, &peer.remote, member);
            peer.is_serving = found.version.is_some() && !member.is_learner;
            self.0.insert(member.id, peer);
            surveyed.push(found);
        }
        surveyed
    }

    /// Reads the tables of each member, as `own` does for the trial's.
    pub(crate) fn read_tables(&mut self, own: &TableReader<'_>) {
        for peer in self.0.values_mut() {
            let reader = TableReader { member: &peer.remote, ..*own };
            peer.rows = if peer.is_serving { reader.read().ok() } else { None };
            peer.is_serving = peer.rows.is_some();
        }
    }

    /// Returns the rows of all members in this round.
    pub(crate) fn rows(&mut self) -> impl Iterator<Item = &mut UnmatchedRows> {
        self.0.values_mut().filter_map(|peer| peer.rows.as_mut())
    }

    /// Reports the rows that have matched no state up to `view`, which matches the trial's member.
    pub(crate) fn finish_round(&mut self, view: &View, preflight: &mut Preflight) {
        for peer in self.0.values_mut() {
            let Some(rows) = peer.rows.take() else { continue };
            peer.has_finished_round = true;
            peer.report_if_compared(preflight);

            let Some(first) = rows.differences(view).into_iter().next() else { continue };
            let difference = format!(
                "{} {} is {} there, and {} here",
                first.kind, first.name, first.etcd, first.quoin
            );
            let agreement = if rows.is_tolerated() {
                Agreement::Tolerated(difference)
            } else {
                Agreement::Diverged(difference)
            };
            preflight.check_agreement(&peer.name, agreement);
        }
    }

    /// Compares each member with `page`, which is known to match the trial's own member.
    pub(crate) fn compare(&mut self, page: &KeyPage, preflight: &mut Preflight) {
        for peer in self.0.values_mut() {
            let is_compared = peer.is_serving && peer.compare(page, preflight);
            let is_first_page = page.request.key == ALL_KEYS;
            peer.is_in_pass = is_compared && (peer.is_in_pass || is_first_page);
            peer.has_finished_pass |= peer.is_in_pass && page.next.is_none();
            peer.report_if_compared(preflight);
        }
    }
}

impl Peer {
    fn connect(trial: &Trial, name: &str, url: &str) -> Option<Self> {
        Some(Self {
            name: name.to_owned(),
            remote: RemoteMember::connect(url, &trial.options).ok()?,
            is_serving: false,
            rows: None,
            has_finished_round: false,
            is_in_pass: false,
            has_finished_pass: false,
        })
    }

    /// Returns whether the member has served the page.
    fn compare(&mut self, page: &KeyPage, preflight: &mut Preflight) -> bool {
        let revision = page.request.revision;
        let read = self.remote.client.range(page.request.clone());
        let difference = match self.remote.runtime.block_on(read) {
            Ok(response) => {
                let first = page.differences(&response).into_iter().next();
                first.map(|it| format!("key {} differs at revision {revision}", it.name))
            }
            // The read is linearizable, so the member has applied the same entries.
            Err(Error::Server(EtcdError::FutureRevision)) => {
                Some(format!("it lacks revision {revision}"))
            }
            Err(error) => {
                self.is_serving = error.is_compacted();
                return false;
            }
        };

        if let Some(difference) = difference {
            preflight.check_agreement(&self.name, Agreement::Diverged(difference));
        }
        true
    }

    fn report_if_compared(&self, preflight: &mut Preflight) {
        if self.has_finished_round && self.has_finished_pass {
            preflight.check_agreement(&self.name, Agreement::Equal);
        }
    }
}

fn survey(trial: &Trial, remote: &RemoteMember, member: &pb::Member) -> SurveyedMember {
    let name = member.name.clone();
    // A URL such as `localhost` leads to another member.
    let is_member = |it: &pb::StatusResponse| it.header.is_some_and(|it| it.member_id == member.id);
    let status = async {
        if remote.client.token().is_none() {
            remote.client.authenticate().await?;
        }
        remote.client.status(&remote.endpoint).await
    };
    let Some(status) = remote.call(status).ok().filter(is_member) else {
        return SurveyedMember { name, ..SurveyedMember::default() };
    };

    let metrics = ScrapedMetrics::read(&trial.fetch(remote, "/metrics"));
    SurveyedMember { name, version: Some(status.version), metrics }
}
