//! Enforces per-user and per-prefix limits before a request is executed or proposed.
//!
//! Invariants:
//! - While authentication is enabled, only root can change the rules, and no limit prevents it from
//!   doing so.
//! - A caller cannot consume the allowance of a prefix for which it has no permission.
//!
//! While any limit exists, permissions are also checked before a write is proposed. That check sees
//! a new permission only once this member has applied it.
//!
//! See `limiter` for loading rules and measuring sizes, and `quoin_limits` for the accounting.

use std::time::{Duration, Instant};

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest};
use quoin_limits::{LimitPermit, RULES_END, RULES_MAX, RULES_PREFIX, Rule};
use quoin_store::{RequestUser, View, is_txn_readonly};
use tonic::Status;

use super::{Caller, Reply, Services};

mod limiter;

pub use limiter::Limiter;

/// How long a write that exceeds a size limit waits for the sizes to be measured again.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Proof that a request passed its rate limits. Most requests match no limit, and then this is just
/// a null pointer.
#[derive(Debug, Default)]
pub(super) struct Allowance(Option<Box<AllowanceState>>);

#[derive(Debug)]
struct AllowanceState {
    permit: LimitPermit,
    user: String,
    changes_rules: bool,
}

impl Services {
    /// Checks a KV request against the rate limits, and validates any change to the keys that store
    /// the rules.
    ///
    /// Rules define the limits of users and prefixes, and an account is the usage under one rule.
    /// The `Allowance` later reserves the write's size and is charged for the response.
    pub(super) fn allow(&self, caller: &Caller, request: &Request) -> Reply<Allowance> {
        let table = self.limiter.table();
        let changes_rules = self.changes_rules(request);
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

        // Root's requests for the rules are exempt, so that it can always remove a limit.
        let permit =
            if caller.is_unlimited || (is_for_rules(request) && access.check_root().is_ok()) {
                LimitPermit::default()
            } else {
                table.permit(&user.name, request, &|key| view.value_bytes(key))
            };
        if permit.is_unlimited() && !is_proposed(request) {
            return Ok(Allowance::default());
        }

        // Check the rates first, because the permission check can scan all keys of a lease.
        let now = Instant::now();
        permit.check(now)?;
        // Keep forbidden writes out of the log, because no prefix limit is charged for them.
        if let Err(error) = check_permission(&view, &user, request) {
            table.user_permit(&user.name).charge(now)?;
            return Err(error.into());
        }
        // Reject anonymous callers: a transaction without keys needs no permission and would bypass
        // every limit.
        self.require_user(caller)?;

        if permit.is_unlimited() && !changes_rules {
            return Ok(Allowance::default());
        }
        permit.charge(now)?;
        Ok(Allowance(Some(Box::new(AllowanceState { permit, user: user.name, changes_rules }))))
    }

    /// Checks a non-KV request against its user's rate limits.
    pub(super) fn allow_user(&self, caller: &Caller) -> Result<(), Error> {
        let table = self.limiter.table();
        if table.accounts().is_empty() || caller.is_unlimited {
            return Ok(());
        }

        let user = self.user_of(caller, self.member.peek().auth())?;
        table.user_permit(&user.name).charge(Instant::now())
    }

    /// Checks a lease revoke against its user's rate limits.
    ///
    /// The first permitted revoke of an existing lease is exempt, because it frees locks and cannot
    /// be repeated. Returns true in that case, and the caller must then call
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
        self.allow_user(caller)?;
        Ok(false)
    }

    /// Charges an Auth request to its user's rate limit, unless the user is root, and rejects a
    /// forbidden request before it reaches the log.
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
        Ok(access.check_auth_entry(entry).map_err(|error| permission_error(&view, &user, error))?)
    }

    /// Returns whether any branch of the request writes or deletes a key that defines a limit.
    fn changes_rules(&self, request: &Request) -> bool {
        any_operation(request, &mut |operation| match operation {
            Request::RequestPut(put) => put.key.starts_with(RULES_PREFIX),
            Request::RequestDeleteRange(delete) => self.deletes_rules(delete),
            Request::RequestRange(_) | Request::RequestTxn(_) => false,
        })
    }

    /// Returns whether a delete affects the rules. A range that overlaps the reserved prefix counts
    /// only if it contains a rule, so that a cluster without limits behaves like etcd.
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
    /// Reserves the request's growth against the size limits. Returns false if it does not fit.
    pub(super) fn reserve(&mut self) -> bool {
        self.0.as_mut().is_none_or(|limited| limited.permit.reserve())
    }

    /// Retries a failed reservation after the sizes have been measured again: keys may have been
    /// deleted, or another client may have created the same key.
    ///
    /// Returns whether the write now fits its size limits.
    pub(super) async fn reserve_later(&mut self, services: &Services, request: &Request) -> bool {
        let Some(limited) = &mut self.0 else { return true };
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let waited = services.limiter.await_measurement(request.encoded_len(), deadline).await;
            let table = services.limiter.table();
            let view = services.member.peek();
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

    /// Settles the reservation of a completed write. If the write changed a rule, reloads the rules
    /// so that the change takes effect on this member before the client gets its response.
    pub(super) fn settle(&mut self, services: &Services) {
        let Some(limited) = &mut self.0 else { return };
        limited.permit.settle();
        if limited.changes_rules {
            services.limiter.load_rules();
        }
    }

    /// Charges a response's size to the bandwidth limits.
    pub(super) fn charge_response(&self, bytes: impl FnOnce() -> usize) {
        if let Some(limited) = &self.0 {
            limited.permit.charge_response(Instant::now(), bytes());
        }
    }
}

/// Runs in advance the permission check that the read or apply would make.
fn check_permission(view: &View, user: &RequestUser, request: &Request) -> Result<(), Error> {
    view.access(user).check_operation(request).map_err(|error| permission_error(view, user, error))
}

/// Returns the error to report to a user who lacks a permission in `view`.
fn permission_error(view: &View, user: &RequestUser, error: Error) -> Error {
    // A signed token may be newer than this member's state. Clients retry on `AuthOldRevision`.
    if user.auth_revision > view.auth().revision() { Error::AuthOldRevision } else { error }
}

/// Returns whether a request goes through the log. Nested transactions do, even if read-only.
pub(super) fn is_proposed(request: &Request) -> bool {
    match request {
        Request::RequestRange(_) => false,
        Request::RequestTxn(txn) => !is_txn_readonly(txn),
        Request::RequestPut(_) | Request::RequestDeleteRange(_) => true,
    }
}

/// Returns whether every key in a request is under the prefix reserved for the rules that define
/// limits. Only the start of a range is checked.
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

/// Rejects writes of rules that would be ignored (invalid or too many) or that have a lease.
fn check_rules(view: &View, request: &Request) -> Reply<()> {
    let mut rules = count(view, RULES_PREFIX, RULES_END);
    let mut problem = None;
    any_operation(request, &mut |operation| {
        if let Request::RequestPut(put) = operation
            && put.key.starts_with(RULES_PREFIX)
        {
            let is_new = view.value_bytes(&put.key).is_none();
            if is_new {
                rules += 1;
            }
            problem = if put.lease != 0 {
                Some("a limit cannot be attached to a lease".to_owned())
            } else if is_new && rules > i64::from(RULES_MAX) {
                Some(format!("the maximum of {RULES_MAX} limits is reached; remove one first"))
            } else {
                Rule::parse(&put.key, &put.value).err()
            };
        }
        problem.is_some()
    });

    let Some(problem) = problem else { return Ok(()) };
    Err(Status::invalid_argument(format!("etcdserver: invalid limit: {problem}")))
}

/// Returns whether `test` holds for the request or for any operation nested in either branch.
fn any_operation(request: &Request, test: &mut impl FnMut(&Request) -> bool) -> bool {
    if test(request) {
        return true;
    }
    let Request::RequestTxn(txn) = request else { return false };
    let operations = txn.success.iter().chain(&txn.failure);
    operations.filter_map(|it| it.request.as_ref()).any(|it| any_operation(it, test))
}

fn count(view: &View, from: &[u8], end: &[u8]) -> i64 {
    let key = Bytes::copy_from_slice(from);
    let range_end = Bytes::copy_from_slice(end);
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    // Counting at the latest revision reads no files, so it cannot fail.
    view.range(&request).map_or(0, |response| response.count)
}
