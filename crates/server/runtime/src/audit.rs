//! Records the outcome of a proposal in the audit log, even if the client never learns it.
//!
//! - If the client disconnects, its record stays open until the entry is applied or times out.
//! - If the proposal times out, the record is written with `"outcome":"unknown"` and the proposal
//!   ID. An `Outcome` record with the same ID follows if the entry is applied later.

use std::future::Future;
use std::sync::Arc;

use parking_lot::Mutex;
use quoin_api::error::Error;
use quoin_audit::AuditRecord;
use quoin_node::RequestFailure;
use quoin_store::{Applied, Effect, PendingReply};

use crate::responses::error_of;

tokio::task_local! {
    /// The audit record of the call that this task is handling.
    static CURRENT: Option<SharedRecord>;
}

/// An audit record shared between a call and the waiters of its proposals. If the call is dropped,
/// the last owner writes the record.
#[derive(Clone, Debug)]
pub(crate) struct SharedRecord(Arc<Mutex<OpenRecord>>);

#[derive(Debug)]
struct OpenRecord {
    /// `None` after the call has completed and taken the record back.
    record: Option<AuditRecord>,
    /// The result of the call's last proposal.
    result: Option<Result<Effect, Error>>,
    /// The ID of a proposal that may still commit.
    unknown: Option<u64>,
}

/// Runs the handler of a call and attributes its proposals to `record`. If the returned future is
/// dropped early, the record is written when its last proposal has an outcome.
///
/// With `None`, the proposals are attributed to no record, not even that of an enclosing call.
pub async fn track<T>(record: &mut Option<AuditRecord>, handler: impl Future<Output = T>) -> T {
    let shared = record.take().map(|record| {
        let open = OpenRecord { record: Some(record), result: None, unknown: None };
        SharedRecord(Arc::new(Mutex::new(open)))
    });

    let output = CURRENT.scope(shared.clone(), handler).await;
    *record = shared.and_then(|shared| shared.0.lock().take());
    output
}

/// Adds fields to the record of the enclosing [`track`], if there is one.
pub fn update(fields: impl FnOnce(&mut AuditRecord) -> &mut AuditRecord) {
    if let Some(shared) = SharedRecord::current()
        && let Some(record) = &mut shared.0.lock().record
    {
        fields(record);
    }
}

/// Adds an applied entry's revision, deleted count and transaction result to `record`.
pub fn add_effect(record: &mut AuditRecord, effect: Effect) {
    record.number("revision", effect.revision).number("deleted", effect.deleted);
    if let Some(succeeded) = effect.succeeded {
        record.flag("succeeded", succeeded);
    }
}

/// Marks a record whose proposal may still commit.
pub fn add_unknown_outcome(record: &mut AuditRecord, proposal_id: u64) {
    record.text("outcome", "unknown").id("proposal", proposal_id);
}

/// Returns whether a proposal that completed with this result may still commit.
pub(crate) fn is_unknown(completion: &Result<Applied, RequestFailure>) -> bool {
    let Err(failure) = completion else { return false };
    match failure {
        RequestFailure::Timeout
        | RequestFailure::LeaderFailed
        | RequestFailure::LeaderChanged
        | RequestFailure::Stopped => true,
        RequestFailure::NeverProposed
        | RequestFailure::Withdrawn
        | RequestFailure::NotLeader
        | RequestFailure::ProposalDropped
        | RequestFailure::LearnerNotReady
        | RequestFailure::Overloaded => false,
    }
}

/// Writes the `Outcome` record of a proposal that had timed out. If the node has stopped tracking
/// the proposal, `completion` is a failure and the outcome stays unknown.
pub(crate) fn record_late_outcome(proposal_id: u64, completion: &Result<Applied, RequestFailure>) {
    if completion.is_ok()
        && let Some(mut record) = quoin_audit::begin("Outcome", None)
    {
        record.id("proposal", proposal_id);
        end(record, result_of(completion));
    }
}

impl SharedRecord {
    pub(crate) fn current() -> Option<Self> {
        CURRENT.try_with(Clone::clone).ok().flatten()
    }

    /// Stores the result of one of the call's proposals.
    pub(crate) fn set_result(
        &self,
        proposal_id: u64,
        completion: &Result<Applied, RequestFailure>,
    ) {
        let mut open = self.0.lock();
        open.result = Some(result_of(completion));
        if is_unknown(completion) {
            open.unknown = Some(proposal_id);
        }
    }
}

impl OpenRecord {
    /// Takes the record, marked with an unknown outcome if one of its proposals may still commit.
    fn take(&mut self) -> Option<AuditRecord> {
        let mut record = self.record.take()?;
        if let Some(proposal_id) = self.unknown {
            add_unknown_outcome(&mut record, proposal_id);
        }
        Some(record)
    }
}

impl Drop for OpenRecord {
    /// Writes the record of a call that was canceled. A completed call has already taken it back.
    fn drop(&mut self) {
        // Without a result, nothing was proposed, and dropping the record logs it as `Abandoned`.
        if let Some(mut record) = self.take()
            && let Some(result) = self.result
        {
            record.flag("abandoned", true);
            end(record, result);
        }
    }
}

fn result_of(completion: &Result<Applied, RequestFailure>) -> Result<Effect, Error> {
    let applied = completion.as_ref().map_err(|failure| error_of(*failure))?;
    applied.result.as_ref().map(PendingReply::effect).map_err(|error| *error)
}

fn end(mut record: AuditRecord, result: Result<Effect, Error>) {
    match result {
        Ok(effect) => {
            add_effect(&mut record, effect);
            record.end("OK");
        }
        Err(error) => {
            record.text("error", error.message());
            record.end(&error.code().to_string());
        }
    }
}
