//! Membership changes requested by an operator: add, remove, update and promote.
//!
//! The steps follow etcd. This member first checks, from its local view, that the change preserves
//! quorum (`quorum` and the health model), and then proposes it. Apply validates the change again,
//! because another change may have been committed in between.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quoin_api::error::Error;
use quoin_api::replica::replica_id;
use quoin_autopilot::SeatRole;
use quoin_config::Config;
use quoin_health::{Assessment, Impairment};
use quoin_log::{self as log, record};
use quoin_node::RequestFailure;
use quoin_peer::Transport;
use quoin_raft::NodeId;
use quoin_runtime::{Input, NodeHandle, error_of, next_period};
use quoin_store::{self as store, DEFAULT_MAX_LEARNERS, EntryReply, MemberChange, member_id};
use tokio::time::{Instant, sleep, timeout};

use crate::health::assessment::HealthMonitor;
use crate::health::evidence::EvidenceSources;
use crate::health::peer_view::PeerView;
use crate::membership::promotion;
use crate::membership::quorum::{self, Voter};
use crate::transport::peer_http::PeerPort;
use crate::wall_clock::since_epoch;
use crate::witness::WitnessClient;

/// Minimum time that a peer must have been connected to count as healthy, as in etcd.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// Interval for polling whether a leadership transfer has completed.
const TRANSFER_POLL: Duration = Duration::from_millis(10);
/// Delay before retrying a request that is forwarded to the leader.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Interval between checks for deferred learners.
const DEFERRED_POLL: Duration = Duration::from_millis(200);
/// Interval at which the leader checks for learners to promote.
const AUTO_PROMOTE_PERIOD: Duration = Duration::from_secs(1);

/// Log messages for a membership change that is rejected because it endangers quorum.
struct RejectionMessages {
    not_enough_started: &'static str,
    unhealthy: &'static str,
}

const ADD_REJECTED: RejectionMessages = RejectionMessages {
    not_enough_started: "rejecting member add request; not enough healthy members",
    unhealthy: "rejecting member add request; local member has not been connected to majority \
                peers, reconfigure breaks active quorum",
};
const REMOVE_REJECTED: RejectionMessages = RejectionMessages {
    not_enough_started: "rejecting member remove request; not enough healthy members",
    unhealthy: "rejecting member remove request; local member has not been connected to all \
                peers, reconfigure breaks active quorum",
};
const PROMOTE_REJECTED: RejectionMessages = RejectionMessages {
    not_enough_started: "rejecting member promote request; not enough healthy members",
    // Only the leader promotes, and a leader is connected to a quorum, so this case does not occur.
    unhealthy: "rejecting member promote request; not enough healthy members",
};

/// A reason why a learner that has caught up could stop all writes as a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PromotionObstacle {
    /// It lacks disk space, or nearly does.
    LacksSpace,
    /// It would not acknowledge the next entry.
    Impaired(Impairment),
}

/// Performs membership changes on behalf of all APIs.
#[derive(Clone)]
pub struct MemberChanges {
    member: Arc<NodeHandle>,
    transport: Arc<Transport>,
    witness: Arc<WitnessClient>,
    health: Arc<HealthMonitor>,
    is_strict: bool,
    max_learners: usize,
    election_timeout: Duration,
}

impl std::fmt::Debug for MemberChanges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemberChanges").field("is_strict", &self.is_strict).finish_non_exhaustive()
    }
}

impl MemberChanges {
    /// Creates a handler that proposes changes through `member`. Leader-only changes are forwarded
    /// to the leader and retried for up to `request_timeout`.
    pub fn new(
        member: Arc<NodeHandle>,
        transport: Arc<Transport>,
        witness: WitnessClient,
        config: &Config,
        request_timeout: Duration,
    ) -> Self {
        let election_timeout = config.election();
        let is_strict = config.strict_reconfig_check;
        let max_learners = usize::try_from(config.max_learners).unwrap_or(0);

        let witness = Arc::new(witness);
        let sources = EvidenceSources {
            member: Arc::clone(&member),
            transport: Arc::downgrade(&transport),
            witness: Arc::clone(&witness),
            election_timeout,
            request_timeout,
        };
        let peers = Arc::new(PeerView::new(Arc::clone(&member), transport.dialer().clone()));

        Self {
            health: Arc::new(HealthMonitor::new(sources, peers)),
            member,
            transport,
            witness,
            is_strict,
            max_learners,
            election_timeout,
        }
    }

    /// Adds an unstarted member with the given peer URLs. Returns the new member and the updated
    /// member list.
    ///
    /// # Errors
    /// Fails if the change is invalid or endangers quorum.
    pub async fn add(
        &self,
        peer_urls: Vec<String>,
        role: SeatRole,
    ) -> Result<(store::Member, Vec<store::Member>), Error> {
        let id = member_id(&peer_urls, "", Some(unix_seconds()));
        let id = if role == SeatRole::Replica { replica_id(id) } else { id };
        let is_learner = role != SeatRole::Voter;
        let new = store::Member { id, peer_urls, is_learner, ..store::Member::default() };

        if self.is_strict {
            let safe = quorum::check_add(&self.voters(), is_learner);
            safe.inspect_err(|error| self.log_rejection(&ADD_REJECTED, id, *error))?;
            if !is_learner {
                self.check_health(id, |it| it.survives_addition(Some(Impairment::Down))).await?;
            }
        }

        if is_learner {
            self.member.linearize().await?;
            self.member.view().membership().validate_learner(&new, self.max_learners)?;
        }

        let has_replicas = self.member.view().membership().members().any(store::Member::is_replica);
        let needs_replica_support = new.is_replica() || (is_learner && has_replicas);
        if needs_replica_support {
            self.check_replica_support(role)?;
        }

        // Apply cannot read `--max-learners`, so the entry must state that the limit was checked.
        let needs_mark = self.max_learners > DEFAULT_MAX_LEARNERS || needs_replica_support;
        let change = if is_learner && needs_mark {
            MemberChange::AddCheckedLearner(new.clone())
        } else {
            MemberChange::Add(new.clone())
        };

        Ok((new, self.propose(&change).await?))
    }

    /// Fails unless all other members support replicas. etcd would count them against its own
    /// `--max-learners`, and could reject an addition that the others accept.
    fn check_replica_support(&self, role: SeatRole) -> Result<(), Error> {
        let Some(other) = self.member_without_extensions() else { return Ok(()) };

        if role == SeatRole::Replica {
            log::warn!("rejecting read replica; a member is not known to support replicas",
                "member-id" => format!("{other:x}"));
        } else {
            log::warn!("rejecting learner; a member may count the read replicas as learners",
                "member-id" => format!("{other:x}"));
        }
        Err(Error::NotCapable)
    }

    /// Returns a member that is not known to support quoin's extensions of the peer protocol.
    ///
    /// That is etcd, or a member that has not connected yet. Read replicas are
    /// skipped, because only quoin can be one.
    pub(crate) fn member_without_extensions(&self) -> Option<u64> {
        let view = self.member.view();
        let others = view.membership().members().filter(|it| it.id != self.member.id);
        others
            .filter(|it| !it.is_replica())
            .map(|it| it.id)
            .find(|id| !self.transport.has_extensions(*id))
    }

    /// Rejects a change of member `id` that counts on a voter which is connected, but impaired.
    /// etcd's rules cover the voters that are down.
    ///
    /// `survives` returns whether the assessed cluster could still commit after the change.
    async fn check_health(
        &self,
        id: u64,
        survives: impl Fn(&Assessment) -> bool,
    ) -> Result<(), Error> {
        let mut health = self.health.current().await;
        if !survives(&health) && health.impaired().any(|(_, cause)| cause != Impairment::Down) {
            // During an election, no voter stores entries.
            self.member.linearize().await?;
            health = self.health.current().await;
        }

        let cause = health.impaired().find(|(_, cause)| *cause != Impairment::Down);
        match cause {
            Some((voter, impairment)) if !survives(&health) => {
                log::warn!("rejecting membership change; too few voters would store entries",
                    "requested-member-id" => format!("{id:x}"),
                    "reason" => format!("{voter:x} {impairment}"));
                Err(Error::Unhealthy)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Asks the voters, and returns whether enough are healthy to commit without the witness.
    pub(crate) async fn has_healthy_majority(&self) -> bool {
        self.health.current().await.has_majority()
    }

    /// Returns the monitor that assesses which failures the cluster survives.
    pub fn health(&self) -> &Arc<HealthMonitor> {
        &self.health
    }

    /// Returns the voter to transfer leadership to: of the healthiest ones, the one that has been
    /// connected the longest.
    pub fn successor(&self) -> Option<u64> {
        let health = self.health.recent();
        let others = self.voters().into_iter().filter(|voter| voter.id != self.member.id);
        let rank = |Voter { id, .. }| {
            Some((health.impairment(id).is_some(), self.transport.active_since(id)?, id))
        };
        others.filter_map(rank).min().map(|(_, _, id)| id)
    }

    /// Returns the client for the cluster's witness.
    pub fn witness(&self) -> &Arc<WitnessClient> {
        &self.witness
    }

    /// Admits deferred learners: those that etcd members accepted under a `--max-learners` above
    /// the default, but that quoin's apply deferred. Proposes each addition again, which etcd
    /// members reject as a duplicate. Never returns.
    pub async fn admit_deferred_learners(self) {
        // Evaluate each learner only once, so that one that was over the limit is not admitted
        // later, when a slot becomes free.
        let mut evaluated = BTreeSet::new();
        let mut poller = self.member.view_changes.poller(DEFERRED_POLL);
        loop {
            let has_deferred = !self.member.peek().membership().deferred_learners().is_empty();
            poller.next(has_deferred).await;

            let deferred = self.member.view().membership().deferred_learners().to_vec();
            evaluated.retain(|(id, _)| deferred.iter().any(|learner| learner.id == *id));
            for learner in deferred {
                // A learner is evaluated once more when it starts, which lifts the limit.
                let key = (learner.id, learner.name.is_empty());
                if !evaluated.contains(&key) && self.admit(learner).await.is_ok() {
                    evaluated.insert(key);
                }
            }
        }
    }

    /// Proposes a learner again whose addition apply deferred for exceeding the default limit.
    /// Returns `Ok` also if it does not qualify, and an error if the caller should retry.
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

    /// Permanently removes a member. Returns the remaining members.
    ///
    /// # Errors
    /// Same as [`Self::add`].
    pub async fn remove(&self, id: u64) -> Result<Vec<store::Member>, Error> {
        let voters = self.voters();
        // Always check the removal of the last voter: a cluster without voters can never commit
        // again.
        let is_last = matches!(voters[..], [voter] if voter.id == id);
        let is_learner = self.member.view().membership().member(id).is_some_and(|it| it.is_learner);
        if is_last || (self.is_strict && !is_learner) {
            let is_down = id != self.member.id && self.transport.active_since(id).is_none();
            let safe = quorum::check_remove(&voters, id, is_down);
            safe.inspect_err(|error| self.log_rejection(&REMOVE_REJECTED, id, *error))?;
            self.check_health(id, |it| it.survives_removal(id)).await?;
        }

        if id == self.member.leader() {
            self.transfer_leadership().await;
        }
        self.propose(&MemberChange::Remove(id)).await
    }

    /// Changes a member's peer URLs. Returns the updated member list.
    ///
    /// # Errors
    /// Fails if the change is invalid.
    pub async fn update(
        &self,
        id: u64,
        peer_urls: Vec<String>,
    ) -> Result<Vec<store::Member>, Error> {
        self.propose(&MemberChange::Update { id, peer_urls }).await
    }

    /// Promotes a learner to a voter. Returns the updated member list.
    ///
    /// Only the leader knows whether the learner has caught up, so a follower forwards the request.
    /// It includes the client's token, because an etcd leader authenticates the request again.
    ///
    /// # Errors
    /// Same as [`Self::add`]. Also fails if the learner has not caught up.
    pub async fn promote(&self, id: u64, token: Option<&str>) -> Result<Vec<store::Member>, Error> {
        let deadline = Instant::now() + self.health.sources.request_timeout;
        loop {
            match self.promote_locally(id).await {
                Err(Error::NotLeader) => {}
                outcome => return outcome,
            }

            let view = self.member.view();
            let leader = view.membership().member(self.member.leader());
            for url in leader.iter().flat_map(|leader| &leader.peer_urls) {
                let left = deadline.saturating_duration_since(Instant::now());
                let port = PeerPort::new(self.transport.dialer(), url);
                if let Some(outcome) = promotion::forward(port, id, token, left).await {
                    return outcome;
                }
            }

            if Instant::now() >= deadline {
                return Err(Error::Timeout);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Periodically promotes learners that have caught up, while this member is the leader. Never
    /// returns.
    pub async fn auto_promote(self) {
        loop {
            next_period(AUTO_PROMOTE_PERIOD).await;
            if !self.member.is_leader() || quorum::check_promote(&self.voters()).is_err() {
                continue;
            }

            for id in self.connected_learners() {
                if self.promotion_obstacle(id).await.is_some() {
                    continue;
                }
                // The proposal is rejected while the learner is still behind, which is expected
                // here.
                if self.propose(&MemberChange::Promote(id)).await.is_ok() {
                    self.member.metrics.consensus.learners_promoted.add(1);
                    log::info!("promoted a learner that has caught up",
                        "member-id" => format!("{id:x}"));
                }
            }
        }
    }

    /// Returns the learners that have started and are connected. A learner that caught up and then
    /// stopped must not be promoted: in a single-voter cluster, that would lose quorum.
    fn connected_learners(&self) -> Vec<u64> {
        let view = self.member.view();
        let learners = view.membership().members().filter(|it| it.is_learner && !it.is_replica());
        let started = learners.filter(|learner| !learner.name.is_empty());
        started.map(|learner| learner.id).filter(|id| self.is_connected(*id)).collect()
    }

    /// Promotes the learner without forwarding. Returns [`Error::NotLeader`] unless this member is
    /// the leader.
    pub(crate) async fn promote_locally(&self, id: u64) -> Result<Vec<store::Member>, Error> {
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

    /// Proposes the promotion unless it endangers quorum or the learner is unfit to vote. Rejects a
    /// [read replica](quoin_api::replica).
    async fn promote_as_leader(&self, id: u64) -> Result<Vec<store::Member>, Error> {
        if self.member.view().membership().is_replica(id) {
            return Err(Error::MemberNotLearner);
        }

        if self.is_strict {
            let safe = quorum::check_promote(&self.voters());
            safe.inspect_err(|error| self.log_rejection(&PROMOTE_REJECTED, id, *error))?;
            let is_down = self.transport.active_since(id).is_none();
            let impairment = if is_down { Some(Impairment::Down) } else { None };
            self.check_health(id, |it| it.survives_addition(impairment)).await?;
        }

        match self.promotion_obstacle(id).await {
            None => return self.propose(&MemberChange::Promote(id)).await,
            Some(PromotionObstacle::LacksSpace) => {
                log::warn!("cannot promote a learner that is short of disk space",
                    "member-id" => format!("{id:x}"));
            }
            Some(PromotionObstacle::Impaired(impairment)) => {
                log::warn!("cannot promote a learner that would not store entries",
                    "member-id" => format!("{id:x}"), "impairment" => impairment.name());
            }
        }
        Err(Error::LearnerNotReady)
    }

    /// Asks learner `id` for a reason not to promote it. Returns `None` if there is none, or if
    /// `id` is not a learner, which the proposal then reports.
    async fn promotion_obstacle(&self, id: u64) -> Option<PromotionObstacle> {
        let member = self.member.view().membership().member(id).cloned();
        let learner = member.filter(|member| member.is_learner)?;
        match self.health.peers.ask(&learner).await {
            Err(_) => Some(PromotionObstacle::Impaired(Impairment::Down)),
            Ok(report) if report.lacks_space => Some(PromotionObstacle::LacksSpace),
            // etcd reports no evidence.
            Ok(report) => report.evidence?.impairment().map(PromotionObstacle::Impaired),
        }
    }

    /// Proposes `change`, and returns the member list once it is applied.
    pub(crate) async fn propose(&self, change: &MemberChange) -> Result<Vec<store::Member>, Error> {
        // A new leader rejects membership changes until it has applied an entry of its own term. A
        // linearizable read waits for that, which takes little time after an election.
        self.member.linearize().await?;

        let applied =
            self.member.change_members(change).await.map_err(|failure| match failure {
                RequestFailure::NotLeader => Error::NotLeader,
                other => error_of(other),
            })?;
        match applied.reply()? {
            EntryReply::Members(members) => Ok(members),
            _ => Err(Error::UnknownMethod),
        }
    }

    /// Transfers leadership to another voter before the leader is removed. If a leader applied its
    /// own removal and crashed before the followers learned of the commit, they could be stuck
    /// waiting for its vote.
    async fn transfer_leadership(&self) {
        // A follower requests the leadership for itself.
        let target = if self.member.is_leader() { self.successor() } else { Some(self.member.id) };
        let Some(target) = target else { return };

        let moved = async {
            // Best effort: if the input queue is full, the leader transfers leadership when it is
            // removed.
            self.member.input(Input::TransferLeader(NodeId(target))).ok();
            while self.member.leader() != target {
                sleep(TRANSFER_POLL).await;
            }
        };
        // The same fallback applies on timeout.
        timeout(self.election_timeout, moved).await.ok();
    }

    /// Returns whether `id` is this member, or has been connected long enough to count as healthy.
    fn is_connected(&self, id: u64) -> bool {
        let since = self.transport.active_since(id);
        id == self.member.id || since.is_some_and(|since| since.elapsed() > HEALTH_INTERVAL)
    }

    /// Returns the voters for the quorum checks. As in etcd, one that has a name counts as started.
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

    fn log_rejection(&self, texts: &RejectionMessages, id: u64, error: Error) {
        let is_unhealthy = error == Error::Unhealthy;
        let text = if is_unhealthy { texts.unhealthy } else { texts.not_enough_started };
        log::write(&record!(Warn, text, "local-member-id" => format!("{:x}", self.member.id),
            "requested-member-id" => format!("{id:x}"), "error" => error.to_string()));
    }
}

fn unix_seconds() -> i64 {
    i64::try_from(since_epoch().as_secs()).unwrap_or(i64::MAX)
}
