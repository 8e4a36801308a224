//! The survey of a member whose node runs: its own facts, and the effects of each verdict.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use quoin_datadir::choice::mark_from_etcd;
use quoin_datadir::kept_directories;
use quoin_log as log;
use quoin_node::life::{Life, LifeAction, LifeStage, LifeVerdict, OwnSide, OwnStart, SurveyFacts};
use quoin_node::standing::Standing;
use quoin_node::survey::{Addressee, Answer, PeerSurvey, Question, RebuildRoom};
use quoin_peer::Dialer;
use quoin_raft::NodeId;
use quoin_runtime::{Input, Obstacle, next_period};
use quoin_store::{MemberChange, StatePoint};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Interruption, Surveyor, ask};
use crate::integrity::corruption::{has_alarm, raise_alarm};
use crate::integrity::rebuild;
use crate::transport::peer_http::{PeerPort, REQUEST_TIMEOUT};
use crate::{PeerView, Peers};

/// The shortest time between the starts of two rounds that other nodes or clients have caused.
const HURRIED_PERIOD: Duration = Duration::from_millis(100);

/// A running member that surveys its peers.
struct RunningSurveyor {
    peers: Arc<Peers>,
    view: Arc<PeerView>,
    dialer: Dialer,
    start: OwnStart,
    may_have_alarm: Arc<AtomicBool>,
    round: Mutex<RoundStart>,
    effects: Mutex<SurveyEffects>,
}

/// This member at the start of the round in progress.
#[derive(Clone, Copy)]
struct RoundStart {
    at: Instant,
    /// The peers respond at some time between this hash and the current one.
    point: StatePoint,
    was_leader: bool,
    leader_changes: u64,
    corruption_changes: u64,
    /// The number of requests for a comparison so far.
    requests: u64,
}

/// The effects of the earlier verdicts.
struct SurveyEffects {
    /// The facts that the node has.
    facts: SurveyFacts,
    /// The last action that has proposed an entry. The next round repeats one that has to wait.
    proposal: Option<JoinHandle<()>>,
    has_logged_block: bool,
    /// Whether the member's files record that its data has come from etcd.
    has_marked_origin: bool,
}

/// Surveys the peers until the member must stop or restart. Its node must have started with
/// [`SurveyFacts::PENDING`].
pub(crate) async fn run(peers: Arc<Peers>, view: Arc<PeerView>, dialer: Dialer, start: OwnStart) {
    let effects = SurveyEffects {
        facts: SurveyFacts::PENDING,
        proposal: None,
        has_logged_block: false,
        has_marked_origin: false,
    };
    let surveyor = RunningSurveyor {
        round: Mutex::new(RoundStart::now(&peers)),
        effects: Mutex::new(effects),
        may_have_alarm: Arc::new(AtomicBool::new(true)),
        peers,
        view,
        dialer,
        start,
    };

    match super::run(&surveyor).await {
        LifeAction::Leave(departure) => drop(surveyor.peers.departure.set(departure)),
        LifeAction::Rebuild(cause) => rebuild::restart(&surveyor.peers, cause),
        action => unreachable!("{action:?} does not stop a running member"),
    }
}

impl Surveyor for RunningSurveyor {
    fn begin_round(&self, survey: &mut PeerSurvey) {
        let round = RoundStart::now(&self.peers);
        *self.round.lock() = round;
        survey.must_compare = self.peers.monitor.begin_round(round.requests);
        self.view.begin_round();
    }

    fn step(&self, life: &mut Life, survey: &mut PeerSurvey, now: Duration) -> LifeVerdict {
        let Peers { member, monitor, rejections, .. } = &*self.peers;
        let round = *self.round.lock();
        survey.rejected.add_all(&rejections.take());
        self.view.publish_if_complete();

        let view = member.view();
        let mut state = monitor.state(&view);
        state.points.extend(member.state_points.comparable(round.point));
        let own = OwnSide {
            start: &self.start,
            state: &state,
            membership: view.membership(),
            applied: view.applied().index,
            compacted: view.compact_revision(),
            uses_v2: view.v2().is_used(),
            leader: member.leader(),
            has_had_leader: member.has_had_leader(),
            is_refilling: member.service().is_rebuilding(),
            is_corrupt: member.corruption.unrepairable().is_some(),
            was_rebuilt: member.corruption.was_rebuilt(),
            may_have_alarm: self.may_have_alarm.load(Ordering::Relaxed),
            has_cluster_alarm: has_alarm(member, 0),
            lacks_versions: self.view.lacks_versions(),
        };

        let mut verdict = life.step(LifeStage::Running(&own), survey, now);
        self.follow(&mut verdict);
        if let Some(comparison) = &verdict.comparison {
            monitor.record(comparison, verdict.facts.has_diverged, round.requests);
            comparison.content_to_hash.inspect(|at| monitor.hash_content(&view, *at));
        }
        if verdict.questions.is_empty() {
            self.log_ignored_senders(survey);
        }
        verdict
    }

    fn answer<'a>(&'a self, question: &'a Question) -> BoxFuture<'a, Answer> {
        let member = &self.peers.member;
        Box::pin(async move {
            match question {
                Question::Node(urls) => {
                    let dialer = self.dialer.anonymous();
                    let answers = urls.iter().map(|url| ask::node_at(PeerPort::new(&dialer, url)));
                    ask::node(join_all(answers).await)
                }
                Question::Members(url) => ask::members(&self.dialer, url, member.cluster_id).await,
                Question::States(url) => {
                    ask::states(self.ports(url).await, member.cluster_id, member.id).await
                }
                Question::Health(to, id) => self.ask_health(to, *id).await,
                Question::Read(to) => ask::read(&self.dialer_for(to), to).await,
                Question::OwnRead(_) => {
                    let read = timeout(REQUEST_TIMEOUT, member.linearize()).await;
                    Answer::Read(matches!(read, Ok(Ok(()))))
                }
                Question::OwnDisk => Answer::OwnDisk(RebuildRoom {
                    missing_bytes: self.peers.budget.rebuild_shortfall(),
                    kept_directories: kept_directories(&*self.peers.fs, &self.peers.dir).len(),
                }),
                Question::OwnAddress(_) => unreachable!("only a start asks for its own address"),
            }
        })
    }

    fn interruption(&self) -> BoxFuture<'_, Interruption> {
        let Peers { member, monitor, rejections, .. } = &*self.peers;
        let round = *self.round.lock();
        // A new cluster has no version until its leader has polled the members.
        let elected = async move {
            let mut seen = round.leader_changes;
            while round.was_leader || !member.is_leader() {
                member.leader_changes.after(seen).await;
                seen = member.leader_changes.count();
            }
        };

        Box::pin(async move {
            tokio::select! {
                () = rejections.added() => Interruption::Step,
                () = monitor.requests.after(round.requests) => Interruption::Restart,
                () = elected => Interruption::Restart,
            }
        })
    }

    fn pause<'a>(&'a self, survey: &'a PeerSurvey, pause: Duration) -> BoxFuture<'a, ()> {
        let Peers { member, monitor, rejections, .. } = &*self.peers;
        let round = *self.round.lock();
        let is_pending = self.effects.lock().facts.standing == Standing::Pending;
        let hurried = async move {
            tokio::select! {
                () = rejections.news(&survey.rejected) => {}
                () = self.view.hurried() => {}
            }
            sleep_until(round.at + HURRIED_PERIOD).await;
        };

        Box::pin(async move {
            tokio::select! {
                () = sleep(pause), if is_pending => {}
                () = next_period(pause), if !is_pending => {}
                () = hurried => {}
                () = monitor.requests.after(round.requests) => {}
                () = member.leader_changes.after(round.leader_changes) => {}
                () = member.corruption.changes().after(round.corruption_changes) => {}
            }
        })
    }
}

impl RunningSurveyor {
    /// Passes the verdict's facts to the node and the transport, and starts its action.
    fn follow(&self, verdict: &mut LifeVerdict) {
        let member = &self.peers.member;
        let mut effects = self.effects.lock();
        if verdict.facts != effects.facts {
            if member.input(Input::Facts(verdict.facts)).is_ok() {
                log_concession(effects.facts, verdict.facts);
                effects.facts = verdict.facts;
            } else {
                verdict.pause = verdict.pause.min(HURRIED_PERIOD);
            }
        }

        self.peers.introduce(&verdict.missed_members);
        member.corruption.set_leaving(verdict.is_leaving);
        if let Some(is_copy) = verdict.is_copy {
            self.dialer.history().set_isolated(is_copy);
        }
        if let Some((cause, block)) = verdict.blocked_rebuild.filter(|_| !effects.has_logged_block)
        {
            rebuild::log_block(&self.peers, cause, block);
            effects.has_logged_block = true;
        }

        if member.is_from_etcd() && !std::mem::replace(&mut effects.has_marked_origin, true) {
            // After a failure, the next start learns it from the peers again.
            let peers = Arc::clone(&self.peers);
            tokio::task::spawn_blocking(move || mark_from_etcd(&*peers.fs, &peers.dir).ok());
        }

        match &verdict.action {
            // The next round repeats an input that does not fit into the queue.
            Some(LifeAction::TransferLeader(id)) => {
                member.input(Input::TransferLeader(NodeId(*id))).ok();
            }
            Some(
                action @ (LifeAction::RaiseAlarm | LifeAction::Adopt(_) | LifeAction::ClearAlarm),
            ) if effects.proposal.as_ref().is_none_or(JoinHandle::is_finished) => {
                let peers = Arc::clone(&self.peers);
                let proposal = propose(peers, action.clone(), Arc::clone(&self.may_have_alarm));
                effects.proposal = Some(quoin_critical_task::spawn(proposal));
            }
            Some(_) | None => {}
        }
    }

    /// Asks member `id` for its health. The report of a peer also updates the [`PeerView`].
    async fn ask_health(&self, to: &Addressee, id: u64) -> Answer {
        let listed = self.peers.member.peek().membership().member(id).cloned();
        match listed.filter(|peer| peer.peer_urls == to.urls && !self.has_other_history(to)) {
            Some(peer) => Answer::Health(self.view.poll(&peer).await),
            None => ask::health(&self.dialer_for(to), to, id).await,
        }
    }

    /// A peer that has another history must not count as healthy, so only a request to another side
    /// states no history.
    fn dialer_for(&self, to: &Addressee) -> Dialer {
        if self.has_other_history(to) { self.dialer.anonymous() } else { self.dialer.clone() }
    }

    fn has_other_history(&self, to: &Addressee) -> bool {
        to.history.conflicts_with(self.peers.member.peek().history_id())
    }

    /// Returns the ports at `url`. A name in `--autopilot-peers` may resolve to several nodes.
    async fn ports<'a>(&'a self, url: &'a String) -> Vec<PeerPort<'a>> {
        let port = PeerPort::new(&self.dialer, url);
        if !self.start.autopilot_urls.contains(url) {
            return vec![port];
        }
        port.each_address(REQUEST_TIMEOUT).await.unwrap_or_else(|_| vec![port])
    }

    fn log_ignored_senders(&self, survey: &PeerSurvey) {
        for id in survey.rejected.senders.iter().filter(|id| !self.peers.knows(**id)) {
            log::warn!("ignored messages from a non-member sender",
                "sender-id" => format!("{id:x}"));
        }
    }
}

impl Drop for SurveyEffects {
    fn drop(&mut self) {
        self.proposal.iter().for_each(JoinHandle::abort);
    }
}

impl RoundStart {
    fn now(peers: &Peers) -> Self {
        let member = &peers.member;
        Self {
            at: Instant::now(),
            leader_changes: member.leader_changes.count(),
            corruption_changes: member.corruption.changes().count(),
            requests: peers.monitor.requests.count(),
            point: member.peek().state_point(),
            was_leader: member.is_leader(),
        }
    }
}

/// Takes an action that needs a log entry. That can take a request timeout, so no round waits.
async fn propose(peers: Arc<Peers>, action: LifeAction, may_have_alarm: Arc<AtomicBool>) {
    let member = &peers.member;
    match action {
        LifeAction::RaiseAlarm => {
            log::error!("members have different states, and no majority agrees",
                "applied-index" => member.peek().applied().index);
            raise_alarm(member, 0).await;
        }
        LifeAction::Adopt(change) => {
            if member.change_as_leader(&MemberChange::History(change)).await.is_ok() {
                log::info!("all members have the same state, and have recorded their history",
                    "history" => member.peek().history_id().to_string());
            }
        }
        // Any later alarm has another cause.
        LifeAction::ClearAlarm => {
            may_have_alarm.store(!rebuild::clear_rebuild_alarm(&peers).await, Ordering::Relaxed);
        }
        action => unreachable!("{action:?} proposes nothing"),
    }
}

fn log_concession(before: SurveyFacts, facts: SurveyFacts) {
    if facts.standing == Standing::Outsider && before.standing != Standing::Outsider {
        log::warn!("this member stays out of elections", "reason" => Obstacle::Outsider.message());
    }
}
