//! The rounds of a running member: it follows moved peers, and as the leader carries out decisions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{Request, Response};
use hyper::body::Incoming;
use parking_lot::Mutex;
use quoin_api::error::Error;
use quoin_autopilot::{Action, Decision, Hello, MemberState, Pilot, Seat, SeatRole};
use quoin_config::Config;
use quoin_datadir::budget::Pressure;
use quoin_log as log;
use quoin_peer::Transport;
use quoin_raft::NodeId;
use quoin_runtime::{Input, NodeHandle, error_of};
use quoin_store::{Member, MemberChange};

use super::probe::{self, Prober};
use super::{WaitLog, ms_since, profile, settings};
use crate::EvidenceSources;
use crate::wall_clock::since_epoch;

/// A member's autopilot. Every member has one, because leader priorities use the same probes.
#[derive(Debug)]
pub struct Autopilot {
    member: Arc<NodeHandle>,
    sources: EvidenceSources,
    pilot: Mutex<Pilot>,
    /// False if it only handles leader priorities.
    pub(crate) is_enabled: bool,
    prober: Prober,
    pause: Duration,
    started: Instant,
}

/// The effects of a round beyond the member itself.
pub(crate) trait PilotEffects {
    /// Directs messages for member `id` to `urls`, and accepts messages from it.
    fn route(&self, id: u64, urls: &[String]);
    /// Reports that this member has been removed from the cluster.
    fn stop_as_removed(&self);
}

impl Autopilot {
    /// Creates the autopilot of a member, which probes with the dialer of `transport`.
    pub fn new(sources: EvidenceSources, config: &Config, transport: &Transport) -> Self {
        let member = Arc::clone(&sources.member);
        let settings = settings(config);
        let pause = Duration::from_millis(settings.round_ms());
        let pilot = Mutex::new(Pilot::new(profile(config, member.id), settings));
        let prober = Prober::new(config, transport.dialer());
        let is_enabled = config.autopilot_size > 0;
        Self { member, sources, pilot, is_enabled, prober, pause, started: Instant::now() }
    }

    /// Responds to another node's probe with this member's state, and notifies that node if it has
    /// been removed from this cluster.
    pub(crate) async fn reply(&self, request: Request<Incoming>) -> Response<String> {
        let report = |hello: &Hello| {
            let is_ours = hello.cluster.is_none_or(|cluster| cluster == self.member.cluster_id);
            let is_removed =
                is_ours && self.member.view().membership().is_removed(hello.profile.id);
            let state = MemberState { is_caller_removed: is_removed, ..self.state() };
            self.pilot.lock().respond(hello, state, ms_since(self.started))
        };
        probe::reply(request, report).await
    }

    /// Runs rounds until this member is removed.
    ///
    /// A round probes other nodes, routes messages to the URLs at which members responded, and on
    /// the leader carries out at most one membership change or leadership transfer.
    pub(crate) async fn run(&self, transport: &Transport, effects: &impl PilotEffects) {
        let mut waits = WaitLog::default();
        let mut poller = self.member.view_changes.poller(self.pause);
        loop {
            let has_peers = self.member.peek().membership().members().count() > 1;
            poller.next(self.is_enabled || has_peers).await;

            let state = self.state();
            let ids = state.seats.iter().map(|seat| seat.id);
            let connected: BTreeSet<u64> =
                ids.filter(|id| transport.active_since(*id).is_some()).collect();

            let (hello, urls) =
                self.pilot.lock().probes(&state, &connected, ms_since(self.started));
            let probing = self.prober.probe(&hello, urls);
            let probes = self.prober.while_probing(&hello, self.pause, probing).await;

            let step = self.pilot.lock().round(&state, &connected, &probes, ms_since(self.started));
            if step.is_removed {
                log::warn!("this member was removed from the cluster",
                    "local-member-id" => format!("{:x}", self.member.id));
                return effects.stop_as_removed();
            }

            for (id, urls) in &step.routes {
                if *id != self.member.id {
                    effects.route(*id, urls);
                }
            }
            self.member.metrics.autopilot.set_waiting(waits.update(step.waiting));

            let Some(decision) = step.decision else { continue };
            let change = self.carry_out(&decision, &state);
            match self.prober.while_probing(&hello, self.pause, change).await {
                Ok(()) => {
                    let text = decision.to_string();
                    log::info!("autopilot carried out a decision", "decision" => text);
                    let now = since_epoch();
                    self.member.metrics.autopilot.decided(decision.to_string(), now.as_secs_f64());
                }
                Err(error) => log::warn!("autopilot failed to carry out a decision",
                    "decision" => decision.to_string(), "error" => error.to_string()),
            }
        }
    }

    /// Executes a decision that was made in the state `basis`. Fails with `LeaderChanged` if the
    /// term, the members or their roles have changed since.
    async fn carry_out(&self, decision: &Decision, basis: &MemberState) -> Result<(), Error> {
        // The probes take time, and the decision is safe only for the membership that it is based
        // on.
        self.member.linearize().await?;
        let state = self.state();
        let roles =
            |it: &MemberState| it.seats.iter().map(|it| (it.id, it.role)).collect::<Vec<_>>();
        if state.term != basis.term || roles(&state) != roles(basis) {
            return Err(Error::LeaderChanged);
        }

        let id = decision.member;
        let change = match decision.action.clone() {
            Action::Add(peer_urls) => {
                let learner = Member { id, peer_urls, is_learner: true, ..Member::default() };
                MemberChange::AddCheckedLearner(learner)
            }
            Action::Move(peer_urls) => MemberChange::Update { id, peer_urls },
            Action::Promote => MemberChange::Promote(id),
            Action::Remove => MemberChange::Remove(id),
            Action::TransferLeadership => {
                return self.member.input(Input::TransferLeader(NodeId(id)));
            }
        };

        self.member.change_as_leader(&change).await.map_err(error_of)?.reply().map(drop)
    }

    /// Samples this member's state for the autopilot policy and for probe responses. `seats` is the
    /// member list.
    fn state(&self) -> MemberState {
        let member = &self.member;
        let view = self.member.view();
        MemberState {
            cluster: member.cluster_id,
            leader: member.leader(),
            term: member.term(),
            applied: view.applied().index,
            last_entry: member.last_entry(),
            is_intact: member.is_intact() && member.corruption.found().is_none(),
            lacks_space: member.space.pressure() != Pressure::Ample,
            evidence: self.sources.gather(),
            seats: view.membership().members().map(seat).collect(),
            is_caller_removed: false,
        }
    }
}

/// Converts a member to autopilot's form. Only a member that has started has published client URLs.
fn seat(member: &Member) -> Seat {
    let role = match (member.is_learner, member.is_replica()) {
        (false, _) => SeatRole::Voter,
        (true, false) => SeatRole::Learner,
        (true, true) => SeatRole::Replica,
    };
    let name = member.name.clone();
    let peer_urls = member.peer_urls.clone();
    Seat { id: member.id, name, peer_urls, role, is_started: !member.client_urls.is_empty() }
}
