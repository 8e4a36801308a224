//! Adds, replaces and removes the witness, and gives it a new record when it needs one.
//!
//! Invariants:
//! - A record is created once, under a new random name, before that name is proposed.
//! - Only a majority replaces a lost record. A half cannot tell whether the other was recovered.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quoin_api::etcdserverpb::{AlarmRequest, InternalRaftRequest};
use quoin_log as log;
use quoin_raft::WitnessRecord;
use quoin_store::{MemberChange, Membership, Witness, WitnessChange};
use tokio::time::sleep;

use super::status::{WitnessError, WitnessRecordError};
use super::{RETRY_DELAY, WitnessClient, record};
use crate::MemberChanges;

/// Interval at which a member checks whether the witness needs a record.
pub(super) const CHECK_PERIOD: Duration = Duration::from_millis(250);
/// Number of checks for which a follower leaves that to the leader.
const FOLLOWER_CHECKS: u32 = 40;
/// Time limit for testing a store and creating a record.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);

impl WitnessClient {
    /// Makes the store at `url` the cluster's witness, in place of any other.
    ///
    /// # Errors
    /// Fails if the store is unusable, a member does not support a witness, a voter has not caught
    /// up, or the proposal fails.
    pub fn set<'a>(
        &'a self,
        changes: &'a MemberChanges,
        url: &'a str,
    ) -> BoxFuture<'a, Result<(), WitnessError>> {
        Box::pin(self.install(changes, url, None))
    }

    /// Removes the cluster's witness.
    ///
    /// # Errors
    /// Fails if there is none, or if the cluster has no quorum without it.
    pub async fn remove(&self, changes: &MemberChanges) -> Result<(), WitnessError> {
        self.member.linearize().await.map_err(WitnessError::Cluster)?;
        if self.member.view().membership().witness().is_none() {
            return Err(WitnessError::Rejected("the cluster has no witness".to_owned()));
        }
        if !changes.has_healthy_majority().await {
            let reason = "the cluster has no quorum without its witness; start or remove the \
                          missing member first";
            return Err(WitnessError::Rejected(reason.to_owned()));
        }

        self.propose(changes, WitnessChange { to: None, if_url: None }).await
    }

    /// Proposes the store at `url` as the witness, with a new record if the number of voters is
    /// even.
    ///
    /// With `if_url`, does nothing unless the current witness has that URL (empty for none), so
    /// that an automatic change cannot undo an operator's. If it equals `url`, only the record is
    /// renewed.
    async fn install(
        &self,
        changes: &MemberChanges,
        url: &str,
        if_url: Option<String>,
    ) -> Result<(), WitnessError> {
        quoin_witness::check_url(url).map_err(|it| WitnessError::Rejected(it.to_string()))?;
        self.member.linearize().await.map_err(WitnessError::Cluster)?;

        let view = self.member.view();
        // The caller's view may have been stale, and a change that does not apply drops the record.
        let current = view.membership().witness().map_or("", |witness| &witness.url);
        if if_url.as_deref().is_some_and(|expected| expected != current) {
            return Ok(());
        }

        // The voters of a record have already been checked, and one of them may be down now.
        let has_record = view.membership().witness_record().is_some();
        if let Some(id) = changes.member_without_extensions()
            && !has_record
        {
            let reason = format!("member {id:x} is down or is not a quoin that supports a witness");
            return Err(WitnessError::Rejected(reason));
        }

        let is_first = view.membership().can_tie() && !has_record;
        if is_first && !changes.health().current().await.admits_witness() {
            let reason = "every voter must be up and have caught up; see the `status` command";
            return Err(WitnessError::Rejected(reason.to_owned()));
        }

        let is_renewal = if_url.as_deref() == Some(url);
        if is_renewal && !changes.has_healthy_majority().await {
            let reason = "a new record needs a majority of the voters";
            return Err(WitnessError::Rejected(reason.to_owned()));
        }

        // If the change could not commit, it would also keep a half from electing a leader.
        if has_record && !changes.has_healthy_majority().await {
            let alarm = Some(AlarmRequest::default());
            let probe = self.member.propose(InternalRaftRequest { alarm, ..Default::default() });
            probe.await.map_err(WitnessError::Cluster)?;
        }

        let created = async {
            if !is_renewal {
                self.verify(url).await?;
            }
            if !view.membership().can_tie() {
                return Ok(None);
            }
            self.create_record(url).await.map(Some)
        };
        let record = tokio::time::timeout(SETUP_TIMEOUT, created).await;
        let record = record.unwrap_or(Err(WitnessRecordError::TimedOut));
        let record = record.map_err(WitnessError::Unusable)?;

        let to = Some(Witness { url: url.to_owned(), record });
        self.propose(changes, WitnessChange { to, if_url }).await
    }

    /// Tests on a scratch record that the store at `url` implements compare-and-swap correctly.
    async fn verify(&self, url: &str) -> Result<(), quoin_witness::Error> {
        let name = self.record_name(RandomState::new().hash_one(self.member.id));
        self.store(url)?.verify(&format!("{name}-test")).await
    }

    /// Creates an empty witness record under a new random ID, and returns that ID.
    async fn create_record(&self, url: &str) -> Result<u64, WitnessRecordError> {
        let store = self.store(url)?;
        let id = RandomState::new().hash_one(self.member.id);
        let name = self.record_name(id);

        let created = store.write(&name, record::encode(&WitnessRecord::default()), None).await?;
        if created { Ok(id) } else { Err(WitnessRecordError::Exists(name)) }
    }

    async fn propose(
        &self,
        changes: &MemberChanges,
        change: WitnessChange,
    ) -> Result<(), WitnessError> {
        let proposed = changes.propose(&MemberChange::Witness(change)).await;
        proposed.map(drop).map_err(WitnessError::Cluster)
    }

    /// Gives the witness a new record whenever it needs one. Never returns.
    ///
    /// Also installs `flag`, the value of `--witness`, until this process has seen a witness. A
    /// follower acts only after it has left the leader time to do so.
    pub async fn maintain(self: Arc<Self>, changes: MemberChanges, flag: String) {
        let mut flag = if flag.is_empty() { None } else { Some(flag) };
        let mut known = None;
        let mut due_checks = 0;
        let mut poller = self.member.view_changes.poller(CHECK_PERIOD);

        loop {
            poller.next(flag.is_some() || known.is_some()).await;
            let membership = self.member.view().membership().clone();
            if membership.witness() != known.as_ref() {
                known = membership.witness().cloned();
                self.log_change(known.as_ref());
            }

            if let Some(witness) = &known
                && let Some(unused) = flag.take()
                && unused != witness.url
            {
                log::warn!("ignoring --witness; the cluster already has another witness",
                    "flag" => unused, "url" => witness.url.clone());
            }

            let due = self.due_url(&membership).or(flag.as_deref());
            due_checks =
                if due.is_some() && self.member.leader() != 0 { due_checks + 1 } else { 0 };
            let checks_min = if self.member.is_leader() { 1 } else { FOLLOWER_CHECKS };
            let Some(url) = due else { continue };
            if due_checks < checks_min {
                continue;
            }

            let if_url = known.as_ref().map(|witness| witness.url.clone()).unwrap_or_default();
            let error = self.install(&changes, url, Some(if_url)).await.err();
            let before =
                std::mem::replace(&mut self.observations.lock().setup_error, error.clone());
            due_checks = 0;

            if let Some(error) = error {
                if before.as_ref() != Some(&error) {
                    log::warn!("failed to set up the witness; retrying",
                        "url" => url.to_owned(), "error" => error.to_string());
                }
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Returns the witness's URL if this voter should create a record: the number of voters is
    /// even, and the record is unset, missing or retired.
    fn due_url<'a>(&self, membership: &'a Membership) -> Option<&'a str> {
        let witness = membership.witness()?;
        if !membership.can_tie() {
            return None;
        }

        let is_due = witness.record.is_none_or(|name| self.observations.lock().is_lost(name));
        if is_due && !self.member.is_learner() { Some(&witness.url) } else { None }
    }

    fn log_change(&self, now: Option<&Witness>) {
        match now {
            Some(Witness { url, record }) => log::info!("witness changed", "url" => url.clone(),
                "record" => record.map(|name| self.record_name(name)).unwrap_or_default()),
            None => log::info!("witness removed"),
        }
    }
}
