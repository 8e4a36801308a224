//! The reply to an entry, made by the client's task that waits for it and not by apply.

use std::fmt;
use std::sync::Arc;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{
    AlarmMember, AlarmResponse, CompactionResponse, LeaseCheckpointResponse, LeaseGrantResponse,
    LeaseRevokeResponse, PutResponse, ResponseHeader, ResponseOp, TxnResponse,
};

use crate::alarm::Alarms;
use crate::auth::AuthReply;
use crate::kv::{Bound, Failure, Halt, Pending, Stored};
use crate::membership::Membership;
use crate::store::EntryReply;
use crate::v2::{Refusal, V2Outcome};

/// What an entry found, as far as its reply needs it. Cloning it copies pointers; it keeps alive
/// what they point to.
#[derive(Clone, Default)]
pub struct PendingReply(Found);

#[derive(Clone, Default)]
pub(crate) enum Found {
    /// The entry has no reply, or no client waits for it.
    #[default]
    Nothing,
    /// An operation on keys, of which the reply is still to be read.
    Keys(Box<(Pending, Stored)>),
    /// What was done besides, and the revision after it.
    Done(i64, Done),
    /// The members after a change of them.
    Members(Arc<Membership>),
    /// What became of a request of the v2 API. In a box, or every reply would be as large.
    V2(Box<Result<V2Outcome, Refusal>>),
}

/// What a request did whose reply needs nothing that is stored.
#[derive(Clone)]
pub(crate) enum Done {
    /// A put whose client does not ask for the former pair.
    Put,
    /// A transaction that ran nothing but such puts, as the writes of Kubernetes do.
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
    /// The alarms of one kind among those that were raised.
    Alarms {
        raised: Arc<Alarms>,
        kind: i32,
    },
    /// The alarm that the request raised or cleared, if there was one.
    Alarm(Option<AlarmMember>),
    /// Users and roles were changed or looked at.
    Auth(Box<AuthReply>),
}

/// What an operation on keys did, without what it read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Effect {
    /// The revision after it.
    pub revision: i64,
    /// The keys that it deleted.
    pub deleted: i64,
    /// Whether the comparisons of a transaction held, or a v2 request was carried out.
    pub succeeded: Option<bool>,
}

impl PendingReply {
    /// The reply to an entry that found this. Nothing of it is kept if no client waits.
    pub(crate) fn of(found: Found, is_awaited: bool) -> Self {
        Self(if is_awaited { found } else { Found::Nothing })
    }

    /// What the entry did to keys. Nothing is read for it.
    pub fn effect(&self) -> Effect {
        let at = |revision| Effect { revision, ..Effect::default() };
        match &self.0 {
            Found::Done(revision, Done::Txn { succeeded, .. }) => {
                Effect { succeeded: Some(*succeeded), ..at(*revision) }
            }
            Found::Done(revision, _) => at(*revision),
            Found::Keys(keys) => match &keys.0 {
                Pending::Nothing => Effect::default(),
                Pending::Range(range) => at(range.revision),
                Pending::Put { revision, .. } => at(*revision),
                Pending::Delete(delete) => {
                    Effect { deleted: delete.deleted, ..at(delete.revision) }
                }
                Pending::Txn { revision, succeeded, .. } => {
                    let deleted = deleted_by(&keys.0);
                    Effect { succeeded: Some(*succeeded), deleted, ..at(*revision) }
                }
            },
            Found::V2(outcome) => Effect { succeeded: Some(outcome.is_ok()), ..Effect::default() },
            Found::Nothing | Found::Members(_) => Effect::default(),
        }
    }

    /// Returns whether the comparisons held, for a transaction and then for each nested one that
    /// ran, in the order of execution. Empty if no nested transaction ran.
    pub fn nested_branches(&self) -> Vec<bool> {
        let mut branches = Vec::new();
        if let Found::Keys(keys) = &self.0 {
            collect_branches(&keys.0, &mut branches);
        }
        if branches.len() > 1 { branches } else { Vec::new() }
    }

    /// Makes the reply. It says what its entry found, whenever this is called. An error means that
    /// the stored bytes cannot be read or are damaged; the entry took effect all the same.
    pub fn make(&self) -> Result<EntryReply, Error> {
        let mut bound = Bound::NONE;
        self.make_within(&mut bound).map(Option::unwrap_or_default)
    }

    /// The same, or nothing if that takes more than is left of the bound.
    pub fn make_within(&self, bound: &mut Bound) -> Result<Option<EntryReply>, Error> {
        let (pending, stored) = match &self.0 {
            Found::Nothing => return Ok(Some(EntryReply::None)),
            Found::Keys(keys) => &**keys,
            Found::Done(revision, done) => return Ok(Some(done.reply(*revision))),
            Found::Members(membership) => {
                return Ok(Some(EntryReply::Members(membership.members().cloned().collect())));
            }
            // The event is part of the state and shared with it. Only what is said of a refusal is
            // written here.
            Found::V2(outcome) => {
                let outcome = Result::clone(outcome).map_err(|refusal| refusal.to_error());
                return Ok(Some(EntryReply::V2(outcome)));
            }
        };
        match pending.response(stored, bound) {
            Ok(response) => Ok(Some(response.map_or(EntryReply::None, EntryReply::from))),
            Err(Halt::OverBound) => Ok(None),
            Err(Halt::Failed(failure)) => Err(failure.into_error()),
        }
    }

    /// Bytes of memory that the reply takes while it is made. They are found from the index and the
    /// lengths of what is stored, which takes time for each key.
    pub fn bytes(&self) -> Result<usize, Error> {
        match &self.0 {
            Found::Keys(keys) => keys.0.bytes(&keys.1).map_err(Failure::into_error),
            // Everything else is about as small as a request. Only replies about keys can need a
            // place among the large reads.
            Found::Nothing | Found::Done(..) | Found::Members(_) | Found::V2(_) => Ok(0),
        }
    }
}

fn deleted_by(pending: &Pending) -> i64 {
    match pending {
        Pending::Delete(delete) => delete.deleted,
        Pending::Txn { operations, .. } => operations.iter().map(deleted_by).sum(),
        Pending::Nothing | Pending::Range(_) | Pending::Put { .. } => 0,
    }
}

fn collect_branches(pending: &Pending, branches: &mut Vec<bool>) {
    if let Pending::Txn { succeeded, operations, .. } = pending {
        branches.push(*succeeded);
        operations.iter().for_each(|operation| collect_branches(operation, branches));
    }
}

impl Done {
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
            Self::LeaseGrant { id, ttl_s } => {
                let (id, ttl, error) = (*id, *ttl_s, String::new());
                EntryReply::LeaseGrant(LeaseGrantResponse { header, id, ttl, error })
            }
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
            Found::Nothing => "Nothing",
            Found::Keys(_) => "Keys",
            Found::Done(..) => "Done",
            Found::Members(_) => "Members",
            Found::V2(_) => "V2",
        };
        f.debug_tuple("PendingReply").field(&name).finish()
    }
}
