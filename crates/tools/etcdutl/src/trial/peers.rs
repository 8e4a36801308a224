//! Reads the versions, metrics and keys of all members, for the preflight.
//!
//! A member that does not respond is left out until the next round, so that it delays the trial
//! once per round at most.

use std::collections::BTreeMap;
use std::time::Duration;

use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_client::Error;
use quoin_diagnose::ScrapedMetrics;

use super::keys::KeyPage;
use super::preflight::{Preflight, SurveyedMember};
use super::setup::Trial;
use crate::remote_member::RemoteMember;

const METRICS_TIMEOUT: Duration = Duration::from_secs(5);

/// The other members of the cluster.
#[derive(Default)]
pub(super) struct Peers(BTreeMap<u64, Peer>);

struct Peer {
    name: String,
    remote: RemoteMember,
    /// Whether the member is a voter that has responded throughout this round.
    serves_keys: bool,
}

impl Peers {
    /// Starts a round with `members`, of which the trial reads the WAL of `own_id`.
    pub(super) fn survey(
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

            preflight.expect_agreement(&member.name);
            let remote = known.remove(&member.id).map(|peer| peer.remote);
            let remote = remote.filter(|remote| remote.endpoint == *url);
            let Some(remote) = remote.or_else(|| RemoteMember::connect(url, &trial.options).ok())
            else {
                surveyed.push(SurveyedMember { name: member.name.clone(), ..Default::default() });
                continue;
            };

            let found = survey(trial, &remote, member);
            let serves_keys = found.version.is_some() && !member.is_learner;
            self.0.insert(member.id, Peer { name: member.name.clone(), remote, serves_keys });
            surveyed.push(found);
        }
        surveyed
    }

    /// Compares each member with `page`, which is known to match the trial's own member.
    pub(super) fn compare(&mut self, page: &KeyPage, preflight: &mut Preflight) {
        let revision = page.request.revision;
        for peer in self.0.values_mut().filter(|peer| peer.serves_keys) {
            let read = peer.remote.client.range(page.request.clone());
            let difference = match peer.remote.runtime.block_on(read) {
                Ok(response) => {
                    let first = page.differences(&response).into_iter().next();
                    first.map(|it| format!("key {} differs at revision {revision}", it.name))
                }
                // The read is linearizable, so the member has applied the same entries.
                Err(Error::Server(EtcdError::FutureRevision)) => {
                    Some(format!("it lacks revision {revision}"))
                }
                Err(error) => {
                    peer.serves_keys = error.is_compacted();
                    continue;
                }
            };
            preflight.check_agreement(&peer.name, difference);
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

    let tls = trial.options.tls.clone().unwrap_or_default();
    let url = format!("{}/metrics", remote.endpoint.trim_end_matches('/'));
    let fetch = async {
        tokio::time::timeout(METRICS_TIMEOUT, quoin_client::v2::fetch(&url, &tls, METRICS_TIMEOUT))
            .await
    };
    let page = remote.runtime.block_on(fetch).ok().and_then(Result::ok).unwrap_or_default();
    let metrics = ScrapedMetrics::read(&String::from_utf8_lossy(&page));
    SurveyedMember { name, version: Some(status.version), metrics }
}
