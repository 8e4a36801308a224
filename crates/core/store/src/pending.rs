//! Deferred responses to applied entries. The waiting client's task builds the response, not apply.

use std::fmt;
use std::sync::Arc;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{
    AlarmMember, AlarmResponse, CompactionResponse, DeleteRangeResponse, LeaseCheckpointResponse,
    LeaseGrantResponse, LeaseRevokeResponse, PutResponse, RangeResponse, ResponseHeader,
    ResponseOp, TxnResponse,
};

use crate::alarm::Alarms;
use crate::auth::AuthReply;
use crate::kv::{BudgetedReadError, KvError, PendingOp, PlannedResponse, ReadBudget, RecordSource};
use crate::membership::{Member, Membership};
use crate::v2::{V2ApplyError, V2Error, V2Outcome};

/// The response to an applied request. Headers have only the revision set, which for responses
/// inside a transaction is also all that etcd sets.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum EntryReply {
    /// The entry has no response, or no client is waiting for it.
    #[default]
    None,
    /// The response to a range.
    Range(RangeResponse),
    /// The response to a put.
    Put(PutResponse),
    /// The response to a delete.
    DeleteRange(DeleteRangeResponse),
    /// The response to a transaction.
    Txn(TxnResponse),
    /// The response to a compaction.
    Compaction(CompactionResponse),
    /// The response to a lease grant.
    LeaseGrant(LeaseGrantResponse),
    /// The response to a lease revocation.
    LeaseRevoke(LeaseRevokeResponse),
    /// The response to a lease checkpoint.
    LeaseCheckpoint(LeaseCheckpointResponse),
    /// The response to listing, raising or clearing alarms.
    Alarm(AlarmResponse),
    /// The store revision and the response to an auth request.
    Auth(i64, AuthReply),
    /// The member list after a membership change.
    Members(Vec<Member>),
    /// The result of a v2 API request.
    V2(Result<V2Outcome, V2Error>),
}

/// The state that apply saved in order to build an entry's response later. Cloning copies only
/// pointers. Keeps the referenced index and history alive.
#[derive(Clone, Default)]
pub struct PendingReply(ApplyOutput);

#[derive(Clone, Default)]
pub(crate) enum ApplyOutput {
    /// The entry has no response, or no client is waiting for it.
    #[default]
    Nothing,
    /// A KV operation whose response must still be read from the saved index and history.
    Keys(Box<(PendingOp, RecordSource)>),
    /// The revision after the request, and a result that needs no stored records.
    SimpleResult(i64, SimpleResult),
    /// The membership after a membership change.
    Members(Arc<Membership>),
    /// The result of a v2 API request. Boxed to keep the enum small.
    V2(Box<Result<V2Outcome, V2ApplyError>>),
}

/// The result of a request whose response needs no stored records.
#[derive(Clone)]
pub(crate) enum SimpleResult {
    /// A put without a previous key-value pair to return.
    Put,
    /// A transaction that executed only plain puts, which is how Kubernetes writes.
    Txn {
        succeeded: bool,
        puts: usize,
    },
    Compaction,
    LeaseGrant {
        id: i64,
        ttl_s: i64,
    },
    LeaseRevoke,
    LeaseCheckpoint,
    /// An alarm listing: the active alarms and the type to filter by.
    Alarms {
        raised: Arc<Alarms>,
        kind: i32,
    },
    /// The alarm that the request raised or cleared, if any.
    Alarm(Option<AlarmMember>),
    /// The response to an auth request.
    Auth(Box<AuthReply>),
}

/// A summary of an applied request's effect, without any data that it read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Effect {
    /// The revision after the request.
    pub revision: i64,
    /// Number of keys deleted.
    pub deleted: i64,
    /// Whether a transaction's comparisons held, or whether a v2 request succeeded. `None` for
    /// other requests.
    pub succeeded: Option<bool>,
}

impl PendingReply {
    /// Wraps the output of apply, or discards it if no client is waiting.
    pub(crate) fn of(output: ApplyOutput, is_awaited: bool) -> Self {
        Self(if is_awaited { output } else { ApplyOutput::Nothing })
    }

    /// Returns a summary of the entry's effect on keys. Does not read any records.
    pub fn effect(&self) -> Effect {
        let at = |revision| Effect { revision, ..Effect::default() };
        match &self.0 {
            ApplyOutput::SimpleResult(revision, SimpleResult::Txn { succeeded, .. }) => {
                Effect { succeeded: Some(*succeeded), ..at(*revision) }
            }
            ApplyOutput::SimpleResult(revision, _) => at(*revision),
            ApplyOutput::Keys(keys) => match &keys.0 {
                PendingOp::Nothing => Effect::default(),
                PendingOp::Range(range) => at(range.revision),
                PendingOp::Put { revision, .. } => at(*revision),
                PendingOp::Delete(delete) => {
                    Effect { deleted: delete.deleted, ..at(delete.revision) }
                }
                PendingOp::Txn { revision, succeeded, .. } => {
                    let deleted = deleted_by(&keys.0);
                    Effect { succeeded: Some(*succeeded), deleted, ..at(*revision) }
                }
            },
            ApplyOutput::V2(outcome) => {
                Effect { succeeded: Some(outcome.is_ok()), ..Effect::default() }
            }
            ApplyOutput::Nothing | ApplyOutput::Members(_) => Effect::default(),
        }
    }

    /// Returns whether the comparisons held, for the transaction and then for each nested
    /// transaction that ran, in execution order. Empty if no nested transaction ran.
    ///
    /// The audit log uses this to list the operations that ran.
    pub fn nested_branches(&self) -> Vec<bool> {
        let mut branches = Vec::new();
        if let ApplyOutput::Keys(keys) = &self.0 {
            collect_branches(&keys.0, &mut branches);
        }
        if branches.len() > 1 { branches } else { Vec::new() }
    }

    /// Builds the response from the state that the entry saw, regardless of later writes. An error
    /// means that stored data is unreadable or corrupt, or that a range has an invalid sort option.
    /// The entry still took effect.
    pub fn build(&self) -> Result<EntryReply, Error> {
        let mut budget = ReadBudget::UNLIMITED;
        self.build_within(&mut budget).map(Option::unwrap_or_default)
    }

    /// Builds the response, or returns `None` if that would exceed `budget`.
    pub fn build_within(&self, budget: &mut ReadBudget) -> Result<Option<EntryReply>, Error> {
        let (pending, stored) = match &self.0 {
            ApplyOutput::Nothing => return Ok(Some(EntryReply::None)),
            ApplyOutput::Keys(keys) => &**keys,
            ApplyOutput::SimpleResult(revision, done) => return Ok(Some(done.reply(*revision))),
            ApplyOutput::Members(membership) => {
                return Ok(Some(EntryReply::Members(membership.members().cloned().collect())));
            }
            // A successful outcome shares its event with the store. Only an error's text is built
            // here.
            ApplyOutput::V2(outcome) => {
                let outcome = Result::clone(outcome).map_err(|refusal| refusal.to_error());
                return Ok(Some(EntryReply::V2(outcome)));
            }
        };

        match pending.response(stored, budget) {
            Ok(response) => Ok(Some(response.map_or(EntryReply::None, EntryReply::from))),
            Err(BudgetedReadError::OverBudget) => Ok(None),
            Err(BudgetedReadError::Failed(failure)) => Err(failure.into_error()),
        }
    }

    /// Plans a response of any size. Returns `None` for one that needs no stored records, which
    /// [`Self::build_within`] always builds.
    ///
    /// A plan holds the selected keys, whose values are read while the response is sent.
    pub fn plan(&self) -> Result<Option<PlannedResponse>, Error> {
        let ApplyOutput::Keys(keys) = &self.0 else { return Ok(None) };
        let (pending, stored) = &**keys;
        pending.planned(stored)
    }

    /// Estimates the memory, in bytes, needed to plan the response. Uses the index and record
    /// lengths, and takes time proportional to the number of keys.
    pub fn bytes(&self) -> Result<usize, Error> {
        match &self.0 {
            ApplyOutput::Keys(keys) => keys.0.bytes(&keys.1).map_err(KvError::into_error),
            // Other responses are about as small as a request. Only KV responses can need a permit
            // from the large-response budget.
            ApplyOutput::Nothing
            | ApplyOutput::SimpleResult(..)
            | ApplyOutput::Members(_)
            | ApplyOutput::V2(_) => Ok(0),
        }
    }
}

fn deleted_by(pending: &PendingOp) -> i64 {
    match pending {
        PendingOp::Delete(delete) => delete.deleted,
        PendingOp::Txn { operations, .. } => operations.iter().map(deleted_by).sum(),
        PendingOp::Nothing | PendingOp::Range(_) | PendingOp::Put { .. } => 0,
    }
}

/// Appends whether the comparisons held, for a transaction and then for those nested in it.
fn collect_branches(pending: &PendingOp, branches: &mut Vec<bool>) {
    if let PendingOp::Txn { succeeded, operations, .. } = pending {
        branches.push(*succeeded);
        for operation in operations {
            collect_branches(operation, branches);
        }
    }
}

impl SimpleResult {
    fn reply(&self, revision: i64) -> EntryReply {
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        match self {
            Self::Put => EntryReply::Put(PutResponse { header, prev_kv: None }),
            &Self::Txn { succeeded, puts } => {
                let response = Some(Response::ResponsePut(PutResponse { header, prev_kv: None }));
                let responses = vec![ResponseOp { response }; puts];
                EntryReply::Txn(TxnResponse { header, succeeded, responses })
            }
            Self::Compaction => EntryReply::Compaction(CompactionResponse { header }),
            Self::LeaseGrant { id, ttl_s } => EntryReply::LeaseGrant(LeaseGrantResponse {
                header,
                id: *id,
                ttl: *ttl_s,
                error: String::new(),
            }),
            Self::LeaseRevoke => EntryReply::LeaseRevoke(LeaseRevokeResponse { header }),
            Self::LeaseCheckpoint => {
                EntryReply::LeaseCheckpoint(LeaseCheckpointResponse { header })
            }
            Self::Alarms { raised, kind } => {
                EntryReply::Alarm(AlarmResponse { header, alarms: raised.of_kind(*kind) })
            }
            Self::Auth(reply) => EntryReply::Auth(revision, AuthReply::clone(reply)),
            Self::Alarm(alarm) => {
                EntryReply::Alarm(AlarmResponse { header, alarms: alarm.iter().copied().collect() })
            }
        }
    }
}

impl From<Response> for EntryReply {
    fn from(response: Response) -> Self {
        match response {
            Response::ResponseRange(response) => Self::Range(response),
            Response::ResponsePut(response) => Self::Put(response),
            Response::ResponseDeleteRange(response) => Self::DeleteRange(response),
            Response::ResponseTxn(response) => Self::Txn(response),
        }
    }
}

impl fmt::Debug for PendingReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match &self.0 {
            ApplyOutput::Nothing => "Nothing",
            ApplyOutput::Keys(_) => "Keys",
            ApplyOutput::SimpleResult(..) => "Done",
            ApplyOutput::Members(_) => "Members",
            ApplyOutput::V2(_) => "V2",
        };
        f.debug_tuple("PendingReply").field(&name).finish()
    }
}
