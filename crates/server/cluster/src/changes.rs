//! Changes of the members that an operator asks for.
//!
//! The order is etcd's: first whether the cluster survives the change (`quorum`), as far as this
//! member sees; then the entry. Whether the change is still valid is decided where it is applied,
//! because another one may have been made in between.
//!
//! Not here: the forms of requests and responses, and what a change does to the store.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quoin_api::error::Error;
use quoin_config::Config;
use quoin_log::{self as log, record};
use quoin_node::raft::NodeId;
use quoin_node::{Failure, MemberChange};
use quoin_peer::Transport;
use quoin_runtime::{Input, Member, error_of};
use quoin_store::{self as store, DEFAULT_MAX_LEARNERS, EntryReply, member_id};
use tokio::time::{Instant, sleep, timeout};

use crate::promotion;
use crate::quorum::{self, Voter};

/// How long a member must have been connected to be counted on, as in etcd.
const HEALTHY_SINCE: Duration = Duration::from_secs(5);
/// How often a transfer of leadership looks whether it has happened.
const TRANSFER_POLL: Duration = Duration::from_millis(10);
/// The pause before the leader is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How often a member looks for deferred learners.
const DEFERRED_POLL: Duration = Duration::from_millis(200);
/// How often a leader looks for learners to promote.
const AUTO_PROMOTE_PERIOD: Duration = Duration::from_secs(1);

/// What the log says of a change that the cluster may not survive.
struct RefusalTexts {
    not_enough_started: &'static str,
    unhealthy: &'static str,
}

const ADD_REFUSED: RefusalTexts = RefusalTexts {
    not_enough_started: "rejecting member add request; not enough healthy members",
    unhealthy: "rejecting member add request; local member has not been connected to majority \
                peers, reconfigure breaks active quorum",
};
const REMOVE_REFUSED: RefusalTexts = RefusalTexts {
    not_enough_started: "rejecting member remove request; not enough healthy members",
    unhealthy: "rejecting member remove request; local member has not been connected to all \
                peers, reconfigure breaks active quorum",
};
const PROMOTE_REFUSED: RefusalTexts = RefusalTexts {
    not_enough_started: "rejecting member promote request; not enough healthy members",
    // Only the leader promotes, and it is connected to a quorum.
    unhealthy: "rejecting member promote request; not enough healthy members",
};

/// Carries out changes of members, whoever asks for them.
#[derive(Clone)]
pub struct MemberChanges {
    member: Arc<Member>,
    transport: Arc<Transport>,
    is_strict: bool,
    max_learners: usize,
    election_timeout: Duration,
    /// How long the leader may be looked for.
    patience: Duration,
}

impl std::fmt::Debug for MemberChanges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemberChanges").field("is_strict", &self.is_strict).finish_non_exhaustive()
    }
}

impl MemberChanges {
    /// Changes that are proposed by `member`. Those that only the leader can make are passed on to
    /// it, for as long as `patience` lasts.
    pub fn new(
        member: Arc<Member>,
        transport: Arc<Transport>,
        config: &Config,
        patience: Duration,
    ) -> Self {
        let election_timeout = Duration::from_millis(config.election_timeout as u64);
        let is_strict = config.strict_reconfig_check;
        let max_learners = usize::try_from(config.max_learners).unwrap_or(0);
        Self { member, transport, is_strict, max_learners, election_timeout, patience }
    }

    /// Adds a member at these URLs, which has not started yet. Returns it, and all members.
    ///
    /// # Errors
    /// If the cluster may not survive it, or the change is not valid.
    pub async fn add(
        &self,
        peer_urls: Vec<String>,
        is_learner: bool,
    ) -> Result<(store::Member, Vec<store::Member>), Error> {
        let id = member_id(&peer_urls, "", Some(unix_seconds()));
        let new = store::Member { id, peer_urls, is_learner, ..store::Member::default() };
        if self.is_strict {
            let safe = quorum::check_add(&self.voters(), is_learner);
            safe.inspect_err(|error| self.log_refusal(&ADD_REFUSED, id, *error))?;
        }
        if is_learner {
            self.member.linearize().await?;
            self.member.view().membership().validate_learner(&new, self.max_learners)?;
        }
        let change = if is_learner && self.max_learners > DEFAULT_MAX_LEARNERS {
            MemberChange::AddCheckedLearner(new.clone())
        } else {
            MemberChange::Add(new.clone())
        };
        Ok((new, self.propose(&change).await?))
    }

    /// Admits the learners that etcd members accepted under a `--max-learners` above the default
    /// and that apply deferred. etcd rejects the repeated addition as a duplicate. Never returns.
    pub async fn admit_deferred_learners(self) {
        // Each is judged once: a learner that was over the limit must not appear when a slot frees.
        let mut judged = BTreeSet::new();
        loop {
            sleep(DEFERRED_POLL).await;
            let deferred = self.member.view().membership().deferred_learners().to_vec();
            judged.retain(|(id, _)| deferred.iter().any(|learner| learner.id == *id));
            for learner in deferred {
                let key = (learner.id, learner.name.is_empty());
                if !judged.contains(&key) && self.admit(learner).await.is_ok() {
                    judged.insert(key);
                }
            }
        }
    }

    /// Adds a deferred learner if it qualifies. Returns an error if the caller should retry.
    async fn admit(&self, learner: store::Member) -> Result<(), Error> {
        // A learner that has published its name is running, so the cluster accepted it.
        let limit = if learner.name.is_empty() { self.max_learners } else { usize::MAX };
        if limit <= DEFAULT_MAX_LEARNERS {
            return Ok(());
        }
        self.member.linearize().await?;
        if self.member.view().membership().validate_learner(&learner, limit).is_ok() {
            self.propose(&MemberChange::AddCheckedLearner(learner)).await?;
        }
        Ok(())
    }

    /// Removes a member for good. Returns those that stay.
    ///
    /// # Errors
    /// As [`Self::add`].
    pub async fn remove(&self, id: u64) -> Result<Vec<store::Member>, Error> {
        let voters = self.voters();
        // Without a voter nothing could ever be changed again.
        let is_last = matches!(voters[..], [voter] if voter.id == id);
        let is_learner = self.member.view().membership().member(id).is_some_and(|it| it.is_learner);
        if is_last || (self.is_strict && !is_learner) {
            let is_down = id != self.member.id && self.transport.active_since(id).is_none();
            let safe = quorum::check_remove(&voters, id, is_down);
            safe.inspect_err(|error| self.log_refusal(&REMOVE_REFUSED, id, *error))?;
        }
        if id == self.member.leader() {
            self.replace_leader().await;
        }
        self.propose(&MemberChange::Remove(id)).await
    }

    /// Tells the cluster where a member can be reached from now on. Returns all members.
    ///
    /// # Errors
    /// If the change is not valid.
    pub async fn update(
        &self,
        id: u64,
        peer_urls: Vec<String>,
    ) -> Result<Vec<store::Member>, Error> {
        self.propose(&MemberChange::Update { id, peer_urls }).await
    }

    /// Makes a learner a voter. Only the leader knows whether it is ready, so it is asked if this
    /// member does not lead, with the token of the client: etcd asks for it once more. Returns all
    /// members.
    ///
    /// # Errors
    /// As [`Self::add`], and if the learner has not caught up.
    pub async fn promote(&self, id: u64, token: Option<&str>) -> Result<Vec<store::Member>, Error> {
        let give_up = Instant::now() + self.patience;
        loop {
            match self.promote_here(id).await {
                Err(Error::NotLeader) => {}
                outcome => return outcome,
            }
            let view = self.member.view();
            let leader = view.membership().member(self.member.leader());
            for url in leader.iter().flat_map(|leader| &leader.peer_urls) {
                let left = give_up.saturating_duration_since(Instant::now());
                let dialer = self.transport.dialer();
                if let Some(outcome) = promotion::ask(dialer, url, id, token, left).await {
                    return outcome;
                }
            }
            if Instant::now() >= give_up {
                return Err(Error::Timeout);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Promotes each learner that has caught up, whenever this member leads. Never ends.
    pub async fn auto_promote(self) {
        loop {
            sleep(AUTO_PROMOTE_PERIOD).await;
            if !self.member.is_leader() || quorum::check_promote(&self.voters()).is_err() {
                continue;
            }
            for id in self.connected_learners() {
                // Consensus refuses one that is still behind, which is no failure here.
                if self.propose(&MemberChange::Promote(id)).await.is_ok() {
                    self.member.metrics.consensus.learners_promoted.add(1);
                    log::info!("promoted a learner that has caught up",
                        "member-id" => format!("{id:x}"));
                }
            }
        }
    }

    /// The learners that run. One that caught up and then stopped must not become a voter: in a
    /// cluster of one, that would end the quorum.
    fn connected_learners(&self) -> Vec<u64> {
        let view = self.member.view();
        let started = view.membership().members().filter(|it| it.is_learner && !it.name.is_empty());
        started.map(|learner| learner.id).filter(|id| self.is_connected(*id)).collect()
    }

    /// Promotes if this member leads; else it is refused with [`Error::NotLeader`].
    pub(crate) async fn promote_here(&self, id: u64) -> Result<Vec<store::Member>, Error> {
        if !self.member.is_leader() {
            return Err(Error::NotLeader);
        }
        let outcome = self.promote_as_leader(id).await;
        let metrics = &self.member.metrics.consensus;
        match &outcome {
            Ok(_) => metrics.learners_promoted.add(1),
            Err(error) => metrics.promotion_failed(error.to_string()),
        }
        outcome
    }

    async fn promote_as_leader(&self, id: u64) -> Result<Vec<store::Member>, Error> {
        if self.is_strict {
            let safe = quorum::check_promote(&self.voters());
            safe.inspect_err(|error| self.log_refusal(&PROMOTE_REFUSED, id, *error))?;
        }
        self.propose(&MemberChange::Promote(id)).await
    }

    async fn propose(&self, change: &MemberChange) -> Result<Vec<store::Member>, Error> {
        // A leader takes no change before it has applied an entry of its own term. After an
        // election that is soon, and whoever can read knows that it has happened.
        self.member.linearize().await?;
        let applied =
            self.member.change_members(change).await.map_err(|failure| match failure {
                Failure::NotLeader => Error::NotLeader,
                other => error_of(other),
            })?;
        match applied.reply()? {
            EntryReply::Members(members) => Ok(members),
            _ => Err(Error::UnknownMethod),
        }
    }

    /// Has another voter lead before the leader is removed. A leader that applied its own removal
    /// and failed before the others knew could leave them waiting for its vote.
    async fn replace_leader(&self) {
        let own = self.member.id;
        let target = if self.member.is_leader() {
            let others = self.voters().into_iter().filter(|voter| voter.id != own);
            let since = |voter: Voter| Some((self.transport.active_since(voter.id)?, voter.id));
            others.filter_map(since).min().map(|(_, id)| id)
        } else {
            Some(own)
        };
        let Some(target) = target else { return };
        let moved = async {
            // If there is no room for it, the leader hands over when it is removed.
            self.member.input(Input::TransferLeader(NodeId(target))).ok();
            while self.member.leader() != target {
                sleep(TRANSFER_POLL).await;
            }
        };
        // The same holds if it takes too long.
        timeout(self.election_timeout, moved).await.ok();
    }

    fn is_connected(&self, id: u64) -> bool {
        let since = self.transport.active_since(id);
        id == self.member.id || since.is_some_and(|since| since.elapsed() > HEALTHY_SINCE)
    }

    fn voters(&self) -> Vec<Voter> {
        let view = self.member.view();
        let voters = view.membership().members().filter(|member| !member.is_learner);
        let voter = |member: &store::Member| Voter {
            id: member.id,
            is_started: !member.name.is_empty(),
            is_connected: self.is_connected(member.id),
        };
        voters.map(voter).collect()
    }

    fn log_refusal(&self, texts: &RefusalTexts, id: u64, error: Error) {
        let is_unhealthy = error == Error::Unhealthy;
        let text = if is_unhealthy { texts.unhealthy } else { texts.not_enough_started };
        log::write(&record!(Warn, text, "local-member-id" => format!("{:x}", self.member.id),
            "requested-member-id" => format!("{id:x}"), "error" => error.to_string()));
    }
}

fn unix_seconds() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}
