//! Builds the audit record of each RPC, including RPCs from the JSON gateway.
//!
//! Invariant: a record contains only the fields listed here, in `methods` and in `operations`. It
//! never contains a value, password or token.
//!
//! See `quoin_audit` for the line format and the log file.

use std::future::Future;

use bytes::Bytes;
use prost::Message;
use quoin_api::authpb::Permission;
use quoin_api::error::{Error, STATUS_NAMES};
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{
    LeaseGrantResponse, LeaseKeepAliveResponse, MemberAddResponse, ResponseHeader, WatchRequest,
};
use quoin_api::rpc::Rpc;
use quoin_audit::AuditRecord;
use quoin_runtime::{EncodedProposal, ProposalOutcome, audit};
use quoin_store::{PendingReply, WatchRejection};
use tonic::{Code, Status};

use super::encoded::{EncodedResponse, KvResponse, KvResult};
use super::{Caller, Reply, Services};

mod operations;
mod stream;

use operations::describe_executed;
pub(super) use operations::{describe_kv, keys, lease};

/// The status codes of requests rejected as invalid, forbidden or over a limit.
const REJECTION_CODES: [Code; 4] =
    [Code::InvalidArgument, Code::Unauthenticated, Code::PermissionDenied, Code::ResourceExhausted];

/// The audit record of an RPC; empty if auditing is disabled. The first call to `end` writes the
/// record, and later calls do nothing.
#[derive(Debug, Default)]
pub(super) struct RpcAudit(Option<AuditRecord>);

impl RpcAudit {
    /// Starts the record of the method `name`, unless auditing is off. `describe` adds the
    /// request's fields.
    fn begin(name: &str, caller: &Caller, describe: impl FnOnce(&mut AuditRecord)) -> Self {
        let Some(mut record) = quoin_audit::begin(name, caller.remote) else { return Self(None) };
        record.text("cert", caller.common_name.as_deref().unwrap_or_default());
        describe(&mut record);
        Self(Some(record))
    }

    /// Opens the record of an RPC with a single request.
    pub(super) async fn of_rpc(
        services: &Services,
        caller: &Caller,
        rpc: Rpc,
        describe: impl FnOnce(&mut AuditRecord),
    ) -> Self {
        if !rpc.is_audited() {
            return Self::default();
        }

        let mut audit = Self::begin(rpc.name(), caller, describe);
        if audit.0.is_some() && services.waits_for_token(caller) {
            services.await_token(caller).await;
        }
        // Resolve the user first: the RPC may delete it or disable authentication.
        audit.identify(services, caller);
        audit
    }

    /// Starts the record of a password check made outside a login. It is logged as `Authenticate`.
    pub(super) fn for_password(caller: &Caller, name: &str) -> Self {
        Self::begin("Authenticate", caller, |record| {
            record.text("name", name);
        })
    }

    /// Starts the record of a KV request. The user is added later, once it is known.
    pub(super) fn for_kv(caller: &Caller, request: &Request) -> Self {
        Self::begin(Rpc::of_kv(request).name(), caller, |record| describe_kv(record, request))
    }

    /// Starts the record of a lease operation performed on behalf of another RPC.
    pub(super) fn for_lease(services: &Services, caller: &Caller, name: &str, id: i64) -> Self {
        let mut audit = Self::begin(name, caller, |record| {
            lease(record, id);
        });
        audit.identify(services, caller);
        audit
    }

    /// Starts the record of a watch request. Only create requests are audited.
    pub(super) fn for_watch(services: &Services, caller: &Caller, request: &WatchRequest) -> Self {
        let Some(RequestUnion::CreateRequest(create)) = &request.request_union else {
            return Self::default();
        };
        let mut audit = Self::begin("Watch", caller, |record| {
            keys(record, &create.key, &create.range_end).number("at", create.start_revision);
        });
        audit.identify(services, caller);
        audit
    }

    /// Adds the caller's user to the record if the caller is authenticated.
    pub(super) fn identify(&mut self, services: &Services, caller: &Caller) {
        if self.0.as_ref().is_some_and(|record| !record.has_user())
            && let Ok(user) = services.user_of(caller, services.member.peek().auth())
        {
            self.set_user(&user.name);
        }
    }

    /// Adds an already resolved user name to the record.
    pub(super) fn set_user(&mut self, name: &str) {
        if let Some(record) = &mut self.0 {
            record.user(name);
        }
    }

    /// Returns whether a record was started and has not been written yet.
    pub(super) fn is_open(&self) -> bool {
        self.0.is_some()
    }

    /// Runs a handler with this record in scope, so that the handler's user and the outcome of its
    /// proposal are recorded.
    pub(super) async fn track<T>(&mut self, handler: impl Future<Output = T>) -> T {
        audit::track(&mut self.0, handler).await
    }

    /// Records whether the outcome of a write is unknown and whether its client has stopped
    /// waiting.
    pub(super) fn note_delivery(
        &mut self,
        proposal: &EncodedProposal,
        outcome: &ProposalOutcome,
        is_awaited: bool,
    ) {
        let Some(record) = &mut self.0 else { return };
        if outcome.is_unknown() {
            audit::add_unknown_outcome(record, proposal.id());
        }
        if !is_awaited {
            record.flag("abandoned", true);
        }
    }

    /// Closes the record of a unary RPC, adding the revision and any ID that the RPC assigned.
    pub(super) fn end_unary(&mut self, rpc: Rpc, result: &Reply<EncodedResponse>) {
        if let (Some(record), Ok(encoded)) = (&mut self.0, result) {
            let response = encoded.message();
            if rpc == Rpc::LeaseGrant {
                lease(record, decode::<LeaseGrantResponse>(&response).id);
            } else if rpc == Rpc::MemberAdd {
                let added = decode::<MemberAddResponse>(&response).member;
                record.id("member", added.map_or(0, |member| member.id));
            }
            revision(record, decode::<AnyResponse>(&response).header);
        }
        self.end(result);
    }

    /// Finishes the record of a lease granted on behalf of another RPC.
    pub(super) fn end_grant(&mut self, granted: &Reply<LeaseGrantResponse>) {
        if let (Some(record), Ok(granted)) = (&mut self.0, granted) {
            lease(record, granted.id).number("ttl", granted.ttl);
        }
        self.end(granted);
    }

    /// Finishes the record of a write with the effect of its applied entry.
    pub(super) fn end_write(
        &mut self,
        proposal: &EncodedProposal,
        reply: &Result<PendingReply, Error>,
    ) {
        if let (Some(record), Ok(reply)) = (&mut self.0, reply) {
            audit::add_effect(record, reply.effect());
            let branches = reply.nested_branches();
            if !branches.is_empty()
                && let Some(Request::RequestTxn(txn)) = proposal.kv_request()
            {
                describe_executed(record, &txn, branches);
            }
        }
        self.end_with(reply.as_ref().err().copied());
    }

    /// Finishes the record of a read or of a rejected write.
    pub(super) fn end_kv(&mut self, result: &mut KvResult) {
        // A response that is read while it is sent gets a second record if it is interrupted.
        if let Ok(KvResponse { streamed: Some(message), .. }) = result
            && message.has_unread_records()
        {
            message.observer = Some(Box::new(self.sequel()));
        }

        if let (Some(record), Ok(kv_response)) = (&mut self.0, &*result) {
            match &kv_response.response {
                Response::ResponseRange(range) => {
                    revision(record, range.header).number("count", range.count)
                }
                Response::ResponseTxn(txn) => {
                    revision(record, txn.header).flag("succeeded", txn.succeeded)
                }
                Response::ResponsePut(_) | Response::ResponseDeleteRange(_) => record,
            };
        }
        self.end(result);
    }

    /// Finishes the record of a watch create request. `rejection` is `None` if it was accepted.
    pub(super) fn end_watch(&mut self, rejection: Option<WatchRejection>) {
        let Some(mut record) = self.0.take() else { return };
        let Some(rejection) = rejection else { return record.end("OK") };

        let code = match rejection {
            WatchRejection::Compacted => Code::OutOfRange,
            WatchRejection::EmptyRange | WatchRejection::DuplicateId => Code::InvalidArgument,
            WatchRejection::TooManyWatchers => Code::ResourceExhausted,
        };
        record.text("error", rejection.reason());
        record.end(STATUS_NAMES[code as usize]);
    }

    /// Finishes the record of a renewal, whose response reports a missing lease as a TTL of 0.
    pub(super) fn end_renewal(&mut self, result: &Reply<LeaseKeepAliveResponse>) {
        match result {
            Ok(response) if response.ttl <= 0 => self.end_with(Some(Error::LeaseNotFound)),
            result => self.end(result),
        }
    }

    /// Finishes the record with `error`, or with status OK if there is none.
    pub(super) fn end_with(&mut self, error: Option<Error>) {
        if self.0.is_some() {
            self.end(&error.map_or(Ok(()), |error| Err(Status::from(error))));
        }
    }

    /// Finishes the record with the RPC's status and writes it.
    pub(super) fn end<T>(&mut self, result: &Reply<T>) {
        let Some(mut record) = self.0.take() else { return };
        let Err(status) = result else { return record.end("OK") };

        // Record only messages from the error table, because other messages may quote the request.
        if let Some(error) = Error::from_message(status.message()) {
            record.text("error", error.message());
        }
        if REJECTION_CODES.contains(&status.code()) {
            record.drop_long_lists();
        }
        record.end(STATUS_NAMES[status.code() as usize]);
    }
}

/// The first field of every response of etcd's services.
#[derive(Message)]
struct AnyResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

/// Decodes a message for its record. A malformed request is recorded as an empty one, and its
/// handler rejects it.
pub(super) fn decode<T: Message + Default>(message: &Bytes) -> T {
    T::decode(message.clone()).unwrap_or_default()
}

pub(super) fn permission(record: &mut AuditRecord, permission: Permission) -> &mut AuditRecord {
    record.text("permission", permission.perm_type().as_str_name());
    keys(record, &permission.key, &permission.range_end)
}

fn revision(record: &mut AuditRecord, header: Option<ResponseHeader>) -> &mut AuditRecord {
    record.number("revision", header.map_or(0, |header| header.revision))
}
