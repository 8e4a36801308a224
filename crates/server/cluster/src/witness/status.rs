//! Derives the witness's state from the outcomes of requests, and logs its changes.

use quoin_api::error::Error;
use quoin_log as log;
use quoin_raft::{WitnessCall, WitnessRecord, WitnessRequest, WitnessResponse};
use quoin_store::{Membership, Witness};

const UNTRIED: &str = "this member has not written the record; only voters do";
const MISSING: &str = "the record is missing";
const RETIRED: &str = "the record was retired, because a member was forced into a new cluster";

/// Whether the witness can decide between two halves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WitnessState {
    /// The number of voters is odd, so there are no halves.
    Unused,
    /// There is no usable record yet, or this member has not written it. A learner never does.
    Pending,
    /// This member's last read and last write succeeded.
    Ready,
    /// This member's last read or last write failed.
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
    /// member has read. Unless this is empty, new writes are on only a [half](quoin_raft::witness).
    pub excluded: Vec<u64>,
    /// Why the state is not `Ready`, or empty.
    pub error: String,
    /// Whether this member was recovered, and has failed to retire the former record.
    pub is_tombstone_pending: bool,
}

/// The reason why the witness was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WitnessError {
    /// The change is invalid or unsafe. Nothing was proposed.
    #[error("{0}")]
    Rejected(String),
    /// The store failed. Nothing was proposed.
    #[error("unusable witness: {0}")]
    Unusable(#[source] WitnessRecordError),
    /// The cluster did not commit the change in time, or at all.
    #[error(transparent)]
    Cluster(Error),
}

/// An error from reading or writing the witness's record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WitnessRecordError {
    /// The store is unusable, or failed a request.
    #[error(transparent)]
    Store(#[from] quoin_witness::Error),
    /// A newer release wrote the record, with this format version.
    #[error("the record has the unknown version {0}")]
    UnknownVersion(u32),
    /// Every compare-and-swap of a request failed.
    #[error("the record keeps changing")]
    Contended,
    /// The write check found the record missing or changing.
    #[error("the record cannot be replaced")]
    NotReplaced,
    /// A record already has the name chosen for a new one.
    #[error("the record {0} already exists")]
    Exists(String),
    /// Testing the store and creating the record took too long.
    #[error("context deadline exceeded")]
    TimedOut,
}

/// The outcomes of the latest requests.
#[derive(Debug, Default)]
pub(super) struct Observations {
    /// The name of the record that the other fields describe.
    name: Option<u64>,
    record: Option<WitnessRecord>,
    url: String,
    /// Why the record must be replaced.
    loss: Option<&'static str>,
    read_error: Option<WitnessRecordError>,
    last_write: Option<Result<(), WitnessRecordError>>,
    /// Whether a refused vote has been logged since the record last changed.
    has_logged_refusal: bool,
    /// Why the last attempt to create a record failed.
    pub(super) setup_error: Option<WitnessError>,
    /// The record that this start must retire, even if the disk is too full for its marker.
    pub(super) forced: Option<Witness>,
    /// Why that has not succeeded.
    pub(super) fence_error: Option<String>,
}

impl Observations {
    /// Applies `update` for the record `name`, and logs a change of its reachability.
    pub(super) fn update(&mut self, url: &str, name: u64, update: impl FnOnce(&mut Self)) {
        // A new record starts afresh. `fence_error` concerns the former record, and still applies.
        if self.name != Some(name) {
            let fence_error = self.fence_error.take();
            *self = Self { name: Some(name), url: url.to_owned(), fence_error, ..Self::default() };
        }

        let was_reachable = self.error().is_none();
        update(self);

        match self.error() {
            Some(error) if was_reachable => {
                log::warn!("witness is unreachable", "url" => &self.url,
                    "error" => error.to_string());
            }
            None if !was_reachable => log::info!("witness is reachable again", "url" => &self.url),
            Some(_) | None => {}
        }
    }

    /// Records the outcome of a witness request for the status, and logs changes. `loss` is the
    /// reason why the record must be replaced.
    pub(super) fn observe_request(
        &mut self,
        request: &WitnessRequest,
        outcome: &Result<Option<WitnessResponse>, WitnessRecordError>,
    ) {
        let response = match outcome {
            Ok(response) => response,
            Err(error) if request.call.is_write() => return self.observe_write(Err(error.clone())),
            Err(error) => {
                self.read_error = Some(error.clone());
                return;
            }
        };

        self.read_error = None;
        match response {
            None => {
                if self.loss.replace(MISSING).is_none() {
                    log::warn!("witness record is missing or corrupt", "url" => &self.url);
                }
            }
            Some(response) if response.record.is_retired => {
                if self.loss.replace(RETIRED) != Some(RETIRED) {
                    log::error!("witness record was retired by a recovered member",
                        "url" => &self.url);
                }
            }
            Some(response) => {
                self.loss = None;
                self.observe_record(&response.record);
                self.log_refusal(response);
            }
        }
    }

    pub(super) fn observe_write(&mut self, result: Result<(), WitnessRecordError>) {
        self.last_write = Some(result);
    }

    pub(super) fn has_failed_write(&self) -> bool {
        matches!(self.last_write, Some(Err(_)))
    }

    /// Returns why the witness counts as unreachable: the read error, or else the write error. The
    /// latter is ignored if the record is missing or retired, which is reported separately.
    fn error(&self) -> Option<&WitnessRecordError> {
        match &self.last_write {
            Some(Err(error)) if self.read_error.is_none() && self.loss.is_none() => Some(error),
            Some(_) | None => self.read_error.as_ref(),
        }
    }

    /// Warns that the witness refused its vote although it has not voted in that term, which
    /// suggests that this member lacks entries. Warns once until the record changes.
    fn log_refusal(&mut self, response: &WitnessResponse) {
        let WitnessResponse { request, accepted, record } = response;
        let is_vote = matches!(request.call, WitnessCall::PreVote(_) | WitnessCall::Vote(_));
        // Otherwise another candidate was only faster.
        let is_stale = record.position.term < request.position.term;
        if is_vote && !accepted && is_stale && !self.has_logged_refusal {
            self.has_logged_refusal = true;
            log::warn!("witness refuses its vote; this member may have missed writes",
                "last-leader-id" => record.vote.to_string());
        }
    }

    /// Keeps the newest record, since responses can arrive out of order. Logs a change of its
    /// [grant](quoin_raft::witness).
    fn observe_record(&mut self, record: &WitnessRecord) {
        if self.record.as_ref().is_some_and(|known| known.position > record.position) {
            return;
        }
        if self.record.as_ref() != Some(record) {
            self.has_logged_refusal = false;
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

    /// Returns whether the record with this name was found to be missing or retired.
    pub(super) fn is_lost(&self, name: u64) -> bool {
        self.name == Some(name) && self.loss.is_some()
    }

    /// Derives the witness's status for operators, or `None` if the cluster has no witness.
    ///
    /// Observations of a replaced record are ignored. A failure to retire the record from before a
    /// forced new cluster (`fence_error`) overrides any other state.
    pub(super) fn status(&self, membership: &Membership) -> Option<WitnessStatus> {
        let witness = membership.witness()?;
        let is_current = witness.record.is_some() && witness.record == self.name;
        let loss = if is_current { self.loss } else { None };
        let has_written = is_current && self.last_write.is_some();

        let is_unusable = matches!(self.setup_error, Some(WitnessError::Unusable(_)));
        let setup_error = self.setup_error.as_ref().map(ToString::to_string);
        let record_error = self.error().map(ToString::to_string);

        let (state, error) = match (&record_error, &setup_error) {
            _ if !membership.can_tie() => (WitnessState::Unused, "the number of voters is odd"),
            (Some(error), _) if is_current => (WitnessState::Unreachable, error.as_str()),
            _ if has_written && loss.is_none() => (WitnessState::Ready, ""),
            (_, Some(it)) if is_unusable => (WitnessState::Unreachable, it.as_str()),
            (_, Some(error)) => (WitnessState::Pending, loss.unwrap_or(error)),
            _ => (WitnessState::Pending, loss.unwrap_or(UNTRIED)),
        };
        let (state, error) = match &self.fence_error {
            Some(error) => (WitnessState::Unreachable, error.as_str()),
            None => (state, error),
        };

        let record = if is_current { self.record.as_ref() } else { None };
        let grant = record.and_then(|it| it.grant.as_ref());
        let is_excluded = |id: &u64| grant.is_some_and(|it| it.half.iter().all(|it| it.0 != *id));
        let voters = membership.members().filter(|member| !member.is_learner);
        let excluded = voters.map(|member| member.id).filter(is_excluded).collect();
        Some(WitnessStatus {
            url: witness.url.clone(),
            state,
            excluded,
            error: error.to_owned(),
            is_tombstone_pending: self.fence_error.is_some(),
        })
    }
}
