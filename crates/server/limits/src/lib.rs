//! Per-user and per-prefix limits on stored bytes, keys and request rates.
//!
//! A [`Rule`] is stored as an ordinary key. Each member keeps a [`LimitTable`] with one [`Account`]
//! per rule, and obtains a [`LimitPermit`] from it before reading or proposing. Apply never checks
//! limits.
//!
//! The caller passes in the time and the sizes of stored values. See `grpc::limits` for loading
//! rules, measuring usage and authorizing rule changes.

mod account;
mod rule;
mod table;
#[cfg(test)]
mod tests;

pub use account::{Account, AccountReport, StoredSize};
pub use rule::{Limit, RULE_BYTES_MAX, RULES_END, RULES_MAX, RULES_PREFIX, Rule, Subject};
pub use table::{LimitPermit, LimitTable};
