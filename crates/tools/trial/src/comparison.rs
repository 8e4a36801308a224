//! The comparisons that follow one snapshot, in the order in which each step runs them.

use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::RangeRequest;
use quoin_backup::{Error, Observation};
use quoin_raft::Index;

use crate::callers::denied_request;
use crate::events::EventQueues;
use crate::interruption::Interruption;
use crate::keys::{ALL_KEYS, KeyPage};
use crate::peers::Peers;
use crate::preflight::Preflight;
use crate::setup::Trial;
use crate::shadow::Shadow;
use crate::tables::{TableReader, UnmatchedRows};
use crate::verdict::{Difference, Verdict};
use crate::watch::StoreSize;

/// The interval between two rounds. Each compares the tables, and starts a pass over the keys
/// unless one is running.
const ROUND_INTERVAL: Duration = Duration::from_secs(60);
/// The pages of keys that the last round waits for.
const LAST_PAGES: usize = 20;
/// The entries that one step applies, so that a long backlog leaves time for the watch.
const ENTRIES_PER_STEP: usize = 20_000;

/// The state of the comparisons.
pub(crate) struct Comparison<'a> {
    trial: &'a Trial,
    shadow: Shadow,
    events: EventQueues,
    peers: Peers,
    next_round: Instant,
    /// etcd's revision at the start of the latest round.
    round_revision: i64,
    /// The rows of a round that is not finished, and the index by which they must match.
    rows: Option<(UnmatchedRows, Index)>,
    /// The start of the next page, while a pass over the keys is running.
    next_key: Option<Vec<u8>>,
    /// Once the trial is over, the pages that are left to compare.
    last_pages: Option<usize>,
}

impl<'a> Comparison<'a> {
    /// Loads a snapshot, and starts watching the revisions after it.
    pub(crate) fn start(trial: &'a Trial, verdict: &mut Verdict) -> Result<Self, Interruption> {
        let bytes = trial.member.status()?.db_size_in_use;
        let shadow = Shadow::load(trial)?;
        let start = StoreSize { revision: shadow.revision(), bytes };
        verdict.compared.snapshots += 1;
        verdict.continue_after(shadow.revision());

        Ok(Self {
            trial,
            events: EventQueues::start(&trial.member, start),
            shadow,
            peers: Peers::default(),
            next_round: Instant::now(),
            round_revision: 0,
            rows: None,
            next_key: None,
            last_pages: None,
        })
    }

    /// Runs the comparisons that are due, and applies etcd's new entries. Returns whether the store
    /// has reached etcd's commit index.
    pub(crate) fn step(&mut self, verdict: &mut Verdict) -> Result<bool, Interruption> {
        let stepped = self.compare_and_apply(verdict);
        // A member that was restored or replaced differs too, but that is not quoin's fault.
        if let Err(Interruption::Differs(_)) = stepped
            && let Err(Error::Gap(reason)) = self.shadow.check_log()
        {
            return Err(Interruption::LogLost(reason));
        }
        stepped
    }

    /// Makes the next step begin the last round.
    pub(crate) fn begin_last_round(&mut self) {
        self.next_round = Instant::now();
        self.last_pages = Some(LAST_PAGES);
    }

    /// Returns whether the last round has compared its share of the keys.
    pub(crate) fn has_used_last_pages(&self) -> bool {
        self.last_pages == Some(0)
    }

    pub(crate) fn is_last_round_done(&self, verdict: &Verdict) -> bool {
        let has_begun = self.next_round > Instant::now();
        let has_keys_left = self.next_key.is_some() && !self.has_used_last_pages();
        let has_revisions_left = verdict.last_revision < self.round_revision;
        has_begun && self.rows.is_none() && !has_keys_left && !has_revisions_left
    }

    fn compare_and_apply(&mut self, verdict: &mut Verdict) -> Result<bool, Interruption> {
        // After this read, etcd has applied every entry that the store has.
        let header = self.trial.member.linearize()?;
        let identity = self.shadow.identity;
        if (header.member_id, header.cluster_id) != (identity.node.0, identity.cluster) {
            return Err(Interruption::LogLost("the member has another ID".to_owned()));
        }

        // Events go first, because they name the first wrong key.
        self.compare_events(verdict)?;
        none(self.events.surplus_after(header.revision))?;
        let mut rows = None;
        if self.events.is_settled() {
            if self.rows.is_none() && Instant::now() >= self.next_round {
                rows = Some(self.begin_round(header.revision, verdict)?);
            }
            self.compare_page(verdict)?;
        }

        let observed = self.trial.member.position()?;
        if let Some(rows) = rows {
            self.rows = Some((rows, observed.committed.index));
            self.next_round = Instant::now() + ROUND_INTERVAL;
        }
        let is_caught_up = self.apply_entries(&observed, &mut verdict.preflight)?;
        self.compare_events(verdict)?;
        if is_caught_up && self.shadow.revision() < observed.revision {
            none(self.events.missing_at(self.shadow.revision() + 1))?;
        }
        self.finish_round(verdict)?;
        Ok(is_caught_up)
    }

    fn compare_events(&mut self, verdict: &mut Verdict) -> Result<(), Interruption> {
        let member = &self.trial.member;
        let is_compacted = |revision: i64| {
            let key = ALL_KEYS.into();
            let request = RangeRequest { key, revision: revision - 1, ..RangeRequest::default() };
            let read = member.runtime.block_on(member.client.range(request));
            read.is_err_and(|error| error.is_compacted())
        };
        self.events.compare(verdict, is_compacted).map_err(Interruption::Differs)
    }

    /// Runs the checks of the preflight that need the cluster, and reads etcd's tables.
    fn begin_round(
        &mut self,
        revision: i64,
        verdict: &mut Verdict,
    ) -> Result<UnmatchedRows, Interruption> {
        let Trial { member, config, .. } = self.trial;
        let view = self.shadow.view();
        let used_bytes = member.status()?.db_size_in_use.cast_unsigned();
        verdict.needs = Some(self.shadow.needs(used_bytes, config.memory_budget_bytes));

        let members = member.call(member.client.member_list(false))?.members;
        let own_id = self.shadow.identity.node.0;
        let surveyed = self.peers.survey(self.trial, own_id, &members, &mut verdict.preflight);
        verdict.preflight.check_started(&members, &view);
        verdict.preflight.check_cluster(config, &surveyed, &view);
        // Later rounds would resolve names and run handshakes again.
        if verdict.compared.rounds == 0 {
            verdict.preflight.check_as_peer(&self.trial.launch, config, own_id, &members);
        }

        self.round_revision = revision;
        self.next_key.get_or_insert_with(|| ALL_KEYS.to_vec());

        let round = verdict.compared.rounds;
        let reader = TableReader { trial: self.trial, member, view: &view, round };
        let rows = reader.read()?;
        self.peers.read_tables(&reader);
        Ok(rows)
    }

    /// Reports the rows that still differ, once the store has passed their index.
    fn finish_round(&mut self, verdict: &mut Verdict) -> Result<(), Interruption> {
        let applied = self.shadow.applied();
        let Some((rows, index)) = &self.rows else { return Ok(()) };
        // Wait for the events up to that index too, which may name the cause.
        let is_due = applied >= *index && self.events.is_settled();
        let has_rows = !rows.is_empty() || self.peers.rows().any(|rows| !rows.is_empty());
        if has_rows && !is_due {
            return Ok(());
        }

        let view = self.shadow.view();
        none(rows.differences(&view))?;
        verdict.hidden = self.peers.rows().flat_map(|rows| rows.hidden.clone()).collect();
        verdict.hidden.extend(&rows.hidden);
        verdict.compared.add_round(&view);
        self.peers.finish_round(&view, &mut verdict.preflight);
        self.rows = None;
        Ok(())
    }

    fn compare_page(&mut self, verdict: &mut Verdict) -> Result<(), Interruption> {
        let Some(from) = &self.next_key else { return Ok(()) };
        let page = KeyPage::read(&self.shadow.view(), from)?;

        let member = &self.trial.member;
        let read = async {
            match member.client.range(page.request.clone()).await {
                Err(error) if error.is_compacted() => Ok(None),
                other => other.map(Some),
            }
        };
        // After a compaction, the next step reads the page at a later revision.
        let Some(response) = member.call(read)? else { return Ok(()) };
        none(page.differences(&response))?;
        self.peers.compare(&page, &mut verdict.preflight);

        verdict.compared.keys += page.keys();
        verdict.compared.key_passes += u64::from(page.next.is_none());
        self.next_key = page.next;
        self.last_pages = self.last_pages.map(|pages| pages.saturating_sub(1));
        Ok(())
    }

    /// Applies entries up to the commit index of `observed`. Returns whether it has reached that.
    fn apply_entries(
        &mut self,
        observed: &Observation,
        preflight: &mut Preflight,
    ) -> Result<bool, Interruption> {
        self.shadow.check_log()?;
        for _ in 0..ENTRIES_PER_STEP {
            if self.shadow.applied() >= observed.committed.index || self.events.is_full() {
                break;
            }
            let Some(entry) = self.shadow.next_entry(observed.committed)? else { break };

            if let Some(denied) = denied_request(&self.shadow.view(), &entry) {
                preflight.check_caller(&denied, &self.trial.config);
            }
            if let Some(events) = self.shadow.apply(&entry)? {
                self.events.push(events);
            }
            if let Some((rows, index)) = &mut self.rows
                && entry.index <= *index
            {
                let view = self.shadow.view();
                self.peers.rows().chain([rows]).for_each(|rows| rows.drop_matches(&view));
            }
            self.shadow.flush_if_due()?;
        }

        self.shadow.collect();
        Ok(self.shadow.applied() >= observed.committed.index)
    }
}

/// Fails if there are `differences`.
fn none(differences: Vec<Difference>) -> Result<(), Interruption> {
    if differences.is_empty() { Ok(()) } else { Err(Interruption::Differs(differences)) }
}
