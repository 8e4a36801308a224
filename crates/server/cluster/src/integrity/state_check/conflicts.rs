//! Reports nodes with another history or this member's ID, and passes on the operator's choice.
//!
//! Invariants:
//! - A conflict alone changes no data, raises no alarm and stops no process. `standing` decides
//!   which side serves.
//! - Of two processes with one member ID, only the one at the listed address takes part in Raft.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use quoin_config::url_strings;
use quoin_datadir::choice::{end_discard, requested_discard};
use quoin_log::{self as log, record};
use quoin_node::agreement::{Relation, StateReport};

use super::report::NodeReport;
use super::{StateMonitor, StateRound};

impl StateMonitor {
    /// Blocks Raft traffic if the membership lists this member at a URL that it does not advertise.
    /// Call this before the transport runs.
    ///
    /// The process may run on a copy of the files of a member that is still up.
    /// `check_listed_address` lifts the block if it finds no such member.
    pub fn isolate_if_moved(&self) {
        let advertised = url_strings(&self.config.initial_advertise_peer_urls);
        let has_moved = self.listed_urls().iter().any(|url| !advertised.contains(url));
        self.dialer.history().set_isolated(has_moved);
    }

    /// Blocks Raft traffic if another process with this member's ID responds at its URLs in the
    /// membership, and otherwise lifts the block. Runs once at startup.
    pub(super) async fn check_listed_address(&self) {
        let urls = self.listed_urls();
        let reports = join_all(urls.iter().map(|url| self.fetch_all(url))).await.concat();
        self.dialer.history().set_isolated(self.is_copy(&self.report().state(), &reports));
    }

    /// Returns this member's peer URLs in the membership, or none if it has no peers.
    pub(super) fn listed_urls(&self) -> Vec<String> {
        let view = self.member.view();
        match view.membership().member(self.member.id) {
            Some(own) if view.membership().members().count() > 1 => own.peer_urls.clone(),
            Some(_) | None => Vec::new(),
        }
    }

    /// Returns whether another process with this member's ID responded at its URLs in the
    /// membership. That process counts as the original, and this one as the copy.
    fn is_copy(&self, own: &StateReport, others: &[NodeReport]) -> bool {
        let urls = self.listed_urls();
        let mut listed = others.iter().filter(|other| urls.contains(&other.fetched_at));
        listed.any(|other| own.relation(&other.state()) == Relation::Twin)
    }

    /// Records and logs the nodes that have another history or a duplicate member ID.
    ///
    /// Isolates this process if it is a copy of a running member. Signals `discarded` if the
    /// operator has chosen another node's history over this one, unless this one was chosen too.
    pub(super) fn handle_conflicts(&self, StateRound { own, others, .. }: &StateRound) {
        // This lasts until a restart. The original has voted and acknowledged entries meanwhile.
        if self.is_copy(own, others) {
            self.dialer.history().set_isolated(true);
        }

        let states: Vec<StateReport> = others.iter().map(NodeReport::state).collect();
        let mut conflicts = Vec::new();
        let mut seen = BTreeSet::new();
        for other in others {
            let is_first_report = seen.insert(other.process);
            if is_first_report && let Some(relation) = own.conflict(&other.state(), &states) {
                self.log_if_new(relation, other);
                conflicts.push(other.clone());
            }
        }

        let has_chosen = self.pass_on_choice(&conflicts);
        let history = own.history.to_string();
        if let Some(kept) = conflicts.iter().find(|other| other.discards.contains(&history))
            && !has_chosen
        {
            log::warn!("the operator has discarded this member's history",
                "local-history" => history, "kept-history" => kept.summary().history);
            self.discarded.notify_one();
        }
        self.findings.lock().conflicts = conflicts;
    }

    /// Logs a conflict with `other`, unless the previous round found the same process.
    fn log_if_new(&self, relation: Relation, other: &NodeReport) {
        if self.findings.lock().conflicts.iter().any(|known| known.process == other.process) {
            return;
        }

        let record = if relation == Relation::Twin {
            record!(Error, "two nodes have the same member ID; stop the copy")
        } else {
            record!(Error, "another node has another history; both keep their data")
        };
        let local = self.report().summary();
        let remote = other.summary();
        log::write(
            &record
                .with("local-history", local.history)
                .with("local-revision", local.revision)
                .with("local-keys", local.keys)
                .with("remote-name", remote.name)
                .with("remote-peer-url", remote.peer_url)
                .with("remote-history", remote.history)
                .with("remote-revision", remote.revision)
                .with("remote-keys", remote.keys),
        );
    }

    /// Publishes the histories that the operator has discarded in favor of this member's, so that
    /// their nodes learn of it from this member's report. Returns whether any is published.
    ///
    /// Once no node in `conflicts` has one of them, removes the file with the operator's choice.
    fn pass_on_choice(&self, conflicts: &[NodeReport]) -> bool {
        if conflicts.is_empty() && self.findings.lock().discards.is_empty() {
            return false;
        }

        let fs = self.fs.as_ref();
        let mut discards = requested_discard(fs, &self.dir).unwrap_or_else(|error| {
            log::warn!("failed to follow the choice of a history", "error" => error.to_string());
            Vec::new()
        });
        let own = self.member.peek().history_id();
        discards.retain(|history| history.conflicts_with(own));
        discards.retain(|history| conflicts.iter().any(|other| other.state().history == *history));

        let is_pending = !discards.is_empty();
        let earlier = std::mem::replace(&mut self.findings.lock().discards, discards);
        let is_done = !is_pending && !earlier.is_empty();
        if is_done && let Err(error) = end_discard(fs, &self.dir) {
            log::warn!("failed to follow the choice of a history", "error" => error.to_string());
        }
        is_pending
    }
}
