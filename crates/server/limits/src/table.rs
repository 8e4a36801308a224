//! Determines which accounts a request affects and how much it uses of each.
//!
//! - An operation is charged to its user and to every limited prefix of its key. A range is charged
//!   by its first key only, so a tenant that has exhausted its rate cannot block a full scan.
//! - A transaction is charged the operations and growth of its larger branch.
//! - Only puts cause growth: the amount by which they exceed the stored value.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{PutRequest, RequestOp};

use crate::account::{Account, StoredSize};
use crate::rule::{Rule, Subject};

/// The active rules and their accounts.
#[derive(Debug, Default)]
pub struct LimitTable {
    accounts: Vec<Arc<Account>>,
    /// Maps each user to an index into `accounts`, as `prefixes` does for prefixes.
    users: BTreeMap<String, usize>,
    prefixes: BTreeMap<Bytes, usize>,
    prefix_lengths: BTreeSet<usize>,
}

/// One request's demands on its accounts. The caller calls [`LimitPermit::charge`], then
/// [`LimitPermit::reserve`]. Dropping the permit settles it if the caller has not.
#[derive(Debug, Default)]
pub struct LimitPermit {
    demands: Vec<(Arc<Account>, Demand)>,
    reservation: ReservationState,
}

#[derive(Clone, Copy, Debug, Default)]
enum ReservationState {
    #[default]
    None,
    Granted,
    /// Rejected by the account at this index of `demands`.
    Rejected(usize),
}

#[derive(Clone, Copy, Debug, Default)]
struct Demand {
    operations: u64,
    written_bytes: u64,
    growth: StoredSize,
}

/// Demands keyed by account index.
type Demands = BTreeMap<usize, Demand>;

impl LimitTable {
    /// Returns a table for a new set of rules. A subject that is in both tables keeps its account.
    #[must_use]
    pub fn with_rules(&self, rules: impl IntoIterator<Item = Rule>) -> Self {
        let mut table = Self::default();
        for (position, rule) in rules.into_iter().enumerate() {
            let known = match &rule.subject {
                Subject::User(name) => {
                    table.users.insert(name.clone(), position);
                    self.users.get(name)
                }
                Subject::Prefix(prefix) => {
                    table.prefixes.insert(prefix.clone(), position);
                    table.prefix_lengths.insert(prefix.len());
                    self.prefixes.get(prefix)
                }
            };
            let known = known.map(|position| Arc::clone(&self.accounts[*position]));
            let known = known.inspect(|account| account.set_limit(rule.limit));
            table.accounts.push(known.unwrap_or_else(|| Arc::new(Account::new(rule))));
        }
        table
    }

    /// Returns the accounts of all rules.
    pub fn accounts(&self) -> &[Arc<Account>] {
        &self.accounts
    }

    /// Computes the demands of a KV request. `value_bytes` returns the length of a key's stored
    /// value.
    pub fn permit(
        &self,
        user: &str,
        request: &Request,
        value_bytes: &dyn Fn(&[u8]) -> Option<usize>,
    ) -> LimitPermit {
        let walk =
            DemandCollector { table: self, user: self.users.get(user).copied(), value_bytes };
        // Even an empty transaction counts against its user.
        let mut demands: Demands =
            walk.user.map(|at| (at, Demand::default())).into_iter().collect();
        walk.add(&mut demands, request);
        // Nested empty transactions name no key but can fill a megabyte, so charge at least the
        // encoded size.
        if let (Request::RequestTxn(_), Some(at)) = (request, walk.user) {
            let written_bytes = &mut demands.entry(at).or_default().written_bytes;
            *written_bytes = (*written_bytes).max(request.encoded_len() as u64);
        }
        self.permit_of(demands)
    }

    /// Returns a permit for a request that affects only its user's account.
    pub fn user_permit(&self, user: &str) -> LimitPermit {
        self.permit_of(self.users.get(user).map(|at| (*at, Demand::default())))
    }

    fn permit_of(&self, demands: impl IntoIterator<Item = (usize, Demand)>) -> LimitPermit {
        let demands = demands.into_iter().map(|(at, it)| (Arc::clone(&self.accounts[at]), it));
        LimitPermit { demands: demands.collect(), reservation: ReservationState::None }
    }
}

impl LimitPermit {
    /// Returns whether no limit applies to the request.
    pub fn is_unlimited(&self) -> bool {
        self.demands.is_empty()
    }

    /// Checks the rate limits without charging them.
    ///
    /// # Errors
    /// Returns `TooManyRequests` if any of them is exhausted.
    pub fn check(&self, now: Instant) -> Result<(), Error> {
        let is_allowed = self.demands.iter().all(|(account, _)| account.check_rates(now));
        if is_allowed { Ok(()) } else { Err(Error::TooManyRequests) }
    }

    /// Charges the request to its rate limits.
    ///
    /// # Errors
    /// Returns `TooManyRequests`, and charges nothing, if any of them is exhausted.
    pub fn charge(&self, now: Instant) -> Result<(), Error> {
        // Two threads may both take the last token. The resulting debt delays later requests.
        self.check(now)?;
        for (account, demand) in &self.demands {
            account.charge(now, demand.operations.max(1), demand.written_bytes);
        }
        Ok(())
    }

    /// Charges the size of the response to the bandwidth limits.
    pub fn charge_response(&self, now: Instant, bytes: usize) {
        self.demands.iter().for_each(|(account, _)| account.charge(now, 0, bytes as u64));
    }

    /// Reserves the request's growth in all of its accounts or in none. Returns false if it does
    /// not fit; the caller may retry.
    pub fn reserve(&mut self) -> bool {
        let full = self.demands.iter().position(|(account, it)| !account.reserve(it.growth));
        for (account, demand) in &self.demands[..full.unwrap_or(0)] {
            account.cancel(demand.growth);
        }
        self.reservation = full.map_or(ReservationState::Granted, ReservationState::Rejected);
        full.is_none()
    }

    /// Returns whether the reservation failed only because of writes that are not yet measured.
    /// Those writes may fail, or may create the same key as this request.
    pub fn may_fit_later(&self) -> bool {
        let ReservationState::Rejected(position) = self.reservation else { return false };
        let (account, demand) = &self.demands[position];
        account.may_fit_later(demand.growth)
    }

    /// After a failed reservation, replaces the demands with those of a newer permit for the same
    /// request.
    pub fn renew(&mut self, mut newer: Self) {
        assert!(
            !matches!(self.reservation, ReservationState::Granted),
            "renewing a held permit would leak its reservation"
        );
        self.demands = std::mem::take(&mut newer.demands);
        self.reservation = ReservationState::None;
    }

    /// Records that the write has become visible or has failed.
    pub fn settle(&mut self) {
        match std::mem::take(&mut self.reservation) {
            ReservationState::None => {}
            ReservationState::Granted => {
                self.demands.iter().for_each(|(account, it)| account.settle(it.growth))
            }
            ReservationState::Rejected(position) => self.demands[position].0.count_size_rejection(),
        }
    }
}

impl Drop for LimitPermit {
    fn drop(&mut self) {
        self.settle();
    }
}

/// Traverses the operations of one request to sum its demands.
struct DemandCollector<'a> {
    table: &'a LimitTable,
    user: Option<usize>,
    value_bytes: &'a dyn Fn(&[u8]) -> Option<usize>,
}

impl DemandCollector<'_> {
    fn add(&self, demands: &mut Demands, request: &Request) {
        // Keys and compare values use log bandwidth, just as put values do.
        let one = |bytes: usize| {
            move || Demand { operations: 1, written_bytes: bytes as u64, ..Demand::default() }
        };

        match request {
            Request::RequestRange(range) => {
                self.add_key(demands, &range.key, one(range.key.len() + range.range_end.len()))
            }
            Request::RequestDeleteRange(delete) => {
                self.add_key(demands, &delete.key, one(delete.key.len() + delete.range_end.len()))
            }
            Request::RequestPut(put) => self.add_key(demands, &put.key, || self.put(put)),
            Request::RequestTxn(txn) => {
                // Compares count as a third branch, so a compare-and-swap is one operation.
                let mut largest = Demands::new();
                for compare in &txn.compare {
                    let target = compare.target_union.as_ref().map_or(0, |it| it.encoded_len());
                    let bytes = compare.key.len() + compare.range_end.len() + target;
                    self.add_key(&mut largest, &compare.key, one(bytes));
                }

                for branch in [&txn.success, &txn.failure] {
                    merge(&mut largest, self.branch(branch), u64::max);
                }
                merge(demands, largest, u64::saturating_add);
            }
        }
    }

    fn branch(&self, operations: &[RequestOp]) -> Demands {
        let mut demands = Demands::new();
        for request in operations.iter().filter_map(|operation| operation.request.as_ref()) {
            self.add(&mut demands, request);
        }
        demands
    }

    fn add_key(&self, demands: &mut Demands, key: &[u8], demand: impl FnOnce() -> Demand) {
        let lengths = self.table.prefix_lengths.range(..=key.len());
        let prefixes = lengths.filter_map(|length| self.table.prefixes.get(&key[..*length]));
        let mut accounts = prefixes.copied().chain(self.user).peekable();
        // Evaluate `demand` lazily, so the store is read only for keys that have a limit.
        if accounts.peek().is_some() {
            let demand = demand();
            merge(demands, accounts.map(|account| (account, demand)), u64::saturating_add);
        }
    }

    fn put(&self, put: &PutRequest) -> Demand {
        let stored = (self.value_bytes)(&put.key);
        // With `ignore_value`, the stored value is written to the history again.
        let value_bytes = if put.ignore_value { stored.unwrap_or(0) } else { put.value.len() };
        let written_bytes = (put.key.len() + value_bytes) as u64;
        let growth = match stored {
            Some(stored) => {
                StoredSize { keys: 0, bytes: value_bytes.saturating_sub(stored) as u64 }
            }
            None => StoredSize { keys: 1, bytes: written_bytes },
        };
        Demand { operations: 1, written_bytes, growth }
    }
}

fn merge(
    demands: &mut Demands,
    others: impl IntoIterator<Item = (usize, Demand)>,
    combine: fn(u64, u64) -> u64,
) {
    for (account, other) in others {
        let Demand { operations, written_bytes, growth } = demands.entry(account).or_default();
        *operations = combine(*operations, other.operations);
        // Always sum the bytes: the branch that does not run is written to the log too.
        *written_bytes = written_bytes.saturating_add(other.written_bytes);
        growth.keys = combine(growth.keys, other.growth.keys);
        growth.bytes = combine(growth.bytes, other.growth.bytes);
    }
}
