//! Derives the witness's state from the outcomes of requests, and logs its changes.

use quoin_log as log;
use quoin_node::raft::{WitnessRecord, WitnessResponse};
use quoin_store::Membership;

/// Prefix of an error that the store caused.
pub(super) const UNUSABLE: &str = "unusable witness";

/// Whether the witness can decide between two halves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WitnessState {
    /// The number of voters is odd, so there are no halves.
    Unused,
    /// There is no usable record yet, or this member has not read it. A learner never does.
    Pending,
    /// The last request succeeded.
    Ready,
    /// The last request failed.
    Unreachable,
}

/// A member's knowledge of the witness.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WitnessStatus {
    /// Where the witness stores its record.
    pub url: String,
    /// Whether the witness can be used.
    pub state: WitnessState,
    /// The voters that the cluster continues without, according to the newest record that this
    /// member has read. Unless this is empty, new writes are on only half of the voters.
    pub excluded: Vec<u64>,
    /// Why the state is not `Ready`, or empty.
    pub error: String,
}

/// The outcomes of the latest requests.
#[derive(Debug, Default)]
pub(super) struct Observations {
    /// The name of the record that the other fields describe.
    name: Option<u64>,
    record: Option<WitnessRecord>,
    is_missing: bool,
    error: Option<String>,
    /// Why the last attempt to create a record failed.
    pub(super) setup_error: Option<String>,
}

impl Observations {
    pub(super) fn observe(
        &mut self,
        url: &str,
        name: u64,
        outcome: &Result<Option<WitnessResponse>, String>,
    ) {
        if self.name != Some(name) {
            *self = Self { name: Some(name), ..Self::default() };
        }
        let url = url.to_owned();
        match (outcome, self.error.take()) {
            (Err(error), None) => {
                log::warn!("witness is unreachable", "url" => url.clone(),
                    "error" => error.clone());
            }
            (Ok(_), Some(_)) => log::info!("witness is reachable again", "url" => url.clone()),
            _ => {}
        }
        match outcome {
            Err(error) => self.error = Some(error.clone()),
            Ok(None) if self.is_missing => {}
            Ok(None) => {
                self.is_missing = true;
                log::warn!("witness record is missing or corrupt", "url" => url);
            }
            Ok(Some(response)) => self.observe_record(&response.record),
        }
    }

    fn observe_record(&mut self, record: &WitnessRecord) {
        self.is_missing = false;
        if self.record.as_ref().is_some_and(|known| known.position > record.position) {
            return;
        }
        let half = |record: &WitnessRecord| Some(record.grant.as_ref()?.half.clone());
        let before = self.record.replace(record.clone()).as_ref().and_then(half);
        match half(record) {
            now if now == before => {}
            Some(now) => {
                let ids: Vec<String> = now.iter().map(ToString::to_string).collect();
                log::warn!("witness lets half of the voters commit; redundancy is reduced",
                    "member-ids" => ids.join(","));
            }
            None => log::info!("witness is on standby; a majority has all committed entries"),
        }
    }

    /// Returns whether the record with this name was found to be missing.
    pub(super) fn is_missing(&self, name: u64) -> bool {
        self.name == Some(name) && self.is_missing
    }

    pub(super) fn status(&self, membership: &Membership) -> Option<WitnessStatus> {
        let witness = membership.witness()?;
        let is_current = witness.record.is_some() && witness.record == self.name;
        let (state, error) = match (&self.error, &self.setup_error) {
            _ if !membership.can_tie() => (WitnessState::Unused, "the number of voters is odd"),
            (Some(error), _) if is_current => (WitnessState::Unreachable, error.as_str()),
            _ if is_current && !self.is_missing => (WitnessState::Ready, ""),
            (_, Some(it)) if it.starts_with(UNUSABLE) => (WitnessState::Unreachable, it.as_str()),
            (_, Some(error)) => (WitnessState::Pending, error.as_str()),
            _ if is_current => (WitnessState::Pending, "the record is missing"),
            _ => (WitnessState::Pending, "this member has not read the record; only voters do"),
        };
        let grant = self.record.as_ref().filter(|_| is_current).and_then(|it| it.grant.as_ref());
        let is_excluded = |id: &u64| grant.is_some_and(|it| it.half.iter().all(|it| it.0 != *id));
        let voters = membership.members().filter(|member| !member.is_learner);
        let excluded = voters.map(|member| member.id).filter(is_excluded).collect();
        Some(WitnessStatus { url: witness.url.clone(), state, excluded, error: error.to_owned() })
    }
}
