//! What the audit log says of each call, including those of the JSON gateway.
//!
//! Invariant: only fields that are named here or in `calls` are recorded. No value, password or
//! token is.
//!
//! Not here: the form of a line, and the file (`quoin_audit`).

use quoin_api::error::{Error, STATUS_NAMES};
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{Compare, RequestOp, ResponseHeader, WatchRequest};
use quoin_audit::Record;
use quoin_store::{Effect, PendingReply};
use tonic::{Code, Status};

use super::encoded::Answered;
use super::{Caller, Reply, Services};

mod calls;

/// The codes of requests that were invalid, forbidden or over a limit.
const REFUSALS: [Code; 4] =
    [Code::InvalidArgument, Code::Unauthenticated, Code::PermissionDenied, Code::ResourceExhausted];

/// The record of a call, if there is an audit log. The first `end` counts; others do nothing.
#[derive(Debug, Default)]
pub(super) struct Audit(Option<Record>);

impl Audit {
    fn begin(name: &str, caller: &Caller, describe: impl FnOnce(&mut Record)) -> Self {
        Self(quoin_audit::begin(name, caller.remote).map(|mut record| {
            record.text("cert", caller.common_name.as_deref().unwrap_or_default());
            describe(&mut record);
            record
        }))
    }

    /// Begins the record of a call on keys. The user is added when it is known.
    pub(super) fn of_keys(caller: &Caller, request: &Request) -> Self {
        Self::begin(name_of(request), caller, |record| describe_keys(record, request))
    }

    /// Begins the record of something that is done to a lease as a part of another call.
    pub(super) fn of_lease(services: &Services, caller: &Caller, name: &str, id: i64) -> Self {
        let mut audit = Self::begin(name, caller, |record| {
            lease(record, id);
        });
        audit.identify(services, caller);
        audit
    }

    /// Begins the record of a request on a watch stream, if it creates a watcher.
    pub(super) fn of_watch(services: &Services, caller: &Caller, request: &WatchRequest) -> Self {
        let Some(RequestUnion::CreateRequest(create)) = &request.request_union else {
            return Self::default();
        };
        let mut audit = Self::begin("Watch", caller, |record| {
            keys(record, &create.key, &create.range_end).number("at", create.start_revision);
        });
        audit.identify(services, caller);
        audit
    }

    /// Looks up the user, and adds it if the caller has proved to be one.
    pub(super) fn identify(&mut self, services: &Services, caller: &Caller) {
        if self.0.is_some()
            && let Ok(user) = services.user_of(caller, services.member.peek().auth())
        {
            self.set_user(&user.name);
        }
    }

    /// Adds a user that was looked up already.
    pub(super) fn set_user(&mut self, name: &str) {
        if let Some(record) = &mut self.0 {
            record.text("user", name);
        }
    }

    /// Ends the record of a write with what its entry did.
    pub(super) fn end_write(&mut self, reply: &Result<PendingReply, Error>) {
        if let (Some(record), Ok(reply)) = (&mut self.0, reply) {
            let Effect { revision, deleted, succeeded } = reply.effect();
            record.number("revision", revision).number("deleted", deleted);
            if let Some(succeeded) = succeeded {
                record.flag("succeeded", succeeded);
            }
        }
        self.end_with(reply.as_ref().err().copied());
    }

    /// Ends the record of a read, or of a write that was refused.
    pub(super) fn end_keys(&mut self, answered: &Answered) {
        if let (Some(record), Ok(answer)) = (&mut self.0, answered) {
            match &answer.response {
                Response::ResponseRange(range) => {
                    revision(record, range.header).number("count", range.count)
                }
                Response::ResponseTxn(txn) => {
                    revision(record, txn.header).flag("succeeded", txn.succeeded)
                }
                Response::ResponsePut(_) | Response::ResponseDeleteRange(_) => record,
            };
        }
        self.end(answered);
    }

    /// Ends the record with an error or without one.
    pub(super) fn end_with(&mut self, error: Option<Error>) {
        if self.0.is_some() {
            self.end(&error.map_or(Ok(()), |error| Err(Status::from(error))));
        }
    }

    /// Ends the record with the status of the call.
    pub(super) fn end<T>(&mut self, answered: &Reply<T>) {
        let Some(mut record) = self.0.take() else { return };
        let Err(status) = answered else { return record.end("OK") };
        // Only texts from the table of errors: others may quote the request.
        if let Some(error) = Error::from_message(status.message()) {
            record.text("error", error.message());
        }
        if REFUSALS.contains(&status.code()) {
            record.shorten();
        }
        record.end(STATUS_NAMES[status.code() as usize]);
    }
}

fn name_of(request: &Request) -> &'static str {
    match request {
        Request::RequestRange(_) => "Range",
        Request::RequestPut(_) => "Put",
        Request::RequestDeleteRange(_) => "DeleteRange",
        Request::RequestTxn(_) => "Txn",
    }
}

fn describe_keys(record: &mut Record, request: &Request) {
    let compare = |record: &mut Record, compare: &Compare| {
        keys(record, &compare.key, &compare.range_end);
    };
    let operation = |record: &mut Record, request: &&Request| {
        describe_keys(record.text("op", name_of(request)), request);
    };
    match request {
        Request::RequestRange(range) => {
            keys(record, &range.key, &range.range_end).number("at", range.revision)
        }
        Request::RequestPut(put) => lease(record.text("key", &put.key), put.lease),
        Request::RequestDeleteRange(delete) => keys(record, &delete.key, &delete.range_end),
        Request::RequestTxn(txn) => record
            .list("compare", &txn.compare, compare)
            .list("success", &on_keys(&txn.success).collect::<Vec<_>>(), operation)
            .list("failure", &on_keys(&txn.failure).collect::<Vec<_>>(), operation),
    };
}

/// The operations that name a key. A transaction without any needs no user, and may have hundreds
/// of thousands of empty ones in it.
fn on_keys(operations: &[RequestOp]) -> impl Iterator<Item = &Request> {
    operations.iter().filter_map(|it| it.request.as_ref()).filter(|request| names_key(request))
}

fn names_key(request: &Request) -> bool {
    let Request::RequestTxn(txn) = request else { return true };
    let mut inner = txn.success.iter().chain(&txn.failure).filter_map(|it| it.request.as_ref());
    !txn.compare.is_empty() || inner.any(names_key)
}

fn keys<'a>(record: &'a mut Record, key: &[u8], range_end: &[u8]) -> &'a mut Record {
    record.text("key", key).text("range_end", range_end)
}

fn lease(record: &mut Record, id: i64) -> &mut Record {
    record.id("lease", id.cast_unsigned())
}

fn revision(record: &mut Record, header: Option<ResponseHeader>) -> &mut Record {
    record.number("revision", header.map_or(0, |header| header.revision))
}

#[cfg(test)]
mod tests {
    use quoin_api::etcdserverpb::{PutRequest, TxnRequest};

    use super::*;

    /// A client without a user got lines of 4 MB into the audit log with nothing but empty
    /// transactions.
    #[test]
    fn transactions_without_a_key_are_left_out() {
        let operation = |request| RequestOp { request: Some(request) };
        let txn = |failure| Request::RequestTxn(TxnRequest { failure, ..TxnRequest::default() });
        let empty = operation(txn(vec![operation(txn(Vec::new())); 3]));
        let put = txn(vec![empty.clone(), operation(Request::RequestPut(PutRequest::default()))]);
        let branch = [empty.clone(), operation(put.clone()), empty];
        assert_eq!(on_keys(&branch).collect::<Vec<_>>(), [&put]);
    }
}
