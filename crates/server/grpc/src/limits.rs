//! Limits for each user or prefix, checked before a request is read or proposed.
//!
//! Invariants:
//! - While authentication is on, only root changes rules, and no limit keeps it from doing so.
//! - A caller uses up nothing of a prefix that it has no permission for.
//!
//! Not here: keeping rules and sizes current (`limiter`), the arithmetic (`quoin_limits`).

use std::time::{Duration, Instant};

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest};
use quoin_limits::{Permit, RULES_END, RULES_MAX, RULES_PREFIX, Rule};
use quoin_store::{RequestUser, View, is_txn_readonly};
use tonic::Status;

use super::{Caller, Reply, Services};

mod limiter;

pub use limiter::Limiter;

/// How long a write that does not fit waits for measurements.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// A request that is within its rates. Most concern no limit, and carry one null pointer.
#[derive(Debug, Default)]
pub(super) struct Allowance(Option<Box<Limited>>);

#[derive(Debug)]
struct Limited {
    permit: Permit,
    user: String,
    changes_rules: bool,
}

impl Services {
    /// Checks a request on keys against the rates, and guards the keys of rules.
    pub(super) fn allow(&self, caller: &Caller, request: &Request) -> Reply<Allowance> {
        let (table, changes_rules) = (self.limiter.table(), self.changes_rules(request));
        if table.accounts().is_empty() && !changes_rules {
            return Ok(Allowance::default());
        }
        let view = self.member.peek();
        let user = self.user_of(caller, view.auth())?;
        let access = view.access(&user);
        if changes_rules {
            access.check_root()?;
            check_rules(&view, request)?;
        }
        let permit =
            if caller.is_unlimited || (is_for_rules(request) && access.check_root().is_ok()) {
                Permit::default()
            } else {
                table.permit(&user.name, request, &|key| view.value_bytes(key))
            };
        if permit.is_unlimited() && !is_proposed(request) {
            return Ok(Allowance::default());
        }
        // Before the permissions, whose check can walk all keys of a lease.
        let now = Instant::now();
        permit.check(now)?;
        // A forbidden write must not reach the log: no limit of a prefix would count it.
        if let Err(error) = check_permission(&view, &user, request) {
            table.user_permit(&user.name).charge(now)?;
            return Err(error.into());
        }
        // A transaction without keys needs no permission, and no limit would count it.
        self.check_somebody(caller)?;
        if permit.is_unlimited() && !changes_rules {
            return Ok(Allowance::default());
        }
        permit.charge(now)?;
        Ok(Allowance(Some(Box::new(Limited { permit, user: user.name, changes_rules }))))
    }

    /// Checks a request without keys against the rates of its user.
    pub(super) fn allow_user(&self, caller: &Caller) -> Result<(), Error> {
        let table = self.limiter.table();
        if table.accounts().is_empty() || caller.is_unlimited {
            return Ok(());
        }
        let user = self.user_of(caller, self.member.peek().auth())?;
        table.user_permit(&user.name).charge(Instant::now())
    }

    /// The same for a revoke, unless it is the one that will succeed: that one frees locks and
    /// cannot be repeated. Returns true if it is; the caller then ends it with
    /// [`Limiter::end_revoke`].
    pub(super) fn allow_revoke(&self, caller: &Caller, id: i64) -> Result<bool, Error> {
        if self.limiter.table().accounts().is_empty() {
            return Ok(false);
        }
        let view = self.member.peek();
        let user = self.user_of(caller, view.auth())?;
        let access = view.access(&user);
        let is_permitted = view.lease(id).is_some_and(|it| access.check_lease_write(&it).is_ok());
        if is_permitted && self.limiter.begin_revoke(id) {
            return Ok(true);
        }
        self.allow_user(caller).map(|()| false)
    }

    /// Counts a request about users and roles for its user, unless that is root, and keeps a
    /// forbidden one from the log.
    pub(super) fn allow_auth(&self, caller: &Caller, entry: &InternalRaftRequest) -> Reply<()> {
        if self.limiter.table().accounts().is_empty() {
            return Ok(());
        }
        let view = self.member.peek();
        let user = self.user_of(caller, view.auth())?;
        let access = view.access(&user);
        if access.check_root().is_ok() {
            return Ok(());
        }
        self.allow_user(caller)?;
        Ok(access.check_auth_entry(entry).map_err(|error| refusal(&view, &user, error))?)
    }

    fn changes_rules(&self, request: &Request) -> bool {
        any_operation(request, &mut |operation| match operation {
            Request::RequestPut(put) => put.key.starts_with(RULES_PREFIX),
            Request::RequestDeleteRange(delete) => self.deletes_rules(delete),
            Request::RequestRange(_) | Request::RequestTxn(_) => false,
        })
    }

    /// A range that covers the reserved prefix only counts if there are rules in it, so that a
    /// cluster without limits answers as etcd does.
    fn deletes_rules(&self, delete: &DeleteRangeRequest) -> bool {
        let end = match &delete.range_end[..] {
            [] => return delete.key.starts_with(RULES_PREFIX),
            [0] => RULES_END,
            end => end.min(RULES_END),
        };
        let from = RULES_PREFIX.max(&delete.key[..]);
        from < end && count(&self.member.peek(), from, end) > 0
    }
}

impl Allowance {
    /// Reserves what the request adds to the store. Returns false if that does not fit.
    pub(super) fn reserve(&mut self) -> bool {
        self.0.as_mut().is_none_or(|limited| limited.permit.reserve())
    }

    /// The same after a failure, once sizes were measured again: keys may have been deleted, or
    /// another client may have put this key.
    pub(super) async fn reserve_later(&mut self, services: &Services, request: &Request) -> bool {
        let Some(limited) = &mut self.0 else { return true };
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let waited = services.limiter.await_measurement(request.encoded_len(), deadline).await;
            let (table, view) = (services.limiter.table(), services.member.peek());
            let newer = table.permit(&limited.user, request, &|key| view.value_bytes(key));
            limited.permit.renew(newer);
            if limited.permit.reserve() {
                return true;
            }
            if !waited || !limited.permit.may_fit_later() {
                return false;
            }
        }
    }

    /// Ends a write. A rule that it has changed is in force here before the client hears of it.
    pub(super) fn settle(&mut self, services: &Services) {
        let Some(limited) = &mut self.0 else { return };
        limited.permit.settle();
        if limited.changes_rules {
            services.limiter.load_rules();
        }
    }

    /// Charges a response to the bandwidth.
    pub(super) fn charge_response(&self, bytes: impl FnOnce() -> usize) {
        if let Some(limited) = &self.0 {
            limited.permit.charge_response(Instant::now(), bytes());
        }
    }
}

/// Refuses now what would be refused when it is read or applied.
fn check_permission(view: &View, user: &RequestUser, request: &Request) -> Result<(), Error> {
    view.access(user).check_operation(request).map_err(|error| refusal(view, user, error))
}

/// What a user is told who lacks a permission in this view.
fn refusal(view: &View, user: &RequestUser, error: Error) -> Error {
    // A signed token may be ahead of this member. Clients try again after this error.
    if user.auth_revision > view.auth().revision() { Error::AuthOldRevision } else { error }
}

/// Whether a request goes through the log. Nested transactions do, even if they only read.
fn is_proposed(request: &Request) -> bool {
    match request {
        Request::RequestRange(_) => false,
        Request::RequestTxn(txn) => !is_txn_readonly(txn),
        Request::RequestPut(_) | Request::RequestDeleteRange(_) => true,
    }
}

/// Whether a request is one of those with which rules are managed.
fn is_for_rules(request: &Request) -> bool {
    !any_operation(request, &mut |operation| match operation {
        Request::RequestPut(PutRequest { key, .. })
        | Request::RequestRange(RangeRequest { key, .. })
        | Request::RequestDeleteRange(DeleteRangeRequest { key, .. }) => {
            !key.starts_with(RULES_PREFIX)
        }
        Request::RequestTxn(txn) => txn.compare.iter().any(|it| !it.key.starts_with(RULES_PREFIX)),
    })
}

/// Refuses rules that would be ignored, or that would vanish with a lease.
fn check_rules(view: &View, request: &Request) -> Reply<()> {
    let mut rules = count(view, RULES_PREFIX, RULES_END);
    let mut fault = None;
    any_operation(request, &mut |operation| {
        if let Request::RequestPut(put) = operation
            && put.key.starts_with(RULES_PREFIX)
        {
            let is_new = view.value_bytes(&put.key).is_none();
            rules += i64::from(is_new);
            fault = if put.lease != 0 {
                Some("it cannot have a lease".to_owned())
            } else if is_new && rules > i64::from(RULES_MAX) {
                Some(format!("there are {RULES_MAX} already; remove one first"))
            } else {
                Rule::parse(&put.key, &put.value).err()
            };
        }
        fault.is_some()
    });
    let Some(fault) = fault else { return Ok(()) };
    Err(Status::invalid_argument(format!("etcdserver: invalid limit: {fault}")))
}

/// Whether a request, or any operation in either of its branches, passes a test.
fn any_operation(request: &Request, test: &mut impl FnMut(&Request) -> bool) -> bool {
    if test(request) {
        return true;
    }
    let Request::RequestTxn(txn) = request else { return false };
    let operations = txn.success.iter().chain(&txn.failure);
    operations.filter_map(|it| it.request.as_ref()).any(|it| any_operation(it, test))
}

fn count(view: &View, from: &[u8], end: &[u8]) -> i64 {
    let [key, range_end] = [from, end].map(Bytes::copy_from_slice);
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    // A count at the newest revision reads no file, so it does not fail.
    view.range(&request).map_or(0, |response| response.count)
}
